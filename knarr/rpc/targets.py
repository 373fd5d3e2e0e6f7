"""gRPC target addresses, and the error for a target that cannot be reached."""

import os
import sys

from knarr.linux.constants import O_PATH

NOT_CONNECTED = "failed to connect to all addresses"
"""The prefix of grpcio's error when there was no connection on which to send the request."""
SOCKET_PATH_MAX = 107
"""The maximum length of a Unix socket's path in bytes, excluding the terminating NUL."""


def target_of(address: str) -> str:
    """Convert an address to a gRPC target by removing any ``http://`` or ``https://`` prefix."""
    for scheme in ("http://", "https://"):
        if address.startswith(scheme):
            return address.removeprefix(scheme).rstrip("/")
    return address


class SocketAlias:
    """Provides a ``path`` at which a Unix socket can be reached until ``close``, even if its own path is too long.

    Such a path goes through a descriptor of the socket's directory. It is also used if the original path contains one
    of the characters in ``avoided``.
    """

    def __init__(self, path: str, avoided: str = "") -> None:
        self.path = path
        self._descriptor = -1
        is_usable = len(os.fsencode(path)) <= SOCKET_PATH_MAX and not any(char in path for char in avoided)
        if is_usable or sys.platform != "linux":
            return
        directory, _, name = path.rpartition("/")
        try:
            self._descriptor = os.open(directory, O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        except OSError:  # then there is no socket either, which the attempt to connect reports
            return
        self.path = f"/proc/self/fd/{self._descriptor}/{name}"

    @property
    def is_open(self) -> bool:
        """Whether ``path`` goes through a descriptor that is still open."""
        return self._descriptor >= 0

    def __enter__(self) -> str:
        return self.path

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Release the descriptor, if there is one."""
        if self.is_open:
            os.close(self._descriptor)
            self._descriptor = -1
