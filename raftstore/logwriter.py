"""Writes to the log, either on a thread of their own or directly on the event loop if the disk is fast.

Passing a write to the thread and getting its result back costs some 100 µs of wake-ups, or several milliseconds on a
busy host. Meanwhile both threads compete for the interpreter lock. Therefore, if the disk was fast recently, writes are
done on the event loop: all but very large ones in a single-member cluster, and otherwise only small ones, because the
loop also handles messages of other members. The thread does all other writes, while the next batch accumulates.
"""

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import Executor
from time import monotonic

from knarr.raftstore.errors import DiskFull
from knarr.raftstore.raft.types import Entry, HardState, Index
from knarr.raftstore.wal.wal import Wal

FAST_DISK_S = 0.003
"""A disk whose average synchronous write takes less than this is written on the event loop."""
OUTLIER_CAP_S = 0.005
"""Any disk is occasionally slow: a longer write enters the average with this value, unless it is a stall."""
STALL_S = 0.05
"""A write that takes longer than this is a stall and counts fully. The next dozens of writes then go to the thread."""
SMALL_ENTRIES = 4
SMALL_BYTES = 16 << 10
SINGLE_MEMBER_BYTES = 256 << 10
"""The largest write that a single-member cluster does on the event loop."""
_WEIGHT = 1 / 16


class LogWriter:
    """Writes one log. Nothing else may use the log while the event loop runs."""

    def __init__(self, wal: Wal, thread: Executor, is_synced: bool = True) -> None:
        """``thread`` is an executor with one thread, used for nothing else."""
        self._wal = wal
        self._thread = thread
        self._in_flight = 0
        self._expected_s = 1.0 if is_synced else 0.0  # assume a slow disk at first
        self.is_only_member = False
        """Whether this is the only member."""

    def append(
        self, hard_state: HardState | None, entries: Sequence[Entry], log_start: Index | None = None
    ) -> "asyncio.Future[None] | None":
        """See ``Wal.append``. Returns None if the write is done, or a future if the thread does it."""
        if self._can_write_inline(entries, log_start):
            try:
                self._append(hard_state, entries, log_start)
                return None
            except DiskFull:
                pass  # retry on the thread, whose future reports the error
        return self._submit(self._append, hard_state, entries, log_start)

    async def trim(self, index: Index) -> None:
        """See ``Wal.trim``."""
        await self._submit(self._wal.trim, index)

    def _can_write_inline(self, entries: Sequence[Entry], log_start: Index | None) -> bool:
        bytes_max = SINGLE_MEMBER_BYTES if self.is_only_member else SMALL_BYTES
        return (
            not self._in_flight
            and self._expected_s < FAST_DISK_S
            and log_start is None
            and (self.is_only_member or len(entries) <= SMALL_ENTRIES)
            and sum([len(entry.data) for entry in entries]) <= bytes_max
            and self._wal.has_room(2 * bytes_max)
        )

    def _append(self, hard_state: HardState | None, entries: Sequence[Entry], log_start: Index | None) -> None:
        started = monotonic()
        self._wal.append(hard_state, entries, log_start)
        elapsed_s = monotonic() - started
        counted_s = elapsed_s if elapsed_s > STALL_S else min(elapsed_s, OUTLIER_CAP_S)
        self._expected_s += _WEIGHT * (counted_s - self._expected_s)

    def _submit(self, work: Callable[..., None], *args: object) -> "asyncio.Future[None]":
        self._in_flight += 1
        future = asyncio.get_running_loop().run_in_executor(self._thread, work, *args)
        future.add_done_callback(self._note_done)
        return future

    def _note_done(self, _: object) -> None:
        self._in_flight -= 1
