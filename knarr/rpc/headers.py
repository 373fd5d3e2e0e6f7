"""A minimal HPACK encoder and decoder for the blocking gRPC client.

The client sets SETTINGS_HEADER_TABLE_SIZE to 0, so the server must send literally every field that is not in HPACK's
static table. That includes all gRPC fields, so this module needs no tables. It imports :mod:`hpack` only for Huffman
decoding, because that import takes longer than a call.

Source: RFC 7541 (HPACK), sections 5 and 6.
"""

lazy from hpack.huffman_table import decode_huffman

from knarr.rpc.http2.frames import hpack_integer

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable

_INDEXED, _INCREMENTAL, _TABLE_SIZE, _COMPRESSED = 0x80, 0x40, 0x20, 0x80


def write_fields(fields: Iterable[tuple[str, str]]) -> bytes:
    """Encode a header block. Names must be in lower case."""
    return b"".join(b"\0" + _text(name) + _text(value) for name, value in fields)


def _text(text: str) -> bytes:
    data = text.encode()
    return hpack_integer(len(data), 7) + data


def read_fields(block: bytes) -> dict[str, str]:
    """Decode the fields whose names are not in the static table. Raises IndexError for a truncated block."""
    fields = {}
    offset = 0
    while offset < len(block):
        kind = block[offset]
        if kind & _INDEXED:
            _, offset = _read_number(block, offset, 7)
        elif kind & (_INCREMENTAL | _TABLE_SIZE) == _TABLE_SIZE:
            _, offset = _read_number(block, offset, 5)
        else:
            known, offset = _read_number(block, offset, 6 if kind & _INCREMENTAL else 4)
            name, offset = ("", offset) if known else _read_text(block, offset)
            value, offset = _read_text(block, offset)
            if name:
                fields[name] = value
    return fields


def _read_text(block: bytes, offset: int) -> tuple[str, int]:
    compressed = block[offset] & _COMPRESSED
    size, offset = _read_number(block, offset, 7)
    data = block[offset : offset + size]
    if compressed:
        data = decode_huffman(data)
    return data.decode("utf-8", "replace"), offset + size


def _read_number(block: bytes, offset: int, bits: int) -> tuple[int, int]:
    """Decode an HPACK integer whose prefix is ``bits`` long. Return the value and the offset after it."""
    full = (1 << bits) - 1
    value = block[offset] & full
    offset = offset + 1
    if value < full:
        return value, offset
    shift = 0
    while True:
        value += (block[offset] & 0x7F) << shift
        offset = offset + 1
        shift = shift + 7
        if not block[offset - 1] & 0x80:
            return value, offset
