"""The settings of ID emulation in a container's ``spec.json``. The shim imports this module only for annotations."""

from typing import TypedDict


class Emulation(TypedDict):
    """How the users of a container are emulated."""

    filter: str
    """The hex-encoded seccomp filter."""
    uses_ptrace: bool
    """Whether the container is isolated with ptrace instead of namespaces. Its layer then has other whiteouts."""
    mounts: dict[str, str]
    """The category of each mount, which determines who owns its files (see ``mounts.py``), by container path."""
    peers: str
    """The path of the file in which the node's emulators share the users of Unix sockets (see ``peers.py``)."""
