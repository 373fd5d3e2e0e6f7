"""The streams of an HTTP/2 connection, for both the client side and the backend side of the proxy."""

from typing import TYPE_CHECKING, Any, Protocol

from knarr.rpc.http2 import core, frames

if TYPE_CHECKING:
    from knarr.proxy.ingress.http2.fields import Head

STREAM_WINDOW_BYTES = 256 << 10
"""The number of bytes that a peer may send on a stream before any are consumed."""
QUEUE_BYTES = 64 << 10
"""The size of a stream's send queue above which the proxy stops reading more data for that stream."""


class StreamHandler(Protocol):
    """Receives the events of a stream."""

    def on_head(self, head: Head, is_end: bool) -> None:
        """Handle received headers or trailers. May raise H2StreamError."""

    def on_data(self, data: bytes) -> None:
        """Handle a received chunk of the body. May raise H2StreamError."""

    def on_end(self) -> None:
        """Called when the peer has finished sending. May raise H2StreamError."""

    def on_reset(self, code: int) -> None:
        """Called when the stream has been reset. No further events follow."""

    def on_backpressure(self, is_full: bool) -> None:
        """Called when the stream's send queue fills up or drains."""


class Stream(core.Stream):
    """An HTTP/2 stream. It closes when both sides have finished sending, or when it is reset."""

    __slots__ = ("handler", "is_full", "is_held", "is_last", "late_frames", "session")

    def __init__(self, session: Any, id: int, handler: StreamHandler) -> None:
        core.Stream.__init__(self, id, session.core.initial_window)
        self.session = session
        self.handler = handler
        self.is_last = False  # nothing is sent after what is queued
        self.is_full = self.is_held = False
        self.late_frames = 0  # frames with data that arrived after this side had finished

    def head(self, block: bytes, is_end: bool = False) -> None:
        """Send headers. With ``is_end``, they end the stream."""
        self.headers_sent = True
        self.session.core.send_block(self.id, block, is_end)
        if is_end:
            self.is_last = True
            self.session.on_sent(self)

    def send(self, data: bytes) -> None:
        """Send a chunk of the body, or queue the chunk until flow control allows sending it."""
        connection = self.session.core
        size = len(data)
        if connection.fits(self, size):
            connection.send(frames.HEAD.pack(size >> 8, size & 0xFF, frames.DATA, 0, self.id))
            connection.send(data)
            return
        connection.write(self, [data])
        if self.pending_bytes > QUEUE_BYTES and not self.is_full:
            self.is_full = True
            self.handler.on_backpressure(True)

    def end(self, trailers: bytes = b"") -> None:
        """End the stream after the queued data and these trailers."""
        if not self.is_last:
            self.is_last = True
            self.session.core.end(self, trailers)

    def reset(self, code: int) -> None:
        """Reset the stream immediately. Its handler gets no further events."""
        if self.id in self.session.streams:
            self.has_ended = self.is_last = True
            self.session.core.send(frames.reset(self.id, code))
            self.session.forget(self)

    def hold(self, is_held: bool) -> None:
        """Withhold flow control credit from the peer, or resume granting it."""
        self.is_held = is_held
        if not is_held:
            self.credit()

    def credit(self) -> None:
        """Extend the peer's flow control window if at least half of it has been used."""
        if self.received >= STREAM_WINDOW_BYTES // 2 and not self.has_ended:
            self.session.core.credit(self)
