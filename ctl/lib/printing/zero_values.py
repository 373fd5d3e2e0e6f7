"""Values of unset fields in docker's JSON documents, and how Go prints them. Pure.

JSON has ``null`` for all of them, but a template sees an empty list, an empty map or a nil pointer.
"""

from collections.abc import Iterator
from typing import Any

MAPS = frozenset(
    (
        "Labels",
        "ExposedPorts",
        "Volumes",
        "Sysctls",
        "Tmpfs",
        "PortBindings",
        "Ports",
        "Networks",
        "Options",
        "Annotations",
    )
)
LISTS = frozenset(
    (
        *("Entrypoint", "Cmd", "Env", "OnBuild", "Shell", "Args", "Binds", "Mounts", "CapAdd", "CapDrop", "Dns"),
        *("DnsOptions", "DnsSearch", "ExtraHosts", "GroupAdd", "SecurityOpt", "Ulimits", "Devices", "VolumesFrom"),
        *("Links", "DeviceRequests", "DeviceCgroupRules", "ExecIDs", "RepoTags", "RepoDigests", "Aliases"),
    )
)
POINTERS = frozenset(("Healthcheck", "Health", "Init", "PidsLimit", "StopTimeout", "SizeRw", "SizeRootFs"))

IMAGE: dict[str, Any] = {"Comment": "", "Author": "", "Parent": "", "DockerVersion": "", "Variant": "", "Created": ""}
IMAGE_CONFIG: dict[str, Any] = {
    **dict.fromkeys(("Hostname", "Domainname", "User", "Image", "WorkingDir", "StopSignal"), ""),
    **dict.fromkeys(
        ("Env", "Cmd", "Entrypoint", "Volumes", "Labels", "ExposedPorts", "OnBuild", "Shell", "Healthcheck")
    ),
    **dict.fromkeys(("AttachStdin", "AttachStdout", "AttachStderr", "Tty", "OpenStdin", "StdinOnce"), False),
}


class Unset:
    """A value that is null in JSON, and an empty value of its type in Go."""

    def __init__(self, text: str) -> None:
        self.text = text

    def __len__(self) -> int:
        return 0

    def __iter__(self) -> Iterator[Any]:
        return iter(())


def unset(name: str) -> Unset | None:
    """The value of docker's field ``name`` if it is unset; None if the field is unknown."""
    for names, text in ((MAPS, "map[]"), (LISTS, "[]"), (POINTERS, "<nil>")):
        if name in names:
            return Unset(text)
    return None
