"""The Raft log in memory: a contiguous run of entries and three cursors.

::

    compacted | first ........ applied ........ committed ........ last
                      stable (on this disk) lies anywhere from applied to last
"""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import accumulate
from operator import attrgetter

from knarr.raftstore.errors import check
from knarr.raftstore.raft.types import Entry, EntryKind, Index, Term

ENTRY_OVERHEAD_BYTES = 24
"""The fixed overhead that is added to each entry's data length when log sizes are computed."""

_term = attrgetter("term")


def _size(entry: Entry) -> int:
    return len(entry.data) + ENTRY_OVERHEAD_BYTES


class RaftLog:
    """The in-memory Raft log, which tracks how far its entries are on disk (stable), committed and applied."""

    def __init__(self, compacted: tuple[Index, Term], entries: Iterable[Entry], commit: Index = 0) -> None:
        """Load a log that was read from disk.

        Raises InvariantBroken if it ends before ``commit``: the disk lost entries.

        Args:
            compacted: index and term of the entry before the first one. All entries up to it are applied.
            entries: the entries on disk after ``compacted``, without gaps.
            commit: the commit index last saved.
        """
        self._before = compacted
        self._entries = list(entries)
        # Invariant: _ends[i] is the total size of the first i entries since the log was created or reset, so that the
        # size of any range is one subtraction. _ends is one longer than _entries.
        self._ends = list(accumulate(map(_size, self._entries), initial=0))
        # Invariant: applied <= min(committed, stable) and committed <= last_index.
        self.was_reset = False
        """Whether the entries on disk are obsolete, so that the next save must restart the log after ``applied``."""
        self.applied: Index = compacted[0]
        self.stable: Index = self.last_index
        self.committed: Index = max(commit, compacted[0])
        check(self.committed <= self.last_index, "the log holds all that was committed", commit=commit)

    @classmethod
    def recover(cls, applied: tuple[Index, Term], entries: Sequence[Entry], commit: Index) -> RaftLog:
        """Rebuild the log after a restart from the ``entries`` on disk.

        ``applied`` is the index and term of the state machine's last entry. Entries up to that one are dropped. If a
        snapshot was installed just before a crash, the entries on disk may not continue from it, and then all are
        dropped.
        """
        index, term = applied
        first = entries[0].index if entries else index + 1
        offset = index - first
        follows = first == index + 1 or (0 <= offset < len(entries) and entries[offset].term == term)
        log = cls(applied, entries[offset + 1 :] if follows else (), commit if follows else index)
        log.was_reset = not follows
        return log

    # -- reading -------------------------------------------------------------------------------------------------

    @property
    def first_index(self) -> Index:
        """The index of the oldest uncompacted entry, or ``last_index + 1`` if the log is empty."""
        return self._before[0] + 1

    @property
    def last_index(self) -> Index:
        """Index of the newest entry."""
        return self._before[0] + len(self._entries)

    @property
    def last_term(self) -> Term:
        """Term of the newest entry."""
        return self._entries[-1].term if self._entries else self._before[1]

    @property
    def uncommitted_bytes(self) -> int:
        """Total size of the entries not known to be committed."""
        return self._ends[-1] - self._ends[self.committed - self._before[0]]

    def term(self, index: Index) -> Term | None:
        """Term of the entry at ``index``, or None if the entry is compacted or beyond the end of the log."""
        offset = index - self._before[0]
        if offset == 0:
            return self._before[1]
        return self._entries[offset - 1].term if 0 < offset <= len(self._entries) else None

    def slice(self, lo: Index, hi: Index, bytes_max: int = 0) -> list[Entry]:
        """Return the entries in ``[lo, hi)``, all of which must exist.

        The result is truncated to ``bytes_max`` bytes, but the first entry is always included.
        """
        first = self._before[0] + 1
        check(first <= lo <= hi <= self.last_index + 1, "slice lies within the log", lo=lo, hi=hi, first=first)
        start, stop = lo - first, hi - first
        if bytes_max and start < stop and self._ends[stop] - self._ends[start] > bytes_max:
            stop = max(bisect_right(self._ends, self._ends[start] + bytes_max, start, stop) - 1, start + 1)
        return self._entries[start:stop]

    def size_bytes(self, lo: Index, hi: Index) -> int:
        """Total size of the entries ``[lo, hi)``."""
        first = self._before[0] + 1
        return self._ends[hi - first] - self._ends[lo - first]

    def unstable(self) -> list[Entry]:
        """Entries not yet on this member's disk."""
        return self.slice(self.stable + 1, self.last_index + 1)

    def applicable(self, bytes_max: int = 0) -> list[Entry]:
        """Entries that are committed and on this member's disk but not applied."""
        return self.slice(self.applied + 1, max(self.applied, min(self.committed, self.stable)) + 1, bytes_max)

    def has_unapplied_conf_change(self) -> bool:
        """Whether a committed membership change is not applied yet."""
        pending = self.slice(self.applied + 1, self.committed + 1)
        return any(entry.kind is EntryKind.CONF_CHANGE for entry in pending)

    def is_up_to_date(self, last_index: Index, last_term: Term) -> bool:
        """Return whether a log with the given last entry is at least as up to date as the local log (Raft §5.4.1)."""
        return (last_term, last_index) >= (self.last_term, self.last_index)

    def agreement_hint(self, index: Index, term: Term) -> tuple[Index, Term]:
        """Return the index and term of the last entry that could match another log's entry ``(index, term)``.

        That is the last entry at or before ``index`` whose term is at most ``term``. It lets one message skip whole
        terms of conflicting entries (Raft §5.3). Terms never decrease along a log, so a binary search finds it. The
        result is ``(0, 0)`` if all such entries are compacted.
        """
        count = min(index, self.last_index) - self._before[0]
        if count < 0:
            return 0, 0
        offset = bisect_right(self._entries, term, 0, count, key=_term)
        if offset:
            return self._before[0] + offset, self._entries[offset - 1].term
        return self._before if self._before[1] <= term else (0, 0)

    # -- growing -------------------------------------------------------------------------------------------------

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries that directly follow the last one."""
        self._entries += entries
        ends = self._ends
        end = self._ends[-1]
        for entry in entries:
            end += len(entry.data) + ENTRY_OVERHEAD_BYTES
            ends.append(end)

    def maybe_append(self, prev_index: Index, prev_term: Term, entries: Sequence[Entry]) -> bool:
        """Append the leader's entries if this log matches the leader's at ``prev_index`` (Raft §5.3).

        Existing entries are removed only if they conflict with the new ones: a delayed message must not shorten the
        log.
        """
        if self.term(prev_index) != prev_term:
            return False
        if prev_index < self.last_index:
            entries = self._without_known(entries)
        if entries:
            self._truncate_to(entries[0].index - 1)
            check(entries[0].index == self.last_index + 1, "entries follow on the log", index=entries[0].index)
            self.append(entries)
        return True

    def _without_known(self, entries: Sequence[Entry]) -> Sequence[Entry]:
        for offset, entry in enumerate(entries):
            if self.term(entry.index) != entry.term:
                return entries[offset:]
        return ()

    def _truncate_to(self, index: Index) -> None:
        """Remove the entries after ``index``."""
        if index >= self.last_index:
            return
        check(index >= self.committed, "committed entries are never replaced", index=index, committed=self.committed)
        count = index - self._before[0]
        del self._entries[count:]
        del self._ends[count + 1 :]
        self.stable = min(self.stable, index)

    def reset(self, compacted: tuple[Index, Term]) -> None:
        """Start an empty log after a snapshot that ends at ``compacted``.

        The caller makes the snapshot durable first.
        """
        check(compacted[0] > self.committed, "a snapshot is newer", index=compacted[0], committed=self.committed)
        self._before = compacted
        self._entries = []
        self._ends = [0]
        self.was_reset = True
        self.applied = self.stable = self.committed = compacted[0]

    # -- cursors -------------------------------------------------------------------------------------------------

    def stable_to(self, index: Index, term: Term) -> None:
        """Mark the entries up to ``index`` as written to disk, unless that entry has since been replaced."""
        if self.term(index) == term:
            self.stable = max(self.stable, index)

    def commit_to(self, index: Index) -> None:
        """Advance the commit index to ``index``. It never decreases."""
        check(index <= self.last_index, "only entries that are here can be committed", index=index)
        self.committed = max(self.committed, index)

    def applied_to(self, index: Index) -> None:
        """Record that the state machine has applied all entries up to ``index``."""
        check(self.applied <= index <= min(self.committed, self.stable), "applied trails committed", index=index)
        self.applied = index

    def compact(self, index: Index) -> None:
        """Drop the entries up to ``index``, which must be applied. Does nothing if they are dropped already."""
        if index < self.first_index:
            return
        check(index <= self.applied, "only applied entries are compacted", index=index, applied=self.applied)
        term = self.term(index)
        check(term is not None, "a compacted entry was here", index=index)
        count = index - self._before[0]
        del self._entries[:count]
        del self._ends[:count]
        self._before = (index, term or 0)
