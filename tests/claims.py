"""The resources that a test takes of this machine for itself: ports and pods' networks that nobody else gets meanwhile.

The kernel keeps the claims, so they hold between the workers of one run and between runs, and end with the process.
"""

import socket
from collections import deque

_ports: "deque[socket.socket]" = deque(maxlen=200)


def free_port() -> int:
    """A TCP port that nobody listens on, and that stays so until the test's own server does.

    A port that is only looked up is given to the next who asks for any: to another server, or to a client as its own.
    So a socket that does not listen holds it, beside which a server with SO_REUSEADDR can listen, also after it was
    killed and is started again. The claim ends when two hundred later ones were made.
    """
    held = socket.socket()
    held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    held.bind(("", 0))
    _ports.append(held)
    return int(held.getsockname()[1])


class NetworkNumber:
    """A number below 256 that is nobody else's until ``close``: the third byte of a network for pods."""

    def __init__(self) -> None:
        self._held = socket.socket(socket.AF_UNIX)
        for self.value in range(256):
            try:
                return self._held.bind(f"\0knarr-test-network-{self.value}")
            except OSError:
                continue
        raise RuntimeError("256 networks for pods are in use on this machine")

    def close(self) -> None:
        """Give it back."""
        self._held.close()
