"""Probes the network from inside a container's namespace, which is much faster than running a program there."""

import errno
import select
import socket
import struct
import time
from collections.abc import Collection, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

from knarr.linux.netns import entered

EMBEDDED_DNS = ("127.0.0.11", 53)


class Probe:
    """Sends all requests at once. ``stack`` closes the sockets."""

    def __init__(self, stack: ExitStack, pid: int, names: Collection[str], addresses: Collection[str]) -> None:
        with Path(f"/proc/{pid}/ns/net").open("rb") as netns, entered(netns.fileno()):
            self._lookups = {name: stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for name in names}
            connections = {address: stack.enter_context(socket.socket()) for address in addresses}
        for name, lookup in self._lookups.items():
            lookup.connect(EMBEDDED_DNS)
            question = bytes([len(name)]) + name.encode() + struct.pack("!BHH", 0, 1, 1)
            lookup.send(struct.pack("!6H", 1, 0x100, 1, 0, 0, 0) + question)
        self._connections = {}
        for address, connection in connections.items():
            connection.setblocking(False)
            if connection.connect_ex((address, 9)) == errno.EINPROGRESS:
                self._connections[address] = connection
        routes = Path(f"/proc/{pid}/net/route").read_text().splitlines()
        self.has_route_out = any(line.split()[1] == "00000000" for line in routes)

    def reached(self, deadline: float) -> Iterator[str]:
        """The addresses that respond. Nothing listens on the port, so the response is a reset."""
        for address, connection in self._connections.items():
            _wait(connection, deadline)
            if connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == errno.ECONNREFUSED:
                yield address

    def resolved(self, deadline: float) -> Iterator[str]:
        """The names that have an address."""
        for name, lookup in self._lookups.items():
            with suppress(ConnectionRefusedError):
                if _wait(lookup, deadline) and struct.unpack_from("!H", lookup.recv(512), 6)[0]:
                    yield name


def _wait(connection: socket.socket, deadline: float) -> bool:
    poll = select.poll()
    poll.register(connection, select.POLLIN)
    return bool(poll.poll(max(0, deadline - time.monotonic()) * 1000))
