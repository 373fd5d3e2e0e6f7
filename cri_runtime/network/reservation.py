"""Reserves NAT-forwarded host ports by binding sockets to them.

This keeps other programs from binding a port whose connections they would never receive. The sockets also listen,
because that is how Lima and WSL discover the ports to forward to macOS and Windows.
"""

import asyncio
import socket
import struct
from collections.abc import Iterable
from contextlib import ExitStack, suppress

from knarr.cri_runtime.network.relay import PAUSE_S

SOCKETS_MAX = 32
"""The maximum number of ports to reserve per container or pod, so that port ranges cannot exhaust file descriptors."""

Endpoint = tuple[int, str, int]
"""An IP protocol, an IPv4 address ("" for all) and a port."""


class ReservedPort:
    """A socket that reserves a host port. It resets any connection that the NAT rules did not redirect."""

    def __init__(self, protocol: int, address: str, port: int) -> None:
        """Bind the port, or any free port if ``port`` is 0.

        Protocols other than UDP use a TCP socket. Raises OSError.
        """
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
        except BlockingIOError, ConnectionError:
            return
        except OSError:  # no descriptor is free
            self._loop.remove_reader(self._socket)
            self._timer = self._loop.call_later(PAUSE_S, self._loop.add_reader, self._socket, self._refuse)
            return
        with connection:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


class ReservedPorts:
    """Holds the sockets that reserve the pods' host ports."""

    def __init__(self) -> None:
        self._open: dict[Endpoint, ReservedPort] = {}

    def replace(self, endpoints: Iterable[Endpoint]) -> None:
        """Reserve these ports and release all others. Ports that another program has bound are skipped."""
        desired = set(endpoints)
        for endpoint in self._open.keys() - desired:
            self._open.pop(endpoint).close()
        for endpoint in desired - self._open.keys():
            with suppress(OSError):
                self._open[endpoint] = ReservedPort(*endpoint)
