"""The settings of ID emulation in a container's ``spec.json``. The shim imports this module only for annotations."""

from typing import TypedDict


class Emulation(TypedDict):
    """How the users of a container are emulated."""

    filter: str
    """The hex-encoded seccomp filter."""
    uses_ptrace: bool
    """Whether the container has no namespaces, which also changes the whiteouts in its layer."""
    mounts: dict[str, str]
    """The kind of each mount (see ``mounts.py``), by its path in the container."""
    peers: str
    """The path of the node's file for ``peers.py``."""
