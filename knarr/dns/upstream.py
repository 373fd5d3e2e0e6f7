"""Forward queries unchanged to other name servers, by default the node's own."""

import asyncio
import socket
import struct
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from knarr.linux import resolver
from knarr.streams.transport import send_nowait

PORT = 53
TIMEOUT_S = 2.0
"""The timeout for one server, in seconds."""
ROUNDS = 2
"""How many times each server is tried over UDP, which may lose datagrams."""


class NoResponse(OSError):
    """No name server responded, or none is configured."""


class Upstream:
    """Forwards DNS queries to the name servers in a resolv.conf file, which is reloaded when it changes.

    ``exclude`` lists addresses to skip, such as this server's own. Loopback addresses are not skipped, because this
    process runs on the node itself, and a local resolver knows how to route queries for a VPN.
    """

    def __init__(self, resolv_conf: Path, exclude: Sequence[str] = (), port: int = PORT) -> None:
        self._path = resolv_conf
        self._excluded = exclude
        self._port = port
        self._read_at = -1
        self._servers: list[str] = []

    def servers(self) -> list[str]:
        """Return the server addresses, in order."""
        try:
            changed_at = self._path.stat().st_mtime_ns
        except OSError:
            return self._servers
        if changed_at != self._read_at:
            configured = resolver.servers(resolver.read(self._path))
            self._servers = [server for server in configured if server not in self._excluded]
            self._read_at = changed_at
        return self._servers

    async def resolve(self, query: bytes, tcp: bool = False) -> bytes:
        """Return the response to a query. Raises NoResponse."""
        for server in self.servers() * (1 if tcp else ROUNDS):
            try:
                async with asyncio.timeout(TIMEOUT_S):
                    return await (self._query_tcp(server, query) if tcp else self._query_udp(server, query))
            except OSError, TimeoutError, EOFError:
                continue
        raise NoResponse("no name server responded")

    def open_socket(self, family: int, kind: int) -> socket.socket:
        """Create a socket that can reach the servers."""
        return socket.socket(family, kind)

    def locate(self, server: str, kind: int) -> tuple[str, int]:
        """Return the address and port to connect to for ``server``. ``kind`` is the socket type. Raises OSError."""
        return server, self._port

    async def _connect(self, server: str, kind: int) -> socket.socket:
        family, _, _, _, address = socket.getaddrinfo(
            *self.locate(server, kind), type=kind, flags=socket.AI_NUMERICHOST
        )[0]
        sock = self.open_socket(family, kind)
        try:
            sock.setblocking(False)
            await asyncio.get_running_loop().sock_connect(sock, address)
        except BaseException:
            sock.close()
            raise
        return sock

    async def _query_udp(self, server: str, query: bytes) -> bytes:
        """Send a query over UDP and return the response.

        Each query uses a new connected socket, so that only that server can respond and the source port is
        unpredictable.
        """
        loop = asyncio.get_running_loop()
        transport, exchange = await loop.create_datagram_endpoint(
            lambda: _Exchange(query, loop.create_future()), sock=await self._connect(server, socket.SOCK_DGRAM)
        )
        try:
            return await exchange.future
        finally:
            transport.close()

    async def _query_tcp(self, server: str, query: bytes) -> bytes:
        reader, writer = await asyncio.open_connection(sock=await self._connect(server, socket.SOCK_STREAM))
        try:
            send_nowait(writer, struct.pack("!H", len(query)) + query)
            (length,) = struct.unpack("!H", await reader.readexactly(2))
            return await reader.readexactly(length)
        finally:
            writer.close()


class _Exchange(asyncio.DatagramProtocol):
    def __init__(self, query: bytes, future: asyncio.Future[bytes]) -> None:
        self.query = query
        self.future = future

    def connection_made(self, transport: Any) -> None:
        transport.sendto(self.query)

    def datagram_received(self, data: bytes, addr: object) -> None:
        if data[:2] == self.query[:2] and not self.future.done():
            self.future.set_result(data)

    def error_received(self, exc: Exception) -> None:
        if not self.future.done():
            self.future.set_exception(exc)
