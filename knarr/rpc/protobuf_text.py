"""Reads protobuf messages whose strings are not UTF-8. This module is pure (it does no I/O).

Go programs put any bytes in a string, such as Latin-1 text or a message that was cut within a character. Python's
library rejects such a proto3 message, and returns ``bytes`` instead of ``str`` from a proto2 message.
"""

from contextlib import suppress
from typing import Any

from knarr.concurrency.cpu_budget import check_budget
from knarr.formats.text import to_unicode
from knarr.rpc.lite_protobuf import FIXED_32, FIXED_64, NUMBER, SIZED, read_number, write_number

DEPTH_MAX = 100
"""The nesting depth at which Python's protobuf library rejects a message."""


def repair_text(message: type[Any], data: bytes) -> bytes:
    """Return an encoded ``message`` with U+FFFD in place of each invalid byte in its strings, as Go shows it in JSON.

    Corrupt data is returned unchanged, so that the parser reports it.
    """
    with suppress(LookupError):
        return _repair(message.DESCRIPTOR, data, DEPTH_MAX)
    return data


def _repair(descriptor: Any, data: bytes, depth: int) -> bytes:
    if data.isascii() or not depth:
        return data
    pieces = []
    copied = offset = 0
    while offset < len(data):
        check_budget()
        key, size_at = read_number(data, offset)
        if key & 7 not in (NUMBER, SIZED):
            offset = size_at + {FIXED_64: 8, FIXED_32: 4}[key & 7]
            continue
        size, offset = read_number(data, size_at)
        if key & 7 == NUMBER:
            continue
        value = repaired = data[offset : offset + size]
        offset += size
        field = descriptor.fields_by_number.get(key >> 3) if key < 1 << 32 and offset <= len(data) else None
        if field is not None and field.type == field.TYPE_STRING:
            repaired = to_unicode(value).encode()
        elif field is not None and field.type == field.TYPE_MESSAGE:
            repaired = _repair(field.message_type, value, depth - 1)
        if repaired != value:
            pieces += [data[copied:size_at], write_number(len(repaired)), repaired]
            copied = offset
    return b"".join([*pieces, data[copied:]])
