"""Decode the header blocks of requests, and encode those of responses.

Once a client's dynamic HPACK table is filled, its header blocks repeat byte for byte. So decoded blocks are cached
until the table changes. Responses never use the dynamic table: their blocks are constants.
"""

from base64 import b64encode
from collections.abc import Callable, Iterable
from typing import NamedTuple, cast

import hpack

from knarr.rpc.http2.frames import HEADER_LIST_BYTES_MAX, ErrorCode, H2ConnectionError, H2StreamError, hpack_integer
from knarr.rpc.http2.timeout_header import TIMEOUT_DIGITS_MAX, TIMEOUT_UNITS_NS

_CACHED_BLOCKS_MAX = 64
_CONNECTION_HEADERS = {b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade"}
_PSEUDO = {b":method", b":scheme", b":path", b":authority"}


class Head(NamedTuple):
    """The decoded headers of a request."""

    path: str
    """The request path, in the form ``/package.Service/Method``."""
    metadata: tuple[tuple[str, str], ...]
    timeout_s: float | None
    http_status: int
    """The HTTP status to respond with. It is 200 for a gRPC request, and an error status for anything else."""


class BlockReader[Parsed]:
    """Reads the header blocks of one connection, in order."""

    def __init__(self, interpret: Callable[[list[tuple[bytes, bytes]]], Parsed]) -> None:
        """Create a reader that passes each block's decoded fields to ``interpret``, which may raise H2StreamError."""
        self._interpret = interpret
        self._decoder = hpack.Decoder(max_header_list_size=HEADER_LIST_BYTES_MAX)
        self.known: dict[bytes, Parsed] = {}
        """Cache of decoded blocks, valid until the dynamic table changes."""

    def read(self, block: bytes) -> Parsed:
        """Decode a block of headers.

        Raises H2ConnectionError if the dynamic table is no longer reliable, H2StreamError for a malformed request.
        """
        known = self.known.get(block)
        if known is not None:
            return known
        size, newest = self._table()
        fields = self._decode(block)
        size_now, newest_now = self._table()
        if size_now != size or newest_now is not newest:
            self.known.clear()
            return self._interpret(fields)
        head = self._interpret(fields)
        if len(self.known) < _CACHED_BLOCKS_MAX:
            self.known[block] = head
        return head

    def skip(self, block: bytes) -> None:
        """Decode a block only to keep the dynamic table up to date. Raises H2ConnectionError."""
        self.known.clear()
        self._decode(block)

    def _table(self) -> tuple[int, object]:
        """Return the dynamic table's length and newest entry, which together reveal any change to the table."""
        entries = self._decoder.header_table.dynamic_entries
        return len(entries), entries[0] if entries else None

    def _decode(self, block: bytes) -> list[tuple[bytes, bytes]]:
        try:
            return cast("list[tuple[bytes, bytes]]", self._decoder.decode(block, raw=True))
        except hpack.OversizedHeaderListError as err:
            raise H2ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, "the headers are too large") from err
        except hpack.HPACKError as err:
            raise H2ConnectionError(ErrorCode.COMPRESSION_ERROR, f"bad header block: {err}") from err


class HeadReader(BlockReader[Head]):
    """Reads the header blocks of gRPC requests."""

    def __init__(self) -> None:
        super().__init__(_parse_head)


def _parse_head(fields: list[tuple[bytes, bytes]]) -> Head:
    """Validate and parse the header fields of a gRPC request (RFC 9113 §8.2, §8.3). Raises H2StreamError."""
    pseudo: dict[bytes, bytes] = {}
    regular: list[tuple[bytes, bytes]] = []
    for name, value in fields:
        if not name.startswith(b":"):
            _check_field(name, value)
            regular.append((name, value))
        elif regular or name in pseudo or name not in _PSEUDO:
            raise H2StreamError(ErrorCode.PROTOCOL_ERROR, "a pseudo-header is unknown, repeated or out of order")
        else:
            pseudo[name] = value
    if not pseudo.get(b":path") or b":method" not in pseudo or b":scheme" not in pseudo:
        raise H2StreamError(ErrorCode.PROTOCOL_ERROR, "a pseudo-header is missing")
    by_name = dict(regular)
    return Head(
        pseudo[b":path"].decode("latin-1"),
        tuple((name.decode("latin-1"), value.decode("latin-1")) for name, value in regular),
        _timeout_s(by_name.get(b"grpc-timeout")),
        _http_status(pseudo[b":method"], by_name.get(b"content-type", b"")),
    )


def _check_field(name: bytes, value: bytes) -> None:
    if not name or name != name.lower() or name in _CONNECTION_HEADERS:
        raise H2StreamError(ErrorCode.PROTOCOL_ERROR, "a header name that HTTP/2 forbids")
    if name == b"te" and value != b"trailers":
        raise H2StreamError(ErrorCode.PROTOCOL_ERROR, "te must be 'trailers' or absent")


def _http_status(method: bytes, content_type: bytes) -> int:
    if method != b"POST":
        return 405
    is_grpc = content_type == b"application/grpc" or content_type.startswith(
        (b"application/grpc+", b"application/grpc;")
    )
    return 200 if is_grpc else 415


def _timeout_s(text: bytes | None) -> float | None:
    """Convert a ``grpc-timeout`` header, which has up to 8 digits and a unit, to seconds."""
    if text is None:
        return None
    digits = text[:-1]
    unit = text[-1:].decode("latin-1")
    if not digits.isdigit() or len(digits) > TIMEOUT_DIGITS_MAX or unit not in TIMEOUT_UNITS_NS:
        raise H2StreamError(ErrorCode.PROTOCOL_ERROR, "malformed grpc-timeout")
    return int(digits) * TIMEOUT_UNITS_NS[unit] / 1e9


# -- responses ---------------------------------------------------------------------------------------------------

_STATUS_200 = b"\x88"  # static table entry 8 (RFC 7541 appendix A)
_STATUS_NAME = 8
_SHORT_BYTES = 127
"""Strings shorter than this have a one-byte length prefix in HPACK."""


def _text(value: bytes) -> bytes:
    return hpack_integer(len(value), 7) + value


def literal(name: bytes, value: bytes) -> bytes:
    """Encode a header field as a literal that is not added to the dynamic table (RFC 7541 §6.2.2)."""
    if len(name) < _SHORT_BYTES and len(value) < _SHORT_BYTES:
        return b"\x00%c%b%c%b" % (len(name), name, len(value), value)
    return b"\x00" + _text(name) + _text(value)


_CONTENT_TYPE = literal(b"content-type", b"application/grpc")

RESPONSE = _STATUS_200 + _CONTENT_TYPE
"""The headers of every response."""

TRAILERS_OK = literal(b"grpc-status", b"0")


def metadata(pairs: Iterable[tuple[str, str | bytes]]) -> bytes:
    """Encode gRPC metadata as header fields. Bytes values, whose keys end in ``-bin``, are sent as base64."""
    return b"".join(
        literal(name.encode(), b64encode(bytes(value)).rstrip(b"=") if isinstance(value, bytes) else value.encode())
        for name, value in pairs
    )


def trailers(code: int, text: str) -> bytes:
    """Encode the trailers that carry a call's gRPC status and message."""
    if not code:
        return TRAILERS_OK
    return literal(b"grpc-status", b"%d" % code) + literal(b"grpc-message", _percent_encode(text))


def request(authority: str, path: str, secure: bool) -> bytes:
    """The headers of a gRPC request."""
    scheme = b"\x87" if secure else b"\x86"  # static table: https, http
    return b"".join(
        (
            b"\x83",  # static table: POST
            scheme,
            literal(b":path", path.encode()),
            literal(b":authority", authority.encode()),
            literal(b"te", b"trailers"),
            _CONTENT_TYPE,
        )
    )


ACCEPT_IDENTITY = literal(b"grpc-accept-encoding", b"identity")


def http_refusal(status: int) -> bytes:
    """Encode the headers of the response to a request that is not gRPC."""
    return hpack_integer(_STATUS_NAME, 4) + _text(b"%d" % status)


def _percent_encode(text: str) -> bytes:
    encoded = text.encode("utf-8", "replace")
    return b"".join(bytes((c,)) if 0x20 <= c <= 0x7E and c != 0x25 else b"%%%02X" % c for c in encoded)
