"""The settings of a container that concern keep-id (``cri_runtime/pod/keep_id.py``). Pure.

Source: podman-run(1), ``--userns``; the Dev Containers specification, "Image Metadata".
"""

import json
import re
from collections.abc import Mapping

from knarr.cri_runtime.engine.model.docker_types import HostConfig
from knarr.cri_runtime.engine.model.record import Container
from knarr.cri_runtime.pod import extensions
from knarr.linux.id_swap import IdSwap

DEV_CONTAINER_LABEL = "devcontainer.metadata"
LIMITED_CAPABILITIES = {"ALL", "NET_ADMIN", "NET_RAW", "SYS_ADMIN"}


def is_requested(host: HostConfig) -> bool:
    """Whether the container itself requests keep-id."""
    return host["UsernsMode"].startswith("keep-id")


def requested_user(host: HostConfig, default: tuple[int | str, int | str] = ("", "")) -> str:
    """``UID:GID`` of the mode ``keep-id:uid=UID,gid=GID``."""
    options = dict(re.findall(r"([ug]id)=(\d+)", host["UsernsMode"]))
    return f"{options.get('uid', default[0])}:{options.get('gid', default[1])}"


def annotations(container: Container) -> dict[str, str]:
    """The annotations from which the runtime decides on keep-id. A placeholder without mounts gets the same."""
    if container.host["UsernsMode"] == "host":
        return {}
    binds = [(mount.source, mount.readonly) for mount in container.mounts if mount.kind == "bind"]
    values = {
        extensions.KEEP_ID: requested_user(container.host) if is_requested(container.host) else "",
        extensions.BIND_SOURCES: json.dumps(binds) if binds else "",
        extensions.BIND_USER: remote_user(container.labels),
    }
    return {name: value for name, value in values.items() if value}


def remote_user(labels: Mapping[str, str]) -> str:
    """The ``remoteUser`` of a dev container; empty if there is none. The last entry that has one wins."""
    try:
        metadata = json.loads(labels.get(DEV_CONTAINER_LABEL, "[]"))
    except ValueError:
        return ""
    entries = metadata if isinstance(metadata, list) else [metadata]
    users = (entry.get("remoteUser") for entry in reversed(entries) if isinstance(entry, dict))
    return next((user for user in users if user and isinstance(user, str)), "")


def has_limited_capabilities(host: HostConfig) -> bool:
    """Whether the container requests privileges over namespaces that it does not own with keep-id."""
    added = {name.upper().removeprefix("CAP_") for name in host["CapAdd"] or ()}
    return host["Privileged"] or bool(added & LIMITED_CAPABILITIES)


def tmpfs_options(options: list[str], swap: IdSwap) -> list[str]:
    """The ``NAME=VALUE`` options of a tmpfs, with the owner as the node sees it."""
    values = dict(option.split("=", 1) for option in options if "=" in option)
    uid, gid = values.get("uid", "0"), values.get("gid", "0")
    if uid.isdecimal() and gid.isdecimal():  # the kernel reports other values
        values["uid"], values["gid"] = map(str, swap(int(uid), int(gid)))
    return [f"{name}={value}" for name, value in values.items()]
