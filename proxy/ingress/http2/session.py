"""An asyncio protocol for the ingress's HTTP/2 connections, both from clients and to backends.

``knarr/rpc/http2/core.py`` parses the frames, and this module passes each stream's events to its ``StreamHandler``.
Limits on streams, header size and unconsumed data bound the memory that a peer can use.
"""

import asyncio
from typing import Any

from knarr.proxy.ingress.http2.fields import Head, interpret
from knarr.proxy.ingress.http2.streams import STREAM_WINDOW_BYTES, Stream
from knarr.proxy.userspace.sockets import keep_alive
from knarr.rpc.http2 import frames
from knarr.rpc.http2.core import Events
from knarr.rpc.http2.frames import ErrorCode, H2ConnectionError, H2StreamError
from knarr.rpc.http2.headers import BlockReader
from knarr.rpc.http2.writer import Writer

STREAMS_MAX = 128
"""The maximum number of concurrent streams on one HTTP/2 connection."""
CONNECTION_WINDOW_BYTES = 16 << 20
LINGER_S = 5.0
"""How many seconds an unfinished upload may stay idle after its response, like nginx's lingering_timeout."""


class Session(asyncio.Protocol, Events):
    """The base class for HTTP/2 connections from clients and to backends."""

    is_client = False

    def __init__(self) -> None:
        self.transport: Any = None
        self.core = Writer(self, self.is_client)
        self.streams: dict[int, Stream] = self.core.streams
        self.is_leaving = False
        """Whether either side has sent GOAWAY, so that no new streams are allowed."""
        self._reader = BlockReader(interpret)

    # -- for subclasses ------------------------------------------------------------------------------------------

    def opened(self, id: int, head: Head) -> Stream:
        """Create and return the stream for a client's new request. May raise H2StreamError."""
        raise H2ConnectionError(ErrorCode.PROTOCOL_ERROR, "servers open no streams")

    def was_read(self) -> None:
        """Called after all frames from one socket read have been handled."""

    def forget(self, stream: Stream) -> None:
        """Remove a finished stream. After a GOAWAY, close the connection once no streams remain."""
        self.streams.pop(stream.id, None)
        if self.is_leaving and not self.streams:
            self.leave()

    def leave(self, code: int = ErrorCode.NO_ERROR, text: str = "") -> None:
        """Send GOAWAY, and close the connection after its last stream. An error ``code`` closes it immediately."""
        if not self.is_leaving or code:
            self.is_leaving = True
            self.core.send(frames.goaway(0 if self.is_client else self.core.last_stream, code, text))
        if (code or not self.streams) and not self.core.is_closed:
            self.core.flush()
            self.transport.close()

    # -- asyncio.Protocol ----------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Enable TCP keepalive, and send the initial HTTP/2 settings."""
        self.transport = self.core.transport = transport
        keep_alive(transport.get_extra_info("socket"))
        settings = {
            frames.SETTINGS_INITIAL_WINDOW_SIZE: STREAM_WINDOW_BYTES,
            frames.SETTINGS_MAX_HEADER_LIST_SIZE: frames.HEADER_LIST_BYTES_MAX,
            frames.SETTINGS_MAX_CONCURRENT_STREAMS: STREAMS_MAX,
        }
        self.core.begin(settings, CONNECTION_WINDOW_BYTES)

    def connection_lost(self, err: Exception | None) -> None:
        """Tell the handlers of all open streams that their streams were canceled."""
        self.core.is_closed = self.is_leaving = True
        streams = list(self.streams.values())
        self.streams.clear()
        for stream in streams:
            stream.handler.on_reset(ErrorCode.CANCEL)

    def pause_writing(self) -> None:
        """Pause writing. Reading is paused too, so that replies to incoming frames do not pile up."""
        self.core.is_paused = True
        self.transport.pause_reading()

    def resume_writing(self) -> None:
        """Resume reading, and send the queued data."""
        self.transport.resume_reading()
        self.core.resume()

    def data_received(self, data: bytes) -> None:
        """Process incoming frames. A connection-level protocol error closes the connection."""
        if self.core.is_closed:
            return
        try:
            self.core.receive(data)
        except H2ConnectionError as error:
            self.leave(error.code, str(error))
            self.connection_lost(None)
        else:
            self.was_read()

    # -- core.Events ---------------------------------------------------------------------------------------------

    def on_open(self, id: int, block: bytes, ends: bool) -> None:
        """Accept a new stream from the peer, unless the connection is full or shutting down."""
        head = self._reader.known.get(block) or self._reader.read(block)
        if self.is_leaving or len(self.streams) >= STREAMS_MAX:
            raise H2StreamError(ErrorCode.REFUSED_STREAM, "no more streams")
        stream = self.opened(id, head)
        if ends:
            self._end_stream(stream)

    def on_headers(self, stream: Stream | None, block: bytes, ends: bool) -> None:
        """Decode a header block, and pass it to the stream's handler."""
        head = self._reader.known.get(block) or self._reader.read(block)
        if stream is not None:
            stream.handler.on_head(head, ends)
            if ends:
                self._end_stream(stream)

    def on_data(self, stream: Stream, data: bytes, ends: bool) -> None:
        """Pass body data to the stream's handler, and extend the flow control window unless the stream is paused."""
        if data:
            stream.handler.on_data(data)
        if ends:
            self._end_stream(stream)
            return
        if stream.is_last and data:
            stream.late_frames += 1
        if not stream.is_held:
            stream.credit()

    def _end_stream(self, stream: Stream) -> None:
        stream.has_ended = True
        if stream.is_last and not stream.pending:
            self.forget(stream)
        stream.handler.on_end()

    def on_reset(self, stream: Stream, code: int) -> None:
        """Remove a stream that was reset, and notify its handler."""
        stream.has_ended = stream.is_last = True
        self.forget(stream)
        stream.handler.on_reset(code)

    def on_goaway(self, last: int, text: str) -> None:
        """Handle the peer's GOAWAY by failing the requests that it did not process and starting to shut down."""
        self.is_leaving = True
        for stream in [candidate for id, candidate in self.streams.items() if id > last and self.is_client]:
            self.on_reset(stream, ErrorCode.REFUSED_STREAM)
        self.leave()

    def on_drained(self, stream: Stream) -> None:
        """Tell a paused stream's handler that it may send again."""
        if stream.is_full and not stream.is_last:
            stream.is_full = False
            stream.handler.on_backpressure(False)

    def on_sent(self, stream: Stream) -> None:
        """Handle the end of our output on a stream. The stream stays open while the peer is still sending."""
        if stream.has_ended:
            self.forget(stream)
        elif not self.is_client:
            self._linger(stream, -1)

    def _linger(self, stream: Stream, frames_before: int) -> None:
        """Reset a stream whose response is complete, but only after the client has stopped sending data.

        RFC 9113, 8.1, allows an immediate reset, but some clients, such as curl 7.88, then discard the response.
        """
        if stream.id not in self.streams:
            return
        if stream.late_frames == frames_before:
            stream.reset(ErrorCode.NO_ERROR)
        else:
            asyncio.get_running_loop().call_later(LINGER_S, self._linger, stream, stream.late_frames)
