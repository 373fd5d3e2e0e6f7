"""TLS in front of the API. asyncio's own cannot be used: it ends a connection when the client closes its half, which
is how ``docker run -i`` and ``docker exec -i`` end their input."""

import asyncio
import socket
import ssl
from collections.abc import Callable
from contextlib import closing, suppress
from typing import TypeVar

T = TypeVar("T")
CHUNK_BYTES = 1 << 16
HANDSHAKE_S = 20.0


class Connection:
    """A client's encrypted connection. Its methods raise OSError."""

    def __init__(self, context: ssl.SSLContext, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)

    async def serve(self, protocol: Callable[[], asyncio.Protocol]) -> None:
        """Check the client, and then carry its bytes to a new ``protocol`` and back, until one of the two is gone."""
        # The engine's end cancels this task, which asyncio's server would log as a failure.
        with closing(self._writer), suppress(OSError, asyncio.CancelledError):
            await asyncio.wait_for(self._done(self._tls.do_handshake), HANDSHAKE_S)
            ours, theirs = socket.socketpair()
            await asyncio.get_running_loop().connect_accepted_socket(protocol, theirs)
            reader, writer = await asyncio.open_unix_connection(sock=ours)
            ways = [asyncio.create_task(self._inward(writer)), asyncio.create_task(self._outward(reader))]
            try:
                await asyncio.wait(ways, return_when=asyncio.FIRST_COMPLETED)
            finally:
                writer.close()
                for way in ways:
                    way.cancel()
                await asyncio.gather(*ways, return_exceptions=True)

    async def _inward(self, server: asyncio.StreamWriter) -> None:
        while data := await self._done(lambda: self._tls.read(CHUNK_BYTES)):
            server.write(data)
            await server.drain()
        server.write_eof()
        await self._reader.read(1)  # nothing follows the end of the client's half but the end of TCP

    async def _outward(self, server: asyncio.StreamReader) -> None:
        while data := await server.read(CHUNK_BYTES):
            self._tls.write(data)
            await self._flush()
        with suppress(ssl.SSLWantReadError):  # it has said goodbye, and would wait for the client's
            self._tls.unwrap()
        await self._flush()

    async def _done(self, step: Callable[[], T]) -> T:
        """Repeat a step of TLS until the client has sent enough for it."""
        while True:
            try:
                return step()
            except ssl.SSLWantReadError:
                pass
            finally:
                await self._flush()  # also an alert that tells the client why it is refused
            if not (data := await self._reader.read(CHUNK_BYTES)):
                raise ConnectionResetError("the client has gone")
            self._incoming.write(data)

    async def _flush(self) -> None:
        if data := self._outgoing.read():
            if self._writer.is_closing():
                raise ConnectionResetError("the client has gone")
            self._writer.write(data)
            await self._writer.drain()
