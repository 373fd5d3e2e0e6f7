"""A SPDY connection on top of any byte stream: a TCP connection, or the messages of a WebSocket."""

import asyncio
from collections import deque
from contextlib import suppress
from typing import Protocol

from knarr.streams.channels import Messages
from knarr.streams.spdy.codec import Event, Pinged, Spdy

CLOSE_TIMEOUT_S = 5.0


class ByteStream(Protocol):
    """A bidirectional byte stream with backpressure."""

    async def read(self) -> bytes:
        """Return the next bytes, or empty bytes at the end of the stream."""

    async def write(self, data: bytes) -> None:
        """Send ``data`` in one piece, waiting while the peer is slow. Raises ConnectionError."""

    async def flush(self) -> None:
        """Wait until the connection can be closed without losing sent data."""


class MessageStream:
    """Adapts a WebSocket to a byte stream, ignoring message boundaries."""

    def __init__(self, websocket: Messages) -> None:
        self._websocket = websocket

    async def read(self) -> bytes:
        """Return the next bytes, or empty bytes at the end of the stream."""
        while (message := await self._websocket.receive()) is not None:
            if message:
                return message
        return b""

    async def write(self, data: bytes) -> None:
        """Send ``data`` as one message."""
        await self._websocket.send(data)

    async def flush(self) -> None:
        """Do nothing, because a WebSocket's closing handshake already waits for delivery."""


class SpdyLink:
    """A SPDY connection over a byte stream. Only one task may read events, but any number of tasks may send."""

    def __init__(self, stream: ByteStream) -> None:
        self.codec = Spdy()
        self.received_bytes = 0
        self._stream = stream
        self._events: deque[Event] = deque()

    async def next_event(self) -> Event | None:
        """Return the next event, or None if the peer has closed.

        Pings are answered automatically. Raises ConnectionError.
        """
        while True:
            while not self._events:
                data = await self._stream.read()
                if not data:
                    return None
                self.received_bytes += len(data)
                self._events.extend(self.codec.feed(data))
            event = self._events.popleft()
            if not isinstance(event, Pinged):
                return event
            with suppress(ConnectionError):  # a disconnected peer may have sent more data
                await self.send(self.codec.ping(event.number))

    async def send(self, frames: bytes) -> None:
        """Send whole frames, waiting while the peer is slow."""
        await self._stream.write(frames)

    async def flush(self) -> None:
        """Wait until the connection can be closed without losing sent data."""
        await self._stream.flush()

    async def finish(self) -> None:
        """Send GOAWAY and wait briefly for the peer to close, because closing first could discard data in transit."""
        await self.send(self.codec.go_away())
        try:
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                while await self.next_event() is not None:
                    pass
        except TimeoutError, ConnectionError:
            pass
