"""Reads and writes /etc/ld.so.cache, in which glibc's dynamic linker looks up libraries by name.

This module is pure (it does no I/O). Source: glibc, sysdeps/generic/dl-cache.h.
"""

import os
import re
import struct
from collections.abc import Iterable
from typing import NamedTuple

_MAGIC = b"glibc-ld.so.cache1.1"
_HEADER = struct.Struct("<20sII20x")
_ENTRY = struct.Struct("<iIIIQ")
FLAGS = {"x86_64": 0x0303, "aarch64": 0x0A03}
"""The flags of a 64-bit library on each architecture."""
FLAGS_32_BIT = 0x0003


class Entry(NamedTuple):
    """A library in the cache."""

    name: str
    path: str
    flags: int


def parse(data: bytes) -> list[Entry]:
    """Return the entries of a cache, except for variants for particular CPUs. A damaged cache has no entries."""
    try:
        data = data[data.index(_MAGIC) :]  # before glibc 2.32, a table in an older format comes first
        end = _HEADER.size + _HEADER.unpack_from(data)[1] * _ENTRY.size
        rows = _ENTRY.iter_unpack(data[_HEADER.size : end])
        return [Entry(_text(data, name), _text(data, path), flags) for flags, name, path, _, cpu in rows if not cpu]
    except ValueError, struct.error:
        return []


def _text(data: bytes, start: int) -> str:
    return os.fsdecode(data[start : data.index(0, start, start + 4096)])


def encode(entries: Iterable[Entry]) -> bytes:
    """Return the contents of a cache. Among entries with the same name, the linker prefers the first."""
    ordered = sorted(entries, key=_sort_key, reverse=True)
    start = _HEADER.size + len(ordered) * _ENTRY.size
    table = bytearray()
    strings = bytearray()
    for entry in ordered:
        name = os.fsencode(entry.name) + b"\0"
        table += _ENTRY.pack(entry.flags, start + len(strings), start + len(strings) + len(name), 0, 0)
        strings += name + os.fsencode(entry.path) + b"\0"
    return _HEADER.pack(_MAGIC, len(ordered), len(strings)) + table + strings


def _sort_key(entry: Entry) -> list[tuple[bool, int]]:
    """Order names as the linker's binary search expects: numbers by their value, and after any other character."""
    parts = re.findall(r"([0-9]+)|(.)", entry.name)
    return [(True, int(digits)) if digits else (False, ord(other)) for digits, other in parts]
