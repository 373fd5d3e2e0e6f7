"""Encodes and decodes the records of the write-ahead log.

Layout, little-endian, each record padded with zeros to a multiple of 8 bytes::

    | crc u32 | size u32 | batch u32 | kind u8 | ends u8 | 0 0 | payload[size] |

``crc`` is the CRC-32 of everything after it. A batch is one synchronous write; ``batch`` is its number in the segment,
from 1, and ``ends`` is 1 in the last record of a batch.

Batch n + 1 is written only after the disk has confirmed batch n. This distinguishes corruption from an interrupted
write. If a record of a later batch follows a bad record, the disk had confirmed the bad one, so it is corrupt. If none
follows, the write of the bad record was interrupted. Its batch was never acknowledged and is dropped as a whole.

Data written by a client could imitate a record of a later batch. Therefore each segment has a random seed, which is the
initial value of the checksums of all its records but the first. This module is pure (it does no I/O).
"""

from collections.abc import Iterator, Sequence
from enum import IntEnum
from struct import Struct
from typing import NamedTuple
from zlib import crc32

from knarr.raftstore.raft.types import Entry, EntryKind, HardState, Index

_HEAD = Struct("<IIIBBxx")
_HEAD_BODY = Struct("<IIBBxx")
_ENTRY = Struct("<QQB")
_INDEX = Struct("<Q")
_STATE = Struct("<QQQ")
_SEGMENT = Struct("<IIQQQ")
_SEED = Struct("<4xI")
_BATCH = Struct("<I")
_ALIGN = 8
FORMAT_VERSION = 3
_UNSEEDED_VERSION = 2
"""The previous log format, whose segment headers have no checksum seed and no ``batch_before`` field."""


class Kind(IntEnum):
    """The type of a log record. These numbers are stored on disk, so never reuse one."""

    SEGMENT = 1
    HARD_STATE = 2
    ENTRY = 3
    LOG_START = 4
    """A record that discards all earlier entries, and restarts the log after a given index."""


class Record(NamedTuple):
    """One decoded record and the offset of its end."""

    kind: int
    batch: int
    ends_batch: bool
    payload: memoryview
    end: int


class SegmentHead(NamedTuple):
    """The header of a log segment, with its owner, its sequence number, and the Raft state when it was created."""

    cluster_id: int
    member_id: int
    sequence: int
    hard_state: HardState = HardState()
    seed: int = 0
    batch_before: int = 0
    """The number of the last write batch in the previous segment, or 0 if it is unknown."""


def encode_batch(batch: int, items: Sequence[tuple[Kind, bytes]], seed: int = 0) -> bytes:
    """Encode the records of one synchronous write."""
    parts: list[bytes] = []
    last = len(items) - 1
    for position, (kind, payload) in enumerate(items):
        body = _HEAD_BODY.pack(len(payload), batch, kind, position == last)
        crc = crc32(payload, crc32(body, seed))
        parts += (crc.to_bytes(4, "little"), body, payload, bytes(-len(payload) % _ALIGN))
    return b"".join(parts)


def decode_record(data: memoryview, offset: int, seed: int) -> Record | None:
    """Decode the record at ``offset``, or return None if the record is incomplete or invalid."""
    if offset + _HEAD.size > len(data):
        return None
    crc, size, batch, kind, ends = _HEAD.unpack_from(data, offset)
    start = offset + _HEAD.size
    if batch == 0 or start + size > len(data):
        return None
    if crc32(data[offset + 4 : start + size], seed) != crc:
        return None
    return Record(kind, batch, bool(ends), data[start : start + size], start + size + -size % _ALIGN)


class Scan(NamedTuple):
    """The result of scanning a log segment."""

    records: list[Record]
    """The records of all complete batches."""
    end: int
    """Offset of the end of the last complete batch."""
    batch: int
    """The number of the last complete write batch, or 0 if there is none."""
    is_corrupt: bool
    """Whether data is corrupt even though it had been successfully synced to disk."""


def scan_segment(data: memoryview) -> Scan:
    """Read a segment up to its first invalid record, and determine whether that is corruption or a torn write."""
    records: list[Record] = []
    offset = end = batch = complete = seed = 0
    while (record := decode_record(data, offset, seed)) is not None:
        if record.kind == Kind.SEGMENT:
            (seed,) = _SEED.unpack_from(record.payload)
        records.append(record)
        offset = record.end
        if record.ends_batch:
            end = offset
            batch = record.batch
            complete = len(records)
    later = max((record.batch for record in _salvage(data, offset, seed)), default=0)
    # The invalid record belongs to batch + 1. A record of a later batch proves that the disk had confirmed it.
    return Scan(records[:complete], end, batch, later > batch + 1)


def _salvage(data: memoryview, offset: int, seed: int) -> Iterator[Record]:
    """Yield any valid records that can be found after the invalid data at ``offset``."""
    while (offset := _next_nonzero(data, offset + _ALIGN)) < len(data):
        record = decode_record(data, offset, seed)
        if record is not None:
            yield record


def _next_nonzero(data: memoryview, offset: int) -> int:
    """The first aligned offset, from ``offset`` on, whose 8 bytes are not all zero."""
    while offset < len(data):
        block = bytes(data[offset : offset + 65536])
        zeros = len(block) - len(block.lstrip(b"\0"))
        if zeros < len(block):
            return offset + zeros - zeros % _ALIGN
        offset += len(block)
    return offset


# -- payloads ----------------------------------------------------------------------------------------------------


def entry_payload(entry: Entry) -> bytes:
    """Encode a Raft entry as the payload of a log record."""
    return _ENTRY.pack(entry.index, entry.term, entry.kind) + entry.data


def parse_entry(payload: memoryview) -> Entry:
    """Decode a Raft entry from the payload of a log record."""
    index, term, kind = _ENTRY.unpack_from(payload)
    return Entry(index, term, bytes(payload[_ENTRY.size :]), EntryKind(kind))


def start_payload(index: Index) -> bytes:
    """Encode the index after which the log restarts."""
    return _INDEX.pack(index)


def parse_start(payload: memoryview) -> Index:
    """Decode the index after which the log restarts."""
    index: Index = _INDEX.unpack_from(payload)[0]
    return index


def state_payload(state: HardState) -> bytes:
    """Encode Raft's term, vote and commit index."""
    return _STATE.pack(*state)


def parse_state(payload: memoryview) -> HardState:
    """Decode Raft's term, vote and commit index."""
    return HardState(*_STATE.unpack_from(payload))


def head_payload(head: SegmentHead) -> bytes:
    """Encode a segment header in the current format version."""
    identity = _SEGMENT.pack(FORMAT_VERSION, head.seed, head.cluster_id, head.member_id, head.sequence)
    return identity + state_payload(head.hard_state) + _BATCH.pack(head.batch_before)


def parse_head(payload: memoryview) -> SegmentHead:
    """Decode a segment header. Raises ValueError for an unsupported format version."""
    version, seed, cluster_id, member_id, sequence = _SEGMENT.unpack_from(payload)
    if version not in (_UNSEEDED_VERSION, FORMAT_VERSION):
        raise ValueError(
            f"log format {version}, this program reads {_UNSEEDED_VERSION} and {FORMAT_VERSION}: save a snapshot with "
            f"the program that wrote it, then restore that"
        )
    rest = payload[_SEGMENT.size :]
    (batch_before,) = _BATCH.unpack_from(rest, _STATE.size) if version == FORMAT_VERSION else (0,)
    return SegmentHead(cluster_id, member_id, sequence, parse_state(rest), seed, batch_before)
