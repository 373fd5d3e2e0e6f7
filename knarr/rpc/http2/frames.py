"""Encode, decode and validate HTTP/2 frames (RFC 9113 §4 and §6). This module is pure (it does no I/O)."""

from struct import Struct

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

DATA, HEADERS, PRIORITY, RST_STREAM, SETTINGS, PUSH_PROMISE, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = range(10)
NAMES = {DATA: "DATA", HEADERS: "HEADERS", PRIORITY: "PRIORITY", RST_STREAM: "RST_STREAM", SETTINGS: "SETTINGS"}
NAMES |= {PING: "PING", GOAWAY: "GOAWAY", WINDOW_UPDATE: "WINDOW_UPDATE"}

END_STREAM = 0x1
ACK = 0x1
END_HEADERS = 0x4
PADDED = 0x8
WITH_PRIORITY = 0x20

SETTINGS_HEADER_TABLE_SIZE = 1
SETTINGS_ENABLE_PUSH = 2
SETTINGS_MAX_CONCURRENT_STREAMS = 3
SETTINGS_INITIAL_WINDOW_SIZE = 4
SETTINGS_MAX_FRAME_SIZE = 5
SETTINGS_MAX_HEADER_LIST_SIZE = 6

FRAME_BYTES_MAX = 16_384
"""The maximum frame payload that knarr sends or accepts. Every HTTP/2 endpoint must support this size."""
HEADER_LIST_BYTES_MAX = 64 * 1024

HEADER_TABLE_BYTES_DEFAULT = 4096
WINDOW_DEFAULT = 65_535
WINDOW_MAX = 2**31 - 1

HEAD = Struct(">HBBBI")
"""The frame header: length (split into 16 and 8 bits), type, flags and stream ID."""

_U32 = Struct(">I")
_SETTING = Struct(">HI")


class ErrorCode:
    """The HTTP/2 error codes (RFC 9113 §7). This is a plain class, because importing ``enum`` slows down startup."""

    NO_ERROR = 0
    PROTOCOL_ERROR = 1
    INTERNAL_ERROR = 2
    FLOW_CONTROL_ERROR = 3
    STREAM_CLOSED = 5
    FRAME_SIZE_ERROR = 6
    REFUSED_STREAM = 7
    CANCEL = 8
    COMPRESSION_ERROR = 9
    ENHANCE_YOUR_CALM = 11


class H2ConnectionError(Exception):
    """A connection error: the peer violated the protocol. The connection ends with GOAWAY."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code


class H2StreamError(Exception):
    """A protocol error that affects only one stream, which is then reset with RST_STREAM."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    """Encode an HTTP/2 frame."""
    size = len(payload)
    return HEAD.pack(size >> 8, size & 0xFF, kind, flags, stream) + payload


def header_frames(stream: int, block: bytes, is_end: bool) -> bytes:
    """Encode a header block as a HEADERS frame, followed by CONTINUATION frames if needed."""
    piece = block[:FRAME_BYTES_MAX]
    rest = block[FRAME_BYTES_MAX:]
    flags = END_STREAM if is_end else 0
    out = frame(HEADERS, flags if rest else flags | END_HEADERS, stream, piece)
    while rest:
        piece = rest[:FRAME_BYTES_MAX]
        rest = rest[FRAME_BYTES_MAX:]
        out += frame(CONTINUATION, 0 if rest else END_HEADERS, stream, piece)
    return out


def hpack_integer(value: int, bits: int, first: int = 0) -> bytes:
    """Encode an integer with a prefix of ``bits`` (RFC 7541 §5.1). ``first`` contains the flags before the prefix."""
    prefix_max = (1 << bits) - 1
    if value < prefix_max:
        return bytes((first | value,))
    out = bytearray((first | prefix_max,))
    rest = value - prefix_max
    while rest > 0x7F:
        out.append(rest & 0x7F | 0x80)
        rest >>= 7
    out.append(rest)
    return bytes(out)


def settings_frame(values: dict[int, int]) -> bytes:
    """Encode a SETTINGS frame."""
    return frame(SETTINGS, 0, 0, b"".join(_SETTING.pack(*item) for item in values.items()))


def parse_settings(payload: bytes) -> list[tuple[int, int]]:
    """The settings in a payload, in order (§6.5). Raises H2ConnectionError for a bad length or value."""
    if len(payload) % 6:
        raise H2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "SETTINGS is not a multiple of 6 bytes")
    settings = list(_SETTING.iter_unpack(payload))
    for name, value in settings:
        if name == SETTINGS_ENABLE_PUSH and value > 1:
            raise H2ConnectionError(ErrorCode.PROTOCOL_ERROR, "ENABLE_PUSH must be 0 or 1")
        if name == SETTINGS_INITIAL_WINDOW_SIZE and value > WINDOW_MAX:
            raise H2ConnectionError(ErrorCode.FLOW_CONTROL_ERROR, "INITIAL_WINDOW_SIZE is too large")
        if name == SETTINGS_MAX_FRAME_SIZE and not FRAME_BYTES_MAX <= value <= 2**24 - 1:
            raise H2ConnectionError(ErrorCode.PROTOCOL_ERROR, "MAX_FRAME_SIZE is out of bounds")
    return settings


def window_update(stream: int, credit: int) -> bytes:
    """Encode a WINDOW_UPDATE frame."""
    return frame(WINDOW_UPDATE, 0, stream, _U32.pack(credit))


def parse_window_update(payload: bytes) -> int:
    """Return the window increment (§6.9). The caller must reject 0. Raises H2ConnectionError for a bad length."""
    if len(payload) != 4:
        raise H2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "WINDOW_UPDATE must have 4 bytes")
    increment: int = _U32.unpack(payload)[0]
    return increment & WINDOW_MAX


def reset(stream: int, code: int) -> bytes:
    """Encode a RST_STREAM frame."""
    return frame(RST_STREAM, 0, stream, _U32.pack(code))


def goaway(last_stream: int, code: int, text: str = "") -> bytes:
    """Encode a GOAWAY frame, which tells the peer that streams above ``last_stream`` were not processed."""
    return frame(GOAWAY, 0, 0, _U32.pack(last_stream) + _U32.pack(code) + text.encode())


def strip_padding(flags: int, payload: bytes) -> bytes:
    """The payload without its padding (§6.1). Raises H2ConnectionError."""
    if not flags & PADDED:
        return payload
    if not payload or payload[0] >= len(payload):
        raise H2ConnectionError(ErrorCode.PROTOCOL_ERROR, "the padding is longer than the frame")
    return payload[1 : len(payload) - payload[0]]


def header_fragment(flags: int, stream: int, payload: bytes) -> bytes:
    """Strip the padding and priority fields from a HEADERS payload (RFC 9113 §6.2). Raises H2ConnectionError."""
    fragment = strip_padding(flags, payload)
    if not flags & WITH_PRIORITY:
        return fragment
    if len(fragment) < 5:
        raise H2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "HEADERS is too short for its priority")
    if _U32.unpack_from(fragment)[0] & WINDOW_MAX == stream:
        raise H2ConnectionError(ErrorCode.PROTOCOL_ERROR, "a stream cannot depend on itself")
    return fragment[5:]
