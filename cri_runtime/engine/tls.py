"""TLS termination for the API.

asyncio's TLS cannot be used: it closes a connection when the client half-closes it, which is how ``docker run -i`` and
``docker exec -i`` signal EOF.
"""

import asyncio
import logging
import re
import socket
import ssl
from collections.abc import Callable
from contextlib import closing, suppress

from knarr.concurrency.tasks import race
from knarr.rpc.client_trust import rejection_of
from knarr.streams.transport import send, send_eof

log = logging.getLogger(__name__)

CHUNK_BYTES = 1 << 16
HANDSHAKE_S = 20.0
SESSION_REQUEST = re.compile(rb"POST (/v[\d.]+)?/(exec/\w+/start|containers/[\w.-]+/attach)[ ?]")
"""Matches exec and attach requests, whose connections may stay open after the client's certificate expires.

``/grpc`` is excluded because its connection can start new builds.
"""


class Connection:
    """A client's encrypted connection. Its methods raise OSError."""

    def __init__(self, context: ssl.SSLContext, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._is_session: bool | None = None
        """Whether this connection carries an exec or attach session, or None before the first response."""
        self._first_request = b""

    async def serve(self, protocol: Callable[[], asyncio.Protocol]) -> None:
        """Authenticate the client, then relay data between it and a new ``protocol`` until either side closes."""
        with closing(self._writer), suppress(OSError):
            async with asyncio.timeout(HANDSHAKE_S):
                await self._drive(self._tls.do_handshake)
            relay_socket, server_socket = socket.socketpair()
            await asyncio.get_running_loop().connect_accepted_socket(protocol, server_socket)
            reader, writer = await asyncio.open_unix_connection(sock=relay_socket)
            with closing(writer):
                await race(self._copy_inbound(writer), self._copy_outbound(reader))

    async def _copy_inbound(self, server: asyncio.StreamWriter) -> None:
        while data := await self._drive(lambda: self._tls.read(CHUNK_BYTES)):
            if not self._is_session and (reason := rejection_of(self._tls)):
                log.info("connection closed", extra={"cause": reason})
                return
            self._first_request = self._first_request or data
            await send(server, data)
        send_eof(server)
        await self._reader.read(1)  # after the client's half-close, only the TCP close can follow

    async def _copy_outbound(self, server: asyncio.StreamReader) -> None:
        while data := await server.read(CHUNK_BYTES):
            if self._is_session is None:
                self._is_session = data.startswith(b"HTTP/1.1 101 ") and bool(
                    SESSION_REQUEST.match(self._first_request)
                )
            self._tls.write(data)
            await self._flush()
        with suppress(ssl.SSLWantReadError):  # close_notify is sent; do not wait for the client's
            self._tls.unwrap()
        await self._flush()

    async def _drive[T](self, step: Callable[[], T]) -> T:
        """Retry a TLS operation until the client has sent enough data for it."""
        while True:
            try:
                return step()
            except ssl.SSLWantReadError:
                pass
            finally:
                await self._flush()  # includes any alert that explains a rejection to the client
            if not (data := await self._reader.read(CHUNK_BYTES)):
                raise ConnectionResetError("the client has disconnected")
            self._incoming.write(data)

    async def _flush(self) -> None:
        if data := self._outgoing.read():
            await send(self._writer, data)
