"""Sockets on the ports whose connections the kernel translates.

Such a socket keeps other programs from binding a port whose connections they would never receive. It listens, because
Lima and WSL find the ports to forward to macOS and Windows by their listening sockets.
"""

import asyncio
import socket
import struct
from collections.abc import Iterable
from contextlib import ExitStack, suppress

from knarr.cri_runtime.network.relay import PAUSE_S

SOCKETS_MAX = 32
"""How many ports of one container or pod get sockets. A port range would otherwise exhaust the file descriptors."""

Endpoint = tuple[int, str, int]
"""An IP protocol, an IPv4 address ("" for all) and a port."""


class ReservedPort:
    """The socket of one port. It resets the connections that reach it, because no rule has translated them."""

    def __init__(self, protocol: int, address: str, port: int) -> None:
        """The kernel chooses the port if it is 0. Any protocol but UDP reserves a TCP port. Raises OSError."""
        is_stream = protocol != socket.IPPROTO_UDP
        kind = socket.SOCK_STREAM if is_stream else socket.SOCK_DGRAM
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        with ExitStack() as on_error:
            self._socket = on_error.enter_context(socket.socket(socket.AF_INET, kind | socket.SOCK_NONBLOCK))
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, is_stream)  # connections in TIME_WAIT
            self._socket.bind((address, port))
            if is_stream:
                self._socket.listen()
                self._loop.add_reader(self._socket, self._refuse)
            on_error.pop_all()
        self.port: int = self._socket.getsockname()[1]

    def close(self) -> None:
        """Free the port."""
        if self._timer:
            self._timer.cancel()
        self._loop.remove_reader(self._socket)
        self._socket.close()

    def _refuse(self) -> None:
        try:
            connection, _ = self._socket.accept()
        except (BlockingIOError, ConnectionError):
            return
        except OSError:  # no descriptor is free
            self._loop.remove_reader(self._socket)
            self._timer = self._loop.call_later(PAUSE_S, self._loop.add_reader, self._socket, self._refuse)
            return
        with connection:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


class ReservedPorts:
    """The sockets of the pods' host ports."""

    def __init__(self) -> None:
        self._open: dict[Endpoint, ReservedPort] = {}

    def replace(self, endpoints: Iterable[Endpoint]) -> None:
        """Reserve exactly these ports, except those that another program has: their connections go to the pod."""
        desired = set(endpoints)
        for endpoint in self._open.keys() - desired:
            self._open.pop(endpoint).close()
        for endpoint in desired - self._open.keys():
            with suppress(OSError):
                self._open[endpoint] = ReservedPort(*endpoint)
