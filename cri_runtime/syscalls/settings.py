"""The settings for ID emulation in a container's ``spec.json``.

The package ``shim`` imports this module only for type annotations.
"""

from typing import TypedDict


class Emulation(TypedDict):
    """The settings that control how a container's users are emulated."""

    filter: str
    """The hex-encoded seccomp filter."""
    uses_ptrace: bool
    """Whether the container is isolated with ptrace instead of namespaces.

    This determines the format of whiteouts, which mark deleted files in the container's writable layer.
    """
    mounts: dict[str, str]
    """Maps the path of each mount in the container to a kind from ``files.py``, such as "volume".

    The kind determines who appears to own the files in that mount.
    """
    peers: str
    """The path of the file in which the node's emulators note the user of each process that uses a Unix socket.

    See ``peers.py``.
    """
