"""Host resources that a test reserves for its exclusive use: ports and pod networks.

The kernel holds the reservations, so they apply across workers and runs, and are released when the process exits.
"""

import atexit
import socket
from collections import deque
from ipaddress import IPv4Address, IPv4Network

from knarr.linux import procfs

POD_NETWORKS = IPv4Network("10.240.0.0/12")

_ports: deque[socket.socket] = deque()


@atexit.register
def _release_ports(keep: int = 0) -> None:
    while len(_ports) > keep:
        _ports.popleft().close()


def free_port() -> int:
    """Reserve a TCP port that stays unused until the test's own server listens on it.

    A port that is merely looked up can be assigned to the next socket that needs one, whether server or client. So a
    bound socket that does not listen holds the port. A server with SO_REUSEADDR can still listen on it, even after it
    is killed and restarted. The reservation is released after two hundred later ones.
    """
    _ports.append(sock := reserve_port())
    _release_ports(keep=200)
    return int(sock.getsockname()[1])


def reserve_port() -> socket.socket:
    """Like ``free_port``, for a server that outlives many tests: the port is reserved until the socket is closed."""
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    sock.bind(("", 0))
    return sock


class NetworkNumber:
    """A number below 256, reserved until ``close``: the third byte of a pod network in ``POD_NETWORKS``."""

    def __init__(self) -> None:
        self._held = socket.socket(socket.AF_UNIX)
        # The bridges of a killed run outlive its reservations, and their routes would take precedence over new ones.
        routed = [IPv4Address(route.destination) for route in procfs.routes() if route.prefix_length >= 24]
        taken = {address.packed[2] for address in routed if address in POD_NETWORKS}
        for self.value in sorted(set(range(256)) - taken):
            try:
                return self._held.bind(f"\0knarr-test-network-{self.value}")
            except OSError:
                continue
        raise RuntimeError("256 networks for pods are in use on this machine")

    def close(self) -> None:
        """Release the number."""
        self._held.close()
