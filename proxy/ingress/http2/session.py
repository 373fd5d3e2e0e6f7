"""One HTTP/2 connection of the ingress, on the server or client side: ``knarr/rpc/http2/core.py`` on a socket.

It does not interpret messages: what arrives on a stream goes directly to its ``StreamHandler``. The memory that a peer
can occupy is bounded: streams, headers, and the data that a stream may send before its handler has consumed it.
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
"""Streams that a peer may have open at once."""
CONNECTION_WINDOW_BYTES = 16 << 20
LINGER_S = 5.0
"""How long a client may send nothing on a stream whose response is complete. This is nginx's lingering_timeout."""


class Session(asyncio.Protocol, Events):
    """A connection. Its subclasses define how streams open, and when the connection closes."""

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
        """The client has opened a stream. Return it with its handler. May raise H2StreamError."""
        raise H2ConnectionError(ErrorCode.PROTOCOL_ERROR, "servers open no streams")

    def was_read(self) -> None:
        """All frames that came together have been handled."""

    def forget(self, stream: Stream) -> None:
        """A stream has ended."""
        self.streams.pop(stream.id, None)
        if self.is_leaving and not self.streams:
            self.leave()

    def leave(self, code: int = ErrorCode.NO_ERROR, text: str = "") -> None:
        """Open no more streams, and close the connection after the last one, or at once for an error."""
        if not self.is_leaving or code:
            self.is_leaving = True
            self.core.send(frames.goaway(0 if self.is_client else self.core.last_stream, code, text))
        if (code or not self.streams) and not self.core.is_closed:
            self.core.flush()
            self.transport.close()

    # -- asyncio.Protocol ----------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """See asyncio.Protocol."""
        self.transport = self.core.transport = transport
        keep_alive(transport.get_extra_info("socket"))
        settings = {
            frames.SETTINGS_INITIAL_WINDOW_SIZE: STREAM_WINDOW_BYTES,
            frames.SETTINGS_MAX_HEADER_LIST_SIZE: frames.HEADER_LIST_BYTES_MAX,
            frames.SETTINGS_MAX_CONCURRENT_STREAMS: STREAMS_MAX,
        }
        self.core.begin(settings, CONNECTION_WINDOW_BYTES)

    def connection_lost(self, err: Exception | None) -> None:
        """See asyncio.Protocol."""
        self.core.is_closed = self.is_leaving = True
        streams = list(self.streams.values())
        self.streams.clear()
        for stream in streams:
            stream.handler.on_reset(ErrorCode.CANCEL)

    def pause_writing(self) -> None:
        """See asyncio.Protocol. Reading is paused too, so that responses to frames do not accumulate."""
        self.core.is_paused = True
        self.transport.pause_reading()

    def resume_writing(self) -> None:
        """See asyncio.Protocol."""
        self.transport.resume_reading()
        self.core.resume()

    def data_received(self, data: bytes) -> None:
        """See asyncio.Protocol."""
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
        """See Events."""
        head = self._reader.known.get(block) or self._reader.read(block)
        if self.is_leaving or len(self.streams) >= STREAMS_MAX:
            raise H2StreamError(ErrorCode.REFUSED_STREAM, "no more streams")
        stream = self.opened(id, head)
        if ends:
            self._end_stream(stream)

    def on_headers(self, stream: Stream | None, block: bytes, ends: bool) -> None:
        """See Events."""
        head = self._reader.known.get(block) or self._reader.read(block)
        if stream is not None:
            stream.handler.on_head(head, ends)
            if ends:
                self._end_stream(stream)

    def on_data(self, stream: Stream, data: bytes, ends: bool) -> None:
        """See Events."""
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
        """See Events."""
        stream.has_ended = stream.is_last = True
        self.forget(stream)
        stream.handler.on_reset(code)

    def on_goaway(self, last: int, text: str) -> None:
        """See Events."""
        self.is_leaving = True
        for stream in [candidate for id, candidate in self.streams.items() if id > last and self.is_client]:
            self.on_reset(stream, ErrorCode.REFUSED_STREAM)
        self.leave()

    def on_drained(self, stream: Stream) -> None:
        """See Events."""
        if stream.is_full and not stream.is_last:
            stream.is_full = False
            stream.handler.on_backpressure(False)

    def on_sent(self, stream: Stream) -> None:
        """This side has finished sending on a stream. The stream stays open while the peer is still sending."""
        if stream.has_ended:
            self.forget(stream)
        elif not self.is_client:
            self._linger(stream, -1)

    def _linger(self, stream: Stream, frames_before: int) -> None:
        """Reset the stream of a request that has its response, once the client has stopped sending.

        RFC 9113, 8.1, allows the reset at once, but some clients, such as curl 7.88, then discard the response.
        """
        if stream.id not in self.streams:
            return
        if stream.late_frames == frames_before:
            stream.reset(ErrorCode.NO_ERROR)
        else:
            asyncio.get_running_loop().call_later(LINGER_S, self._linger, stream, stream.late_frames)
