"""The operations on a cluster's addresses, and their implementation for a cluster with namespaces."""

import socket
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

lazy from knarr.linux import netns

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pathlib import Path
    from typing import Any

type Endpoint = tuple[str, int]


class Addresses:
    """The addresses of a cluster with namespaces, which need no translation. The methods raise OSError."""

    flags: Sequence[str] = ()
    """The flags that make a child process use the same addresses."""
    can_hold_handshakes = True
    """Whether a relay may use raw sockets to delay its clients' handshakes (see ``knarr/network/handshakes.py``)."""

    def to_bind(self, host: str) -> str:
        """Return the address that a server of the node must bind, in order to be reachable at ``host``."""
        return host

    def protect(self, sock: socket.socket) -> None:
        """Keep the host's other users from sending datagrams to a bound UDP socket that serves only the cluster."""

    def client_of(self, sock: socket.socket, client: Endpoint) -> str:
        """Return the IP address of a client in the cluster's terms, or "" if the client must be refused.

        ``sock`` is the accepted TCP socket, or the UDP socket that has received a datagram from ``client``.
        """
        return client[0]

    def locate(self, host: str, port: int) -> Endpoint:
        """Return the address to give to a library that makes its own TCP connections."""
        return host, port

    def route(self, sock: socket.socket, host: str, port: int, client: str = "") -> Endpoint:
        """Prepare a new socket for a server's IP address and port, and return the address to connect it to.

        If the traffic is relayed for a ``client``, the server sees that client's address where this is possible.
        """
        return host, port

    @contextmanager
    def entered(self, path: Path) -> Iterator[None]:
        """Make "localhost" mean that of a pod's or a node's network, for the sockets that this thread opens."""
        with netns.opened(path) as namespace, netns.entered(namespace):
            yield

    async def dial(self, host: str, port: int) -> dict[str, Any]:
        """Return the keyword arguments with which ``asyncio.open_connection`` reaches a server."""
        return {"host": host, "port": port}

    def open_socket(self, info: tuple[Any, ...]) -> socket.socket:
        """Return a socket for a result of ``getaddrinfo``. This is a ``socket_factory`` for aiohttp."""
        return socket.socket(*info[:3])
