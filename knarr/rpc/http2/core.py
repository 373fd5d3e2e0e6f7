"""The HTTP/2 connection state machine, without any I/O (RFC 9113 §4 to §6).

It turns received bytes into events, and collects the frames to send. It validates frames against their streams' states,
handles connection-level frames, and applies flow control. It does not decode header blocks. The gRPC server, both gRPC
clients and the ingress use it, and it avoids slow imports so that short commands start quickly.
"""

lazy from collections import deque

from knarr.rpc.http2 import frames
from knarr.rpc.http2.frames import (
    FRAME_BYTES_MAX,
    WINDOW_DEFAULT,
    WINDOW_MAX,
    ErrorCode,
    H2ConnectionError,
    H2StreamError,
)

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from typing import Any

CONTINUATIONS_MAX = 16
RESETS_BURST, RESETS_PER_S = 1_000, 200
"""The rate limit for a client's stream resets, which protects against the rapid reset attack (CVE-2023-44487)."""
ESTABLISHED_S = 1.0
"""The reset of a stream does not count toward that limit if the stream is this old, or if its response has begun."""
TURN_BYTES_MAX = 1 << 20
"""The maximum number of bytes to send from one stream's queue before other work gets a turn."""

IDLE, OPEN, HALF_CLOSED, CLOSED = "idle", "open", "half-closed", "closed"
"""The states of a stream, as far as the peer's frames are concerned. In HALF_CLOSED the peer has ended its side."""
STATE_ERRORS: dict[tuple[int, str], tuple[type[H2ConnectionError | H2StreamError], int]] = {
    (frames.HEADERS, IDLE): (H2ConnectionError, ErrorCode.PROTOCOL_ERROR),  # unless a client opens the stream with it
    (frames.DATA, IDLE): (H2ConnectionError, ErrorCode.PROTOCOL_ERROR),
    (frames.RST_STREAM, IDLE): (H2ConnectionError, ErrorCode.PROTOCOL_ERROR),
    (frames.WINDOW_UPDATE, IDLE): (H2ConnectionError, ErrorCode.PROTOCOL_ERROR),
    (frames.HEADERS, HALF_CLOSED): (H2ConnectionError, ErrorCode.STREAM_CLOSED),  # its block would not be decoded
    (frames.DATA, HALF_CLOSED): (H2StreamError, ErrorCode.STREAM_CLOSED),
}
"""The error to raise for each invalid pair of frame type and stream state (RFC 9113 §5.1).

Closed streams are not listed, because their frames may have been in flight already.
"""


class Stream:
    """The flow-control state and send queue of one HTTP/2 stream. It stays in ``Core.streams`` until it is closed."""

    __slots__ = (
        "ending",
        "has_ended",
        "headers_sent",
        "id",
        "opened_at",
        "pending",
        "pending_bytes",
        "received",
        "window",
    )

    def __init__(self, id: int, window: int) -> None:
        self.id = id
        self.window = window
        """The number of bytes that flow control currently allows us to send on this stream."""
        self.received = 0
        """Bytes that have arrived since the last WINDOW_UPDATE."""
        self.has_ended = False
        """Whether the peer has finished sending on this stream."""
        self.headers_sent = False
        self.opened_at = 0.0
        self.pending: deque[bytes | memoryview] | None = None
        """The data that is waiting for flow control to allow sending it."""
        self.pending_bytes = 0
        self.ending: bytes | None = None
        """The trailers, which may be empty, to send after all pending data. It is None until our side ends."""


class Events:
    """Callbacks for HTTP/2 events. Those that handle frames may raise H2StreamError or H2ConnectionError."""

    def on_open(self, id: int, block: bytes, ends: bool) -> None:
        """Called when the client opens a stream. ``block`` contains the encoded request headers."""

    def on_headers(self, stream: Any, block: bytes, ends: bool) -> None:
        """Called for response headers and for trailers.

        ``stream`` is None if the stream is closed. The block may still need decoding to keep the HPACK table in sync.
        """

    def on_data(self, stream: Any, data: bytes, ends: bool) -> None:
        """Called for each chunk of body data, which may be empty."""

    def on_reset(self, stream: Any, code: int) -> None:
        """Called after a stream was reset and removed from ``Core.streams``."""

    def on_goaway(self, last: int, text: str) -> None:
        """Called when the peer sends GOAWAY. A server has not processed streams with IDs above ``last``."""

    def on_settings(self) -> None:
        """Called after the peer's settings have been applied."""

    def on_drained(self, stream: Any) -> None:
        """Called when a stream's send queue becomes empty."""

    def on_sent(self, stream: Any) -> None:
        """Called when the last frame of a stream has been sent."""


class Core:
    """The state of an HTTP/2 connection. Pass incoming bytes to ``receive``, and send the bytes in ``out``."""

    def __init__(self, events: Events, is_client: bool, clock: Callable[[], float]) -> None:
        self._events = events
        self.is_client = is_client
        self._clock = clock
        self.streams: dict[int, Any] = {}
        self.last_stream = 0
        """The ID of the newest stream that the client has opened."""
        self.out: list[bytes | memoryview] = []
        self.window = self.initial_window = self.granted_bytes = WINDOW_DEFAULT
        """The connection's send window, a new stream's send window, and the total bytes that the peer has allowed."""
        self.streams_max = WINDOW_MAX
        """The maximum number of concurrent streams that the peer accepts."""
        self._table_bytes = frames.HEADER_TABLE_BYTES_DEFAULT
        self.table_update = b""
        """What the next header block must begin with, because the peer has made HPACK's table smaller (§4.3.1)."""
        self.received_bytes = self._credited_bytes = 0
        self.has_preface = is_client
        self.is_configured = False
        """Whether the peer's first SETTINGS frame has arrived."""
        self.is_paused = self.is_closed = False
        """The I/O layer sets ``is_paused`` while the peer is not reading, and ``is_closed`` to stop handling frames."""
        self._own_window = self._own_stream_window = WINDOW_DEFAULT
        self._rest = b""
        self._block: tuple[int, int, bytearray, int] | None = None
        """The header block that awaits CONTINUATION frames, as a tuple of stream ID, flags, data and frame count."""
        self._resets_left = float(RESETS_BURST)
        self._reset_at = self._received_at = clock()

    # -- sending -------------------------------------------------------------------------------------------------

    def send(self, data: bytes | memoryview) -> None:
        """Append encoded frames to the output."""
        self.out.append(data)

    def send_block(self, id: int, block: bytes, is_end: bool) -> None:
        """Send a block of headers or trailers."""
        self.send(frames.header_frames(id, self.table_update + block, is_end))
        self.table_update = b""

    def send_later(self) -> None:
        """A hook for subclasses to schedule ``pump_all`` when a stream has more data than is sent in one turn."""

    def begin(self, settings: dict[int, int], window: int) -> None:
        """Send our settings, and let the peer send ``window`` bytes on the connection."""
        self._own_window, self._own_stream_window = window, settings[frames.SETTINGS_INITIAL_WINDOW_SIZE]
        if self.is_client:
            self.send(frames.PREFACE)
            settings = {frames.SETTINGS_ENABLE_PUSH: 0, **settings}
        self.send(frames.settings_frame(settings) + frames.window_update(0, window - WINDOW_DEFAULT))

    def next_id(self) -> int:
        """Allocate the next client stream ID. Send its headers at once, because streams must open in ID order."""
        self.last_stream += 2 if self.last_stream else 1
        return self.last_stream

    def fits(self, stream: Stream, size: int) -> bool:
        """Whether a frame of ``size`` bytes may be sent now. If so, the size is deducted from the windows."""
        if stream.pending or self.is_paused or size > FRAME_BYTES_MAX or size > self.window or size > stream.window:
            return False
        self.window -= size
        stream.window -= size
        return True

    def write(self, stream: Stream, pieces: Iterable[bytes]) -> None:
        """Queue body data on a stream, and send as much as flow control allows."""
        if stream.pending is None:
            stream.pending = deque()
        for piece in filter(None, pieces):
            stream.pending.append(piece)
            stream.pending_bytes += len(piece)
        self.pump(stream)

    def end(self, stream: Stream, trailers: bytes = b"") -> None:
        """End our side of a stream once its queue is sent, with the block ``trailers`` or an empty DATA frame."""
        stream.ending = trailers
        if stream.pending:
            return
        if trailers:
            self.send_block(stream.id, trailers, is_end=True)
        else:
            self.send(frames.frame(frames.DATA, frames.END_STREAM, stream.id, b""))
        self._events.on_sent(stream)

    def credit(self, stream: Stream) -> None:
        """Send a WINDOW_UPDATE for the bytes received on a stream."""
        self.send(frames.window_update(stream.id, stream.received))
        stream.received = 0

    def pump(self, stream: Stream) -> None:
        """Send as much of the stream's queue as the windows allow."""
        if not (pending := stream.pending):
            return
        budget = TURN_BYTES_MAX
        while pending:
            data = pending[0]
            size = min(self.window, stream.window, FRAME_BYTES_MAX, len(data))
            if size <= 0 or self.is_paused:
                return
            if budget <= 0:
                return self.send_later()
            self.send(frames.HEAD.pack(size >> 8, size & 0xFF, frames.DATA, 0, stream.id))
            if size == len(data):
                self.send(pending.popleft())
            else:
                rest = memoryview(data)
                self.send(rest[:size])
                pending[0] = rest[size:]
            self.window -= size
            stream.window -= size
            stream.pending_bytes -= size
            budget -= size
        if stream.ending is not None:
            self.end(stream, stream.ending)
        self._events.on_drained(stream)

    def pump_all(self) -> None:
        """Send the queued data of all streams, as far as flow control allows."""
        for stream in [stream for stream in self.streams.values() if stream.pending]:
            self.pump(stream)

    # -- receiving -----------------------------------------------------------------------------------------------

    def receive(self, data: bytes) -> None:
        """Process incoming bytes, and buffer any incomplete frame. Raises H2ConnectionError."""
        self._received_at = self._clock()
        if self._rest:
            data = self._rest + data
        offset = 0
        end = len(data)
        unpack = frames.HEAD.unpack_from
        if not self.has_preface:
            if not data.startswith(frames.PREFACE[:end]):
                raise H2ConnectionError(ErrorCode.PROTOCOL_ERROR, "this port speaks HTTP/2")
            if end < len(frames.PREFACE):
                self._rest = data
                return
            self.has_preface = True
            offset = len(frames.PREFACE)
        while end - offset >= 9 and not self.is_closed:
            upper, lower, kind, flags, id = unpack(data, offset)
            start = offset + 9
            id = id & WINDOW_MAX
            stop = start + (upper << 8 | lower)
            if stop - start > FRAME_BYTES_MAX:
                raise H2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "a frame is larger than allowed")
            if stop > end:
                break
            offset = stop
            if not self.is_configured and (kind not in (frames.SETTINGS, frames.GOAWAY) or flags & frames.ACK):
                raise H2ConnectionError(ErrorCode.PROTOCOL_ERROR, "the first frame must be SETTINGS")
            if self._block is not None and (kind != frames.CONTINUATION or id != self._block[0]):
                raise H2ConnectionError(ErrorCode.PROTOCOL_ERROR, "a header block was interrupted")
            try:
                if kind < len(_HANDLERS):  # unknown types are ignored (§5.5)
                    _HANDLERS[kind](self, flags, id, data[start:stop])
            except H2StreamError as err:
                self.send(frames.reset(id, err.code))
                if (stream := self.streams.pop(id, None)) is not None:
                    self._events.on_reset(stream, err.code)
        self._rest = data[offset:]

    def _stream_for(self, kind: int, id: int) -> Any:
        """Look up a frame's stream, or return None if it is closed. Raise an error if its state forbids the frame."""
        if (stream := self.streams.get(id)) is not None:
            state = HALF_CLOSED if stream.has_ended else OPEN
        else:
            state = CLOSED if id & 1 and id <= self.last_stream else IDLE
        if state is not OPEN and (error := STATE_ERRORS.get((kind, state))):
            raise error[0](error[1], f"{frames.NAMES[kind]} on a stream that is {state}")
        return stream

    def _on_data(self, flags: int, id: int, payload: bytes) -> None:
        self.received_bytes += len(payload)
        if (uncredited := self.received_bytes - self._credited_bytes) >= self._own_window // 2:
            self.send(frames.window_update(0, uncredited))
            self._credited_bytes = self.received_bytes
        if (stream := self._stream_for(frames.DATA, id)) is None:
            return
        stream.received += len(payload)
        if stream.received > self._own_stream_window:
            raise H2StreamError(ErrorCode.FLOW_CONTROL_ERROR, "flow-control window exceeded")
        ends = stream.has_ended = bool(flags & frames.END_STREAM)
        self._events.on_data(stream, frames.strip_padding(flags, payload) if flags & frames.PADDED else payload, ends)

    def _on_headers(self, flags: int, id: int, block: bytes) -> None:
        if flags & (frames.PADDED | frames.WITH_PRIORITY):
            block = frames.header_fragment(flags, id, block)
        ends = bool(flags & frames.END_STREAM)
        if not flags & frames.END_HEADERS:
            self._block = id, flags & frames.END_STREAM, bytearray(block), 1
        elif id > self.last_stream and id & 1 and not self.is_client:
            self.last_stream = id
            self._events.on_open(id, block, ends)
            if (stream := self.streams.get(id)) is not None:
                stream.opened_at = self._received_at
        else:
            if (stream := self._stream_for(frames.HEADERS, id)) is not None:
                stream.has_ended = ends
            self._events.on_headers(stream, block, ends)

    def _on_continuation(self, flags: int, id: int, payload: bytes) -> None:
        if self._block is None:
            raise H2ConnectionError(ErrorCode.PROTOCOL_ERROR, "CONTINUATION without HEADERS")
        _, first_flags, block, count = self._block
        block += payload
        if len(block) > frames.HEADER_LIST_BYTES_MAX or count >= CONTINUATIONS_MAX:
            raise H2ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, "the headers are too large")
        self._block = id, first_flags, block, count + 1
        if flags & frames.END_HEADERS:
            self._block = None
            self._on_headers(first_flags | frames.END_HEADERS, id, bytes(block))

    def _on_window_update(self, flags: int, id: int, payload: bytes) -> None:
        credit = frames.parse_window_update(payload)
        if (owner := self._stream_for(frames.WINDOW_UPDATE, id) if id else self) is None:
            return
        owner.window += credit
        if not credit or owner.window > WINDOW_MAX:
            code = ErrorCode.FLOW_CONTROL_ERROR if credit else ErrorCode.PROTOCOL_ERROR
            raise (H2StreamError if id else H2ConnectionError)(code, "invalid window increment")
        if id:
            return self.pump(self.streams[id])
        self.granted_bytes += credit
        self.pump_all()

    def _on_settings(self, flags: int, id: int, payload: bytes) -> None:
        _expect(frames.SETTINGS, not id, not (flags & frames.ACK and payload))
        if flags & frames.ACK:
            return
        for name, value in frames.parse_settings(payload):
            if name == frames.SETTINGS_MAX_CONCURRENT_STREAMS:
                self.streams_max = value
            elif name == frames.SETTINGS_HEADER_TABLE_SIZE and value < self._table_bytes:
                self._table_bytes = value  # knarr's blocks never use the table, so it does not have to grow again
                self.table_update = frames.hpack_integer(value, 5, 0x20)
            elif name == frames.SETTINGS_INITIAL_WINDOW_SIZE:  # it changes the windows of open streams, too
                delta = value - self.initial_window
                self.initial_window = value
                for stream in self.streams.values():
                    stream.window += delta
                    if stream.window > WINDOW_MAX:
                        raise H2ConnectionError(ErrorCode.FLOW_CONTROL_ERROR, "a window grew too large")
        self.is_configured = True
        self.send(frames.frame(frames.SETTINGS, frames.ACK, 0, b""))
        self.pump_all()
        self._events.on_settings()

    def _on_ping(self, flags: int, id: int, payload: bytes) -> None:
        _expect(frames.PING, not id, len(payload) == 8)
        if not flags & frames.ACK:
            self.send(frames.frame(frames.PING, frames.ACK, 0, payload))

    def _on_reset(self, flags: int, id: int, payload: bytes) -> None:
        _expect(frames.RST_STREAM, True, len(payload) == 4)
        stream = self._stream_for(frames.RST_STREAM, id)
        is_established = stream is not None and (
            stream.headers_sent or self._received_at - stream.opened_at >= ESTABLISHED_S
        )
        if not self.is_client and not is_established:  # a token bucket
            before, self._reset_at = self._reset_at, self._received_at
            self._resets_left = min(self._resets_left + (self._reset_at - before) * RESETS_PER_S, RESETS_BURST) - 1
            if self._resets_left < 0:
                raise H2ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, "too many resets")
        if stream is not None:
            del self.streams[id]
            self._events.on_reset(stream, int.from_bytes(payload))

    def _on_goaway(self, flags: int, id: int, payload: bytes) -> None:
        _expect(frames.GOAWAY, not id, len(payload) >= 8)
        self._events.on_goaway(int.from_bytes(payload[:4]) & WINDOW_MAX, payload[8:].decode(errors="replace"))

    def _on_priority(self, flags: int, id: int, payload: bytes) -> None:
        _expect(frames.PRIORITY, id > 0, True)
        if len(payload) != 5:
            raise H2StreamError(ErrorCode.FRAME_SIZE_ERROR, "PRIORITY must have 5 bytes")
        if int.from_bytes(payload[:4]) & WINDOW_MAX == id:
            raise H2StreamError(ErrorCode.PROTOCOL_ERROR, "a stream cannot depend on itself")

    def _on_push(self, flags: int, id: int, payload: bytes) -> None:
        raise H2ConnectionError(ErrorCode.PROTOCOL_ERROR, "server push is disabled")


def _expect(kind: int, is_valid_stream: bool, is_valid_size: bool) -> None:
    """Raise H2ConnectionError for a frame on the wrong stream, or of the wrong size."""
    if not is_valid_stream:
        raise H2ConnectionError(ErrorCode.PROTOCOL_ERROR, f"{frames.NAMES[kind]} on the wrong stream")
    if not is_valid_size:
        raise H2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, f"{frames.NAMES[kind]} of the wrong size")


_HANDLERS = [
    *(Core._on_data, Core._on_headers, Core._on_priority, Core._on_reset, Core._on_settings),
    *(Core._on_push, Core._on_ping, Core._on_goaway, Core._on_window_update, Core._on_continuation),
]
"""The frame handlers, indexed by frame type."""
