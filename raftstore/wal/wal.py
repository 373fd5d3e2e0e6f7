"""The write-ahead log, stored as a series of segment files named ``<sequence>-<first index>.wal``.

Each batch is appended with one synchronous write, and the whole log is read at startup. A new segment is preallocated
and synced under a temporary name before it is renamed, so no segment is ever half-created. All methods block, and only
one thread may use the log at a time.
"""

import errno
import secrets
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from time import monotonic
from typing import NamedTuple

from knarr.processes.metrics import Histogram
from knarr.raftstore.errors import DiskFull, StorageError
from knarr.raftstore.limits import WAL_SEGMENT_BYTES
from knarr.raftstore.raft.types import Entry, HardState, Index
from knarr.raftstore.wal.fs import FS, File
from knarr.raftstore.wal.record import (
    Kind,
    Record,
    Scan,
    SegmentHead,
    encode_batch,
    entry_payload,
    head_payload,
    parse_entry,
    parse_head,
    parse_start,
    parse_state,
    scan_segment,
    start_payload,
    state_payload,
)

_SUFFIX = ".wal"
_TEMPORARY = ".tmp"
_EMPTY_STATE = HardState()


class Identity(NamedTuple):
    """The cluster and the member that a log belongs to."""

    cluster_id: int
    member_id: int


class Recovered(NamedTuple):
    """The content of the log when it was opened."""

    hard_state: HardState
    entries: list[Entry]
    """The consecutive log entries, excluding any that were later overwritten."""


@dataclass(frozen=True)
class _Segment:
    path: Path
    sequence: int
    first_index: Index
    """The next log index when this segment was created. The segment may also overwrite entries below that index."""


class Wal:
    """An open write-ahead log."""

    def __init__(
        self,
        fs: FS,
        directory: Path,
        identity: Identity,
        segment_bytes: int = WAL_SEGMENT_BYTES,
        first_index: Index = 1,
        hard_state: HardState = _EMPTY_STATE,
    ) -> None:
        """Open the log in ``directory`` and read its content into ``recovered``.

        In an empty directory a new log is created. ``identity``, ``first_index`` and ``hard_state`` are for this case
        only; ``first_index`` is above 1 if the log begins after a snapshot.

        Raises StorageError if the log is corrupt or mixes files of several members, or if the disk fails.
        """
        self._fs = fs
        self._directory = directory
        self.identity = identity
        self._segment_bytes = segment_bytes
        self._first_index = first_index
        self._state = hard_state
        self.last_index: Index = first_index - 1
        self.sync_durations = Histogram()
        self._segments: list[_Segment] = []
        self._file: File | None = None
        self._offset = 0
        self._batch = 0
        self._seed = 0
        self.recovered = self._recover()

    # -- writing -------------------------------------------------------------------------------------------------

    def append(self, hard_state: HardState | None, entries: Sequence[Entry], log_start: Index | None = None) -> None:
        """Append one batch to the log and sync it to disk.

        If ``log_start`` is given, all earlier entries are discarded, and the log restarts after that index.

        After DiskFull, the same batch may be retried. After any other StorageError, the log must not be used again.
        """
        items = [(Kind.ENTRY, entry_payload(entry)) for entry in entries]
        if hard_state is not None:
            items.append((Kind.HARD_STATE, state_payload(hard_state)))
        if log_start is not None:
            items.insert(0, (Kind.LOG_START, start_payload(log_start)))
        try:
            self._write(items)
        except OSError as err:
            raise _failure(err, f"cannot write the log in {self._directory}") from err
        # Update these only after the write: a new segment's head must not contain state that is not on disk yet.
        if hard_state is not None:
            self._state = hard_state
        if log_start is not None:
            self.last_index = log_start
        if entries:
            self.last_index = entries[-1].index

    def has_room(self, size_bytes: int) -> bool:
        """Whether a batch of that size fits into the current segment."""
        return self._offset + size_bytes <= self._segment_bytes

    def trim(self, index: Index) -> None:
        """Remove segments that hold only entries up to ``index``, but never the current one.

        Raises the errors of ``append``.
        """
        try:
            while len(self._segments) > 1 and self._segments[1].first_index <= index + 1:
                self._fs.remove(self._segments[0].path)
                del self._segments[0]
        except OSError as err:
            raise _failure(err, f"cannot trim the log in {self._directory}") from err

    def close(self) -> None:
        """Close the current segment's file."""
        if self._file is not None:
            self._file.close()
            self._file = None

    def _write(self, items: list[tuple[Kind, bytes]]) -> None:
        data = encode_batch(self._batch + 1, items, self._seed)
        if self._offset + len(data) > self._segment_bytes and self._batch > 1:
            self._begin_segment(self._segments[-1].sequence + 1, self.last_index + 1)  # the old segment is durable
            data = encode_batch(self._batch + 1, items, self._seed)
        assert self._file is not None
        started = monotonic()
        self._file.write_durably(data, self._offset)
        self.sync_durations.observe(monotonic() - started)
        self._offset += len(data)
        self._batch += 1

    def _begin_segment(self, sequence: int, first_index: Index) -> None:
        segment = _Segment(self._directory / f"{sequence:016x}-{first_index:016x}{_SUFFIX}", sequence, first_index)
        seed = 1 + secrets.randbelow(0xFFFFFFFF)
        head = SegmentHead(*self.identity, sequence, self._state, seed, self._batch)
        data = encode_batch(1, [(Kind.SEGMENT, head_payload(head))])
        temporary = segment.path.with_suffix(_TEMPORARY)
        file = self._fs.open(temporary, create=True)
        try:
            file.resize(0, self._segment_bytes)
            file.write(data, 0)
            file.sync()
            self._fs.rename(temporary, segment.path)
        except OSError:
            file.close()
            raise
        self.close()
        self._segments.append(segment)
        self._file = file
        self._offset = len(data)
        self._batch = 1
        self._seed = seed

    # -- reading -------------------------------------------------------------------------------------------------

    def _recover(self) -> Recovered:
        try:
            self._segments = self._list_segments()
            entries = self._read_segments()
            if not self._segments:
                self._begin_segment(1, self._first_index)
        except OSError as err:
            if isinstance(err, StorageError):
                raise
            raise StorageError(f"cannot open the log in {self._directory}: {err.strerror or err}") from err
        return Recovered(self._state, entries)

    def _list_segments(self) -> list[_Segment]:
        segments = []
        for name in self._fs.list(self._directory):
            if name.endswith(_TEMPORARY):
                self._fs.remove(self._directory / name)
            elif name.endswith(_SUFFIX):
                sequence, first = name.removesuffix(_SUFFIX).split("-")
                segments.append(_Segment(self._directory / name, int(sequence, 16), int(first, 16)))
        return segments

    def _read_segments(self) -> list[Entry]:
        entries: list[Entry] = []
        for position, segment in enumerate(self._segments):
            file = self._fs.open(segment.path)
            scan = scan_segment(memoryview(file.read()))
            last = position == len(self._segments) - 1
            head = self._check_scan(segment, scan)
            if position and self._batch < head.batch_before:
                raise _corruption_error(self._segments[position - 1], self._offset)
            self._offset = scan.end
            self._batch = scan.batch
            self._seed = head.seed
            for record in scan.records[1:]:
                self._replay(record, entries, segment)
            if last:
                self._resume(file)
            else:
                file.close()
        return entries

    def _check_scan(self, segment: _Segment, scan: Scan) -> SegmentHead:
        """Return the segment's head. Raises StorageError if the segment is corrupt or belongs to another member."""
        if scan.is_corrupt or not scan.records or scan.records[0].kind != Kind.SEGMENT:
            raise _corruption_error(segment, scan.end)
        try:
            head = parse_head(scan.records[0].payload)
        except ValueError as err:
            raise StorageError(f"{segment.path}: {err}") from err
        owner = Identity(head.cluster_id, head.member_id)
        if segment is self._segments[0]:
            self.identity = owner
            self.last_index = segment.first_index - 1
        elif owner != self.identity:
            raise StorageError(f"{segment.path} belongs to another member than earlier files: restore its directory")
        self._state = head.hard_state
        return head

    def _replay(self, record: Record, entries: list[Entry], segment: _Segment) -> None:
        if record.kind == Kind.HARD_STATE:
            self._state = parse_state(record.payload)
        elif record.kind == Kind.LOG_START:
            entries.clear()
            self.last_index = parse_start(record.payload)
        elif record.kind == Kind.ENTRY:
            entry = parse_entry(record.payload)
            if entries:
                # Below 0: the replaced entries began in a segment that has since been trimmed.
                keep = max(entry.index - entries[0].index, 0)
                if keep > len(entries):
                    raise _corruption_error(segment, record.end)
                del entries[keep:]
            entries.append(entry)
            self.last_index = entry.index

    def _resume(self, file: File) -> None:
        """Truncate any torn write at the end of the last segment, sync the segment, and use it for further appends."""
        file.resize(self._offset, max(self._segment_bytes, self._offset))
        file.sync()
        self._file = file


def _failure(err: OSError, what: str) -> StorageError:
    kind = DiskFull if err.errno in (errno.ENOSPC, errno.EDQUOT, errno.EROFS) else StorageError
    return kind(f"{what}: {err.strerror or err}")


def _corruption_error(segment: _Segment, offset: int) -> StorageError:
    return StorageError(
        f"{segment.path} is damaged at byte {offset}, in a part the disk had confirmed: acknowledged writes may be "
        f"lost. Check the disk, then restore this member from a backup or remove it from its cluster and add it again; "
        f"do not delete the file"
    )
