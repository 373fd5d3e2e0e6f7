"""The file list that a BuildKit client sends before it sends any content.

A context may have a million files, so the list stays one byte string, in which each encoded packet follows its length.
This module is pure (it does no I/O).
"""

import struct
from collections.abc import Iterable, Iterator
from itertools import compress

from knarr.protos.buildkit import buildkit_pb2 as bk

_LENGTH = struct.Struct("<I")


def encode_entry(packet: bytes) -> bytes:
    """Prefix an encoded STAT packet with its length, so that it can be appended to a file list."""
    return _LENGTH.pack(len(packet)) + packet


def files_of(listing: bytes) -> Iterator[bk.File]:
    """Yield the entries of a listing."""
    return map(_parse, _packets(listing))


def selected_files(listing: bytes, is_selected: Iterable[int]) -> Iterator[tuple[int, bk.File]]:
    """Yield the index and the entry for each true value in ``is_selected``, which has one value per entry."""
    return ((index, _parse(packet)) for index, packet in compress(enumerate(_packets(listing)), is_selected))


def difference(first: bytes, second: bytes) -> Iterator[bk.File]:
    """Yield the entries of the listing ``first`` that ``second`` lacks, or has with other attributes.

    Clients sort their lists, so the two are read side by side. An entry that is out of order may count as missing.
    """
    candidates = _packets(second)
    candidate = next(candidates, None)
    for packet in _packets(first):
        while candidate and candidate != packet and _sort_key(candidate) <= _sort_key(packet):
            candidate = next(candidates, None)
        if candidate == packet:
            candidate = next(candidates, None)
        else:
            yield _parse(packet)


def _packets(listing: bytes) -> Iterator[bytes]:
    end = 0
    while end < len(listing):
        start = end + _LENGTH.size
        end = start + _LENGTH.unpack_from(listing, end)[0]
        yield listing[start:end]


def _parse(packet: bytes) -> bk.File:
    return bk.Packet.FromString(packet).file


def _sort_key(packet: bytes) -> list[bytes]:
    return _parse(packet).path.split(b"/")
