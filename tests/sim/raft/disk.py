"""A member's disk: the store's real WAL on in-memory files, and the state machine's last checkpoint.

A batch is confirmed when it is synced. A crash preserves every confirmed batch. Of a batch in flight, it preserves
nothing, a torn part, or everything; or only the new segment that the batch was going to start.
"""

import random
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from support.memory_fs import MemoryFile, MemoryFS

from knarr.raftstore.errors import StorageError, check
from knarr.raftstore.raft.types import Entry, HardState, Index
from knarr.raftstore.wal.wal import Identity, Recovered, Wal

_DIRECTORY = Path("/wal")
_OWNER = Identity(1, 1)
_SEGMENT_BYTES = 256
_SECTOR_BYTES = 16

Batch = tuple[HardState | None, Sequence[Entry], Index | None]


class Disk:
    """The data that survives a crash."""

    def __init__(self) -> None:
        self.checkpoint: Any = None
        """The state machine's state; replaced atomically."""
        self._under_way: Batch | None = None
        self._begin_log(1, HardState())

    def _begin_log(self, first_index: Index, hard_state: HardState) -> None:
        self._files = MemoryFS()
        self._wal = Wal(self._files, _DIRECTORY, _OWNER, _SEGMENT_BYTES, first_index, hard_state)

    def begin(self, hard_state: HardState | None, entries: Sequence[Entry], log_start: Index | None = None) -> None:
        """Start writing a batch, unless it is empty."""
        has_content = entries or hard_state is not None or log_start is not None
        self._under_way = (hard_state, entries, log_start) if has_content else None

    def confirm(self) -> None:
        """Sync the batch in flight."""
        if self._under_way is not None:
            self._wal.append(*self._under_way)
        self._under_way = None

    def trim(self, index: Index) -> None:
        """Discard the log up to ``index``, which the checkpoint covers."""
        self._wal.trim(index)

    def crash(self, dice: random.Random) -> str:
        """Simulate a power failure, and return what happened to the batch in flight."""
        if self._under_way is None:
            return "idle"
        before = len(self._segments())
        self._files.works = dice.choice([0, 0, 1, 2, 3])  # the last three matter to a batch that begins a segment
        try:
            self.confirm()
            outcome = "kept"
        except StorageError:
            outcome = "lost"
        self._under_way = None
        last = self._segments()[-1]
        written = bytes(last.data)
        durable = last.durable
        self._files.lose_power(dice, _SECTOR_BYTES)
        if last.durable != durable:
            outcome = "kept" if last.durable == written else "torn"
        return outcome if len(self._segments()) == before else outcome + " behind a new segment"

    def _segments(self) -> list[MemoryFile]:
        return [file for path, file in sorted(self._files.files.items()) if path.suffix == ".wal"]

    def lose_last(self, count: int) -> None:
        """Drop the last entries, like a disk that reported a sync without performing it."""
        state, entries = self.recover()
        remaining = entries[:-count]
        self._begin_log(remaining[0].index, state._replace(commit=min(state.commit, remaining[-1].index)))
        self._wal.append(None, remaining)

    def recover(self) -> Recovered:
        """Read the log back, and truncate a torn tail."""
        self._wal = Wal(self._files, _DIRECTORY, _OWNER, _SEGMENT_BYTES)
        recovered = self._wal.recovered
        stored = self.checkpoint.index if self.checkpoint else 0
        first = recovered.entries[0].index if recovered.entries else 0
        check(first <= stored + 1, "the log follows on the checkpoint", first=first, stored=stored)
        return recovered
