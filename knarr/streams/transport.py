"""Connections that lose no input when the peer disconnects, and a byte stream over one for the SPDY link.

A client of exec may send its input and close at once. asyncio would drop the part that was not read yet: when the
connection is reset, when a write fails, and with TLS also when it ends while reading is paused.
"""

import asyncio
import fcntl
import logging
import os
import struct
import termios
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeGuard, TypeVar

from knarr.installation import portable

if TYPE_CHECKING:
    from asyncio.trsock import TransportSocket

log = logging.getLogger(__name__)

T = TypeVar("T")
READ_BYTES = 64 << 10
FLUSH_POLL_S = 0.01, 0.5
"""The first and the longest interval at which :func:`flush` checks."""
_background: set[asyncio.Task[Any]] = set()


def in_background(coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Start a task that may outlive the handler of a request. Await it through ``asyncio.shield``."""
    task = asyncio.create_task(coroutine, name="stream-delivery")
    _background.add(task)
    task.add_done_callback(_on_task_done)
    return task


def _on_task_done(task: asyncio.Task[Any]) -> None:
    _background.discard(task)
    if not task.cancelled() and (err := task.exception()):
        log.debug("a stream ended with an error", extra={"cause": repr(err)})


class LosslessProtocol(asyncio.StreamReaderProtocol):
    """Gives its reader all bytes that have arrived and then EOF, however the connection ends."""

    def __init__(
        self,
        reader: asyncio.StreamReader,
        on_connected: Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None] | None] | None = None,
    ) -> None:
        super().__init__(reader, on_connected)
        self._input = reader
        self._plain_socket: TransportSocket | None = None

    def connection_made(self, transport: Any) -> None:
        """See asyncio.Protocol."""
        if transport.get_extra_info("sslcontext") is None:
            self._plain_socket = transport.get_extra_info("socket")
        else:  # TLS then does not read on to the end of the connection while it holds undelivered records
            transport.set_read_buffer_limits(1, 0)
        super().connection_made(transport)

    def connection_lost(self, exc: Exception | None) -> None:
        """See asyncio.Protocol."""
        # The reader must not pause or resume a closed transport.
        self._input._transport, self._input._paused = None, False  # type: ignore[attr-defined]
        if self._plain_socket is not None:
            with suppress(OSError):
                size = _unread_bytes(self._plain_socket)
                while size > 0 and (data := os.read(self._plain_socket.fileno(), size)):
                    self._input.feed_data(data)
                    size -= len(data)
        super().connection_lost(None)


def _unread_bytes(sock: "TransportSocket") -> int:
    return int(struct.unpack("i", fcntl.ioctl(sock.fileno(), termios.FIONREAD, bytes(4)))[0]) if _is_open(sock) else 0


def _is_open(sock: "TransportSocket | None") -> "TypeGuard[TransportSocket]":
    return sock is not None and sock.fileno() >= 0


def _has_peer_closed(sock: "TransportSocket | None") -> bool:
    return not _is_open(sock) or portable.has_peer_closed(sock.fileno())


def is_writable(writer: asyncio.StreamWriter) -> bool:
    """Whether the peer is still there. A write to a TLS peer that has closed would discard its unread input."""
    if writer.is_closing():
        return False
    return writer.get_extra_info("sslcontext") is None or not _has_peer_closed(writer.get_extra_info("socket"))


async def send(writer: asyncio.StreamWriter, data: bytes) -> None:
    """Send ``data``, waiting while the peer is slow. Raises ConnectionError."""
    if not is_writable(writer):
        raise ConnectionResetError("the peer has disconnected")
    writer.write(data)
    await writer.drain()


async def flush(sock: "TransportSocket | None") -> None:
    """Wait until the peer's host has received all that was written to a transport's TCP socket, or the peer has closed.
    If the socket is closed earlier, the next byte from the peer makes the kernel discard the rest."""
    delay, longest = FLUSH_POLL_S
    while sock and not _has_peer_closed(sock) and portable.unsent_bytes(sock):
        await asyncio.sleep(delay)
        delay = min(2 * delay, longest)


class SocketStream:
    """The bytes of a connection. Calls ``touch()`` after each transfer."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, touch: Callable[[], None] = lambda: None
    ) -> None:
        self._reader = reader
        self._writer = writer
        self._touch = touch

    async def read(self) -> bytes:
        """The next bytes; empty at the end."""
        data = await self._reader.read(READ_BYTES)
        self._touch()
        return data

    async def write(self, data: bytes) -> None:
        """Send ``data``, waiting while the transport's write buffer is too full."""
        await send(self._writer, data)
        self._touch()

    async def flush(self) -> None:
        """See :func:`flush`."""
        await flush(self._writer.get_extra_info("socket"))
