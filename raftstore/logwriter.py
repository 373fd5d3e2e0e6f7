"""Writes the Raft log on a dedicated thread, or directly on the event loop if the disk is fast.

A round trip to the thread costs about 100 µs, or several milliseconds on a busy host, and both threads compete for the
GIL. So if recent writes were fast, small writes are done on the event loop. A single-member cluster does larger writes
there too, because its loop has no peer messages to handle. All other writes go to the thread, while the next batch
accumulates.
"""

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import Executor
from time import monotonic

from knarr.raftstore.errors import DiskFull
from knarr.raftstore.raft.types import Entry, HardState, Index
from knarr.raftstore.wal.wal import Wal

FAST_DISK_S = 0.003
"""The average write latency below which the log may be written directly on the event loop."""
OUTLIER_CAP_S = 0.005
"""The cap on a write's duration in the latency average, so that an occasional slow write has little effect."""
STALL_S = 0.05
"""The duration above which a log write counts as a stall.

A stall counts in full toward the average latency, so later writes move from the event loop to the log thread.
"""
SMALL_ENTRIES = 4
SMALL_BYTES = 16 << 10
SINGLE_MEMBER_BYTES = 256 << 10
"""The largest write that a single-member cluster does on the event loop."""
_WEIGHT = 1 / 16


class LogWriter:
    """Writes a member's write-ahead log. No other code may use that log while the event loop is running."""

    def __init__(self, wal: Wal, thread: Executor, is_synced: bool = True) -> None:
        """Create the writer. ``thread`` must be a dedicated single-thread executor."""
        self._wal = wal
        self._thread = thread
        self._submitted: set[asyncio.Future[None]] = set()
        self._expected_s = 1.0 if is_synced else 0.0  # assume a slow disk at first
        self.is_only_member = False
        """Whether the cluster has only one member."""

    def append(
        self, hard_state: HardState | None, entries: Sequence[Entry], log_start: Index | None = None
    ) -> asyncio.Future[None] | None:
        """Append to the log. Return None if the write has finished, or a future if it runs on the log thread."""
        if self._can_write_inline(entries, log_start):
            try:
                self._append(hard_state, entries, log_start)
                return None
            except DiskFull:
                pass  # retry on the thread, whose future reports the error
        return self._submit(self._append, hard_state, entries, log_start)

    async def trim(self, index: Index) -> None:
        """Delete the log segments that are obsolete once the database contains entry ``index``."""
        await self._submit(self._wal.trim, index)

    def _can_write_inline(self, entries: Sequence[Entry], log_start: Index | None) -> bool:
        bytes_max = SINGLE_MEMBER_BYTES if self.is_only_member else SMALL_BYTES
        return (
            all(future.done() for future in self._submitted)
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

    def _submit(self, work: Callable[..., None], *args: object) -> asyncio.Future[None]:
        future = asyncio.get_running_loop().run_in_executor(self._thread, work, *args)
        self._submitted.add(future)
        future.add_done_callback(self._submitted.discard)
        return future
