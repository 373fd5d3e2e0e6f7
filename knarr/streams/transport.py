"""asyncio stream helpers that keep unread input when the peer disconnects.

An exec client may send its input and close immediately. asyncio would discard the unread part if the connection is
reset, if a write fails, or if a TLS connection ends while reading is paused.
"""

import asyncio
import fcntl
import logging
import os
import struct
import termios
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeGuard

from knarr.concurrency.backoff import Backoff
from knarr.concurrency.tasks import TaskSet
from knarr.installation import portable

if TYPE_CHECKING:
    from asyncio.trsock import TransportSocket

log = logging.getLogger(__name__)

READ_BYTES = 64 << 10
FLUSH_POLLS = Backoff(0.01, 0.5)
"""The polling intervals while waiting for a socket's send buffer to empty."""


def log_stream_error(error: BaseException) -> None:
    """Log the failure of a task that copies a stream. Such failures are routine, because any peer may disconnect."""
    log.debug("a stream ended with an error", extra={"cause": repr(error)})


_deliveries = TaskSet(log_stream_error)
"""The tasks that belong to the whole process. The event loop's runner cancels and awaits them when it exits."""


def in_background[T](coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Start a task that may outlive the handler of a request. Await it through ``asyncio.shield``."""
    return _deliveries.start(coroutine, name="stream-delivery")


class LosslessProtocol(asyncio.StreamReaderProtocol):
    """A stream protocol that delivers all received bytes before EOF, even if the connection is reset."""

    def __init__(
        self,
        reader: asyncio.StreamReader,
        on_connected: Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None] | None] | None = None,
    ) -> None:
        super().__init__(reader, on_connected)
        self._input = reader
        self._plain_socket: TransportSocket | None = None

    def connection_made(self, transport: Any) -> None:
        """Set up the transport so that unread input can be recovered after a disconnect."""
        if transport.get_extra_info("sslcontext") is None:
            self._plain_socket = transport.get_extra_info("socket")
        else:  # TLS then does not read on to the end of the connection while it holds undelivered records
            transport.set_read_buffer_limits(1, 0)
        super().connection_made(transport)

    def connection_lost(self, exc: Exception | None) -> None:
        """Pass any bytes that remain in the socket to the reader, and then signal a normal EOF."""
        # The reader must not pause or resume a closed transport.
        self._input._transport, self._input._paused = None, False  # type: ignore[attr-defined]
        if self._plain_socket is not None:
            with suppress(OSError):
                size = _unread_bytes(self._plain_socket)
                while size > 0 and (data := os.read(self._plain_socket.fileno(), size)):
                    self._input.feed_data(data)
                    size -= len(data)
        super().connection_lost(None)


def _unread_bytes(sock: TransportSocket) -> int:
    return int(struct.unpack("i", fcntl.ioctl(sock.fileno(), termios.FIONREAD, bytes(4)))[0]) if _is_open(sock) else 0


def _is_open(sock: TransportSocket | None) -> TypeGuard[TransportSocket]:
    return sock is not None and sock.fileno() >= 0


def _has_peer_closed(sock: TransportSocket | None) -> bool:
    return not _is_open(sock) or portable.has_peer_closed(sock.fileno())


def is_writable(writer: asyncio.StreamWriter) -> bool:
    """Return whether it is safe to write.

    uvloop raises RuntimeError for a write to a lost connection, and a write to a closed TLS connection would discard
    its unread input.
    """
    if writer.is_closing():
        return False
    return writer.get_extra_info("sslcontext") is None or not _has_peer_closed(writer.get_extra_info("socket"))


async def send(writer: asyncio.StreamWriter, data: bytes) -> None:
    """Send ``data``, waiting while the peer is slow. Raises ConnectionError."""
    if not is_writable(writer):
        raise ConnectionResetError("the peer has disconnected")
    writer.write(data)
    await writer.drain()


def send_nowait(writer: asyncio.StreamWriter, data: bytes) -> None:
    """Send ``data`` without waiting. If the connection is lost, drop the data: the next read will notice the loss."""
    if is_writable(writer):
        writer.write(data)


def send_eof(writer: asyncio.StreamWriter) -> None:
    """Half-close the connection, unless it is already lost."""
    if is_writable(writer):
        with suppress(OSError):
            writer.write_eof()


async def flush(sock: TransportSocket | None) -> None:
    """Wait until the peer has acknowledged all data written to a TCP socket, or has closed it.

    If the socket were closed earlier, the next byte from the peer would make the kernel discard the unsent data.
    """
    for delay_s in FLUSH_POLLS.delays():
        if not sock or _has_peer_closed(sock) or not portable.unsent_bytes(sock):
            return
        await asyncio.sleep(delay_s)


class SocketStream:
    """A byte stream over an asyncio reader and writer. It calls ``touch()`` after each transfer to report activity."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, touch: Callable[[], None] = lambda: None
    ) -> None:
        self._reader = reader
        self._writer = writer
        self._touch = touch

    async def read(self) -> bytes:
        """Return the next bytes, or empty bytes at the end of the stream."""
        data = await self._reader.read(READ_BYTES)
        self._touch()
        return data

    async def write(self, data: bytes) -> None:
        """Send ``data``, waiting while the transport's write buffer is too full."""
        await send(self._writer, data)
        self._touch()

    async def flush(self) -> None:
        """Wait until the peer has acknowledged all written data, or has closed the connection."""
        await flush(self._writer.get_extra_info("socket"))
