"""Opens TCP sockets that behave like those of a pod's own processes."""

import asyncio
import socket
from contextlib import AbstractContextManager, ExitStack, nullcontext
from pathlib import Path

from knarr.linux.addresses import source_address
from knarr.network.kernel_addresses import Addresses, Endpoint

LOCALHOST = "127.0.0.1"
_OUTSIDE = "192.0.2.1"
"""A reserved address (TEST-NET-1) with which to look up the default route. Nothing is sent to it."""


class PodSockets:
    """Opens sockets in the network namespace ``netns``, or on the host if that is None. The methods raise OSError."""

    def __init__(self, netns: Path | None) -> None:
        self._netns = netns

    def _entered(self) -> AbstractContextManager[None]:
        return Addresses().entered(self._netns) if self._netns else nullcontext()

    def listen(self, port: int) -> socket.socket:
        """Listen on a port of the pod's 127.0.0.1."""
        with self._entered():
            return socket.create_server((LOCALHOST, port))

    def admits(self, client: Endpoint, server: Endpoint) -> bool:
        """Return whether a connection to such a port may be served."""
        return True

    def outward_address(self) -> str:
        """Return the pod's address on its default route, or "" if it has no network or only internal ones."""
        with self._entered():
            return source_address(_OUTSIDE) if self._netns else LOCALHOST

    async def connect(self, ip: str, port: int) -> socket.socket:
        """Connect to a server, under the same routes and NetworkPolicies as the pod."""
        with ExitStack() as on_error:
            sock, server = self._open(ip, port, on_error)
            sock.setblocking(False)
            await asyncio.get_running_loop().sock_connect(sock, server)
            on_error.pop_all()
        return sock

    def _open(self, ip: str, port: int, owner: ExitStack) -> tuple[socket.socket, Endpoint]:
        """Return a socket that ``owner`` closes, and the real address to connect it to."""
        with self._entered():
            return owner.enter_context(socket.socket(socket.AF_INET6 if ":" in ip else socket.AF_INET)), (ip, port)
