"""Stores key-value revisions and metadata in an LMDB database.

A *record* is one revision of a key. A *fact* is a named metadata value, such as a lease or the applied index. New
records and facts stay in memory until a *checkpoint* writes them all in one fully synced LMDB transaction. The
write-ahead log keeps every entry until a checkpoint contains it, so replaying the log restores the exact state. Unlike
with LMDB's unsynced modes, a power failure cannot corrupt the database.
"""

import errno
import os
from bisect import bisect_left
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from time import monotonic
from typing import Any

import lmdb

from knarr.processes.metrics import Histogram
from knarr.raftstore.errors import DiskFull, InvariantBroken, StorageError, check
from knarr.raftstore.mvcc.revision import Rev, from_key, to_key
from knarr.storage.files import sync_directory

_NO_FACT = b""
_PIECE_RECORDS = 64
_READ_ONLY = os.strerror(errno.EROFS)  # the errors of the package lmdb have no errno, only its text
_MIN_FREE_BYTES = 16 << 20  # a disk with less free space counts as full


@dataclass(frozen=True)
class Checkpoint:
    """The changes that one atomic database transaction writes. Nothing modifies them after ``take_checkpoint``."""

    records: dict[Rev, bytes]
    dead: list[Rev]
    facts: dict[bytes, bytes]
    """The changed metadata values by name. An empty value deletes the entry."""


class Backend:
    """Stores key-value records by revision, and metadata by name.

    Only ``write`` and ``copy_to`` may be called from another thread.
    """

    def __init__(self, path: Path, map_bytes: int, sync: bool = True) -> None:
        """Open or create the database file in the directory ``path``. Raises StorageError."""
        self._path = path
        self._map_bytes = map_bytes
        self._sync = sync
        self.commit_durations = Histogram()
        self._open()

    def _open(self) -> None:
        try:
            self._env = lmdb.open(
                str(self._path), map_size=self._map_bytes, max_dbs=2, meminit=False, max_spare_txns=2, sync=self._sync
            )
            self._db_records = self._env.open_db(b"key")
            self._db_facts = self._env.open_db(b"facts")
        except lmdb.Error as err:
            raise StorageError(f"cannot open the database in {self._path}: {err}") from err
        self._read = self._env.begin()
        self._new: dict[Rev, bytes] = {}
        self._writing: dict[Rev, bytes] = {}
        self._dead: list[Rev] = []
        self._facts: dict[bytes, bytes] = {}
        self.pending_bytes = 0

    def replace(self, file: Path) -> None:
        """Replace the database with ``file``, which must already be synced to disk, and discard unsaved changes.

        This blocks, and must not run during a checkpoint or a copy. A crash leaves either the old database or the new
        one.
        """
        self.close()
        try:
            file.replace(self._path / "data.mdb")
            sync_directory(self._path)
        except OSError as err:
            raise StorageError(f"cannot install {file} in {self._path}: {err.strerror}") from err
        self._open()

    def close(self) -> None:
        """Close the database. Unsaved changes are not lost, because they are still in the write-ahead log."""
        self._read.abort()
        self._env.close()

    # -- records -------------------------------------------------------------------------------------------------

    def record(self, rev: Rev) -> bytes:
        """Return the serialized key-value pair of a revision, which must exist in the key index."""
        record = self._new.get(rev) or self._writing.get(rev)
        if record is None:
            record = self._read.get(to_key(rev), db=self._db_records)
        if record is None:
            raise InvariantBroken(f"an indexed revision has a record ({to_key(rev).hex()})")
        return record

    def append(self, rev: Rev, record: bytes) -> None:
        """Add the record of a new revision, which must be higher than all others."""
        self._new[rev] = record
        self.pending_bytes += len(record) + 24

    def discard(self, revs: list[Rev]) -> None:
        """Remove records that a compaction made unreachable."""
        for rev in revs:
            if self._new.pop(rev, None) is None:
                self._dead.append(rev)
        self.pending_bytes += 24 * len(revs)

    def history(self, start: Rev) -> Iterator[tuple[Rev, bytes]]:
        """Yield the records from revision ``start`` on, in order. Do not add records while iterating.

        The result may include compacted records that have not been deleted from disk yet.
        """
        cursor = self._read.cursor(db=self._db_records)
        if cursor.set_range(to_key(start)):
            for key, record in cursor:
                yield from_key(key), record
        for layer in (self._writing, self._new):
            revs = list(layer)
            for rev in revs[bisect_left(revs, start) :]:
                yield rev, layer[rev]

    # -- facts ---------------------------------------------------------------------------------------------------

    def set_fact(self, name: bytes, value: bytes) -> None:
        """Set a metadata value, which the next checkpoint writes to disk. An empty ``value`` deletes it."""
        self._facts[name] = value
        self.pending_bytes += len(name) + len(value)

    def stored_facts(self, prefix: bytes = b"") -> dict[bytes, bytes]:
        """Return the metadata values whose names start with ``prefix``, as of the last finished checkpoint."""
        cursor = self._read.cursor(db=self._db_facts)
        facts: dict[bytes, bytes] = {}
        if cursor.set_range(prefix):
            for name, value in cursor:
                if not name.startswith(prefix):
                    break
                facts[name] = value
        return facts

    # -- checkpoints ---------------------------------------------------------------------------------------------

    def take_checkpoint(self) -> Checkpoint:
        """Begin a checkpoint by collecting all unsaved changes.

        Pass the result to ``write``, and call ``finish_checkpoint`` before beginning another one.
        """
        check(not self._writing, "one checkpoint at a time")
        checkpoint = Checkpoint(self._new, self._dead, self._facts)
        self._writing, self._new, self._dead, self._facts = self._new, {}, [], {}
        self.pending_bytes = 0
        return checkpoint

    def write(self, checkpoint: Checkpoint) -> None:
        """Write a checkpoint and sync it to disk. This blocks, so call it on the storage thread.

        Raises StorageError. After DiskFull, the same checkpoint may be written again.
        """
        started = monotonic()
        try:
            with self._env.begin(write=True) as txn:
                cursor = txn.cursor(db=self._db_records)
                records = iter(checkpoint.records.items())
                # Small batches, since each ``putmulti`` holds the interpreter lock and so blocks the event loop.
                while piece := [(to_key(rev), record) for rev, record in islice(records, _PIECE_RECORDS)]:
                    cursor.putmulti(piece, append=True)
                for rev in checkpoint.dead:
                    txn.delete(to_key(rev), db=self._db_records)
                for name, value in checkpoint.facts.items():
                    if value == _NO_FACT:
                        txn.delete(name, db=self._db_facts)
                    else:
                        txn.put(name, value, db=self._db_facts)
        except lmdb.Error as err:
            if isinstance(err, lmdb.DiskError | lmdb.MapFullError) or _READ_ONLY in str(err) or self._is_disk_full():
                raise DiskFull(f"cannot write the database {self._env.path()}: {err}") from err
            raise StorageError(f"cannot write the database {self._env.path()}: {err}") from err
        self.commit_durations.observe(monotonic() - started)

    def _is_disk_full(self) -> bool:
        """Whether the disk is full. LMDB reports a write cut short by a full disk only as an input/output error."""
        disk = os.statvfs(self._env.path())
        return disk.f_bavail * disk.f_frsize < _MIN_FREE_BYTES

    def finish_checkpoint(self) -> None:
        """Drop a written checkpoint's records from memory, so that later reads get them from the database."""
        self._read.abort()
        self._read = self._env.begin()
        self._writing = {}

    def copy_to(self, fd: int) -> None:
        """Write a consistent, compacted copy of the database to a file. This blocks, and may run on any thread."""
        self._env.copyfd(fd, compact=True)

    # -- size ----------------------------------------------------------------------------------------------------

    def size_bytes(self) -> tuple[int, int]:
        """Size of the database file, and how much of it holds data. Later writes reuse free pages."""
        page = self._env.stat()["psize"]
        last_page = self._env.info()["last_pgno"] + 1
        used = sum(self._pages(db) for db in (self._db_records, self._db_facts)) + 4
        return last_page * page, min(used, last_page) * page + self.pending_bytes

    def _pages(self, db: Any) -> int:
        stat = self._read.stat(db)
        return stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]
