"""Client connections for attach and exec: a hijacked connection or a WebSocket."""

import asyncio
import fcntl
import select
import struct
import termios
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from aiohttp import web

from knarr.cri_runtime.engine.api.httputils import MULTIPLEXED, RAW, hijack, version_of
from knarr.processes.subprocesses import wait_readable
from knarr.streams.transport import send

CHUNK_BYTES = 256 << 10


def frame(stream: int, data: bytes, tty: bool) -> bytes:
    """Encode output in Docker's stream format. Without a TTY, a header with the stream number and length is added."""
    return data if tty else struct.pack(">BxxxI", stream, len(data)) + data


def content_type(request: web.Request, tty: bool) -> str:
    """Return the Content-Type for a container's output stream, which is either raw or multiplexed."""
    return RAW if tty or version_of(request) < (1, 42) else MULTIPLEXED


class HijackedClient:
    """A client that is attached over a hijacked HTTP connection. Output continues after the client half-closes."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, tty: bool) -> None:
        self._reader = reader
        self._writer = writer
        self._tty = tty
        self._socket = writer.get_extra_info("socket")
        self._is_head_read = False

    async def read(self) -> bytes:
        """Read the next chunk of input, or return empty bytes at EOF."""
        return await self._reader.read(CHUNK_BYTES)

    async def write(self, stream: int, data: bytes) -> None:
        """Send stdout or stderr data to the client."""
        if not self._is_head_read:
            await self._wait_until_headers_read()
        await send(self._writer, frame(stream, data, self._tty))

    async def _wait_until_headers_read(self) -> None:
        """Wait until the client has read the response headers, because docker-py drops output sent with them."""
        with select.epoll() as poll:
            poll.register(self._fd(), select.EPOLLOUT | select.EPOLLET)
            # TIOCOUTQ counts the bytes of a Unix socket that the peer has not read. It briefly reports one byte too
            # many.
            while struct.unpack("i", fcntl.ioctl(self._fd(), termios.TIOCOUTQ, bytes(4)))[0] > 1:
                await wait_readable(poll.fileno())
                poll.poll(0)
        self._is_head_read = True

    async def wait_closed(self) -> None:
        """Wait until the client disconnects."""
        with select.epoll() as poll, suppress(ConnectionError):
            poll.register(self._fd(), 0)  # a hang-up is always reported
            await wait_readable(poll.fileno())

    def _fd(self) -> int:
        if self._writer.is_closing():
            raise ConnectionResetError("the client has disconnected")
        return int(self._socket.fileno())


@asynccontextmanager
async def hijack_client(request: web.Request, tty: bool) -> AsyncIterator[HijackedClient]:
    """Hijack the request's connection. If the client disconnects, the block exits without an error."""
    async with hijack(request, content_type(request, tty) if "Upgrade" in request.headers else RAW) as streams:
        with suppress(ConnectionError):
            yield HijackedClient(*streams, tty)


class WebSocketClient:
    """A WebSocket connection. Messages have no stream header, so stdout and stderr are merged."""

    def __init__(self, socket: web.WebSocketResponse) -> None:
        self._socket = socket

    async def read(self) -> bytes:
        """Read the next chunk of input, or return empty bytes at EOF."""
        async for message in self._socket:
            if message.data and isinstance(message.data, str | bytes):
                return message.data.encode() if isinstance(message.data, str) else message.data
        return b""

    async def write(self, stream: int, data: bytes) -> None:
        """Send output to the client as a binary message."""
        await self._socket.send_bytes(data)

    async def wait_closed(self) -> None:
        """Discard input until the client disconnects."""
        while await self.read():
            pass
