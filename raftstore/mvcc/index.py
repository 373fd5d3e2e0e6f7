"""An in-memory index of each key's revisions, which is rebuilt from the database at startup.

Each key has an ascending list of revisions, in which a *tombstone* marks a deletion. A read at revision ``r`` sees the
key's newest revision at or below ``r``. If that is a tombstone, the key does not exist at ``r``.
"""

from bisect import bisect_left
from collections.abc import Iterable
from itertools import islice

from knarr.raftstore.mvcc.revision import Rev, is_tombstone, main_of, pack
from knarr.raftstore.mvcc.sorted_keys import SortedKeys

Revs = tuple[Rev, ...] | list[Rev]
_SHORT = 4


class KeyIndex:
    """Finds the record that holds a key's value at a given store revision."""

    def __init__(self) -> None:
        # A short history is a tuple. The garbage collector stops tracking tuples of numbers, whereas a full collection
        # that visits a million lists would block the process for a quarter of a second.
        self._revs: dict[bytes, Revs] = {}
        self._sorted = SortedKeys()
        # Keys that a compaction can shorten: those with more than one revision, and deleted ones.
        self._compactable_keys: set[bytes] = set()

    def __len__(self) -> int:
        """Return the total number of indexed revisions across all keys."""
        return sum(map(len, self._revs.values()))

    def count(self) -> int:
        """Return the number of indexed keys, including deleted keys that have not been compacted yet."""
        return len(self._revs)

    def add(self, key: bytes, rev: Rev) -> None:
        """Record a write or deletion of ``key``. ``rev`` must be newer than all existing revisions."""
        revs = self._revs.get(key)
        if revs is None:
            self._revs[key] = (rev,)
            self._sorted.add(key)
            if is_tombstone(rev):
                self._compactable_keys.add(key)
            return
        if isinstance(revs, list):
            revs.append(rev)
        else:
            self._revs[key] = (*revs, rev) if len(revs) < _SHORT else [*revs, rev]
        self._compactable_keys.add(key)

    def get(self, key: bytes, at: int | None = None) -> Rev | None:
        """Return the key's revision as of ``at`` (by default the latest), or None if the key did not exist."""
        revs = self._revs.get(key)
        return None if revs is None else _visible(revs, at)

    def has(self, key: bytes, rev: Rev) -> bool:
        """Return whether the index still contains this revision of the key."""
        revs = self._revs.get(key, ())
        at = bisect_left(revs, rev)
        return at < len(revs) and revs[at] == rev

    def range(self, start: bytes, end: bytes | None, at: int | None = None) -> list[Rev]:
        """Return the revision of each key in ``[start, end)`` as of ``at``, in key order. ``end=None`` is unbounded."""
        revs = (_visible(self._revs[key], at) for key in self._sorted.range(start, end))
        return [rev for rev in revs if rev is not None]

    def since(self, start: bytes, end: bytes | None, at: int, limit: int) -> list[Rev] | None:
        """Return the sorted revisions of keys in ``[start, end)`` since ``at``, or None if they exceed ``limit``."""
        first = pack(at)
        changes: list[Rev] = []
        for key in self._sorted.range(start, end):
            revs = self._revs[key]
            if revs[-1] >= first:
                changes += revs[bisect_left(revs, first) :]
                if len(changes) > limit:
                    return None
        return sorted(changes)

    def at_most(self, start: bytes, end: bytes | None) -> int:
        """An upper bound for the number of keys in ``[start, end)``, computed quickly."""
        return self._sorted.at_most(start, end)

    def slice(self, start: bytes, end: bytes | None, at: int, count: int) -> tuple[list[Rev], bytes | None]:
        """Like ``range`` for the first ``count`` keys.

        Also returns the start of the next slice, or None if this is the last.
        """
        revs = self._revs
        keys = list(islice(self._sorted.range(start, end), count))
        later = pack(at + 1)
        visible = []
        for key in keys:
            newest = revs[key][-1]
            rev = newest if newest < later else _visible(revs[key], at)
            if rev is not None and not rev & 1:
                visible.append(rev)
        return visible, keys[-1] + b"\0" if len(keys) == count else None

    def compactable_keys(self) -> list[bytes]:
        """Return the keys that have been overwritten or deleted, and so may have history to compact."""
        return list(self._compactable_keys)

    def compact(self, at: int, keys: Iterable[bytes]) -> list[Rev]:
        """Remove and return the revisions of ``keys`` that are not needed for reads at ``at`` or later.

        Each key keeps its newest revision at or below ``at``, unless that is a deletion before ``at``. A deletion at
        exactly ``at`` stays, because a watch may still start there and must see it.
        """
        dead: list[Rev] = []
        for key in keys:
            revs = self._revs[key]
            cut = _first_needed(revs, at)
            dead += revs[:cut]
            self._keep(key, revs[cut:])
        return dead

    def _keep(self, key: bytes, revs: Revs) -> None:
        if revs:
            self._revs[key] = tuple(revs) if len(revs) <= _SHORT else revs
        else:
            del self._revs[key]
            self._sorted.remove(key)
        if not revs or (len(revs) == 1 and not is_tombstone(revs[0])):
            self._compactable_keys.discard(key)


def _visible(revs: Revs, at: int | None) -> Rev | None:
    newer = len(revs) if at is None else bisect_left(revs, pack(at + 1))
    if newer == 0:
        return None
    rev = revs[newer - 1]
    return None if rev & 1 else rev


def _first_needed(revs: Revs, at: int) -> int:
    newest = bisect_left(revs, pack(at + 1)) - 1
    if newest >= 0 and is_tombstone(revs[newest]) and main_of(revs[newest]) < at:
        return newest + 1
    return max(newest, 0)
