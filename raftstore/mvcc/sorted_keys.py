"""A sorted set of byte strings, stored as a list of short sorted lists to keep insertions cheap."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator

_CHUNK_KEYS_MAX = 1024


class SortedKeys:
    """A sorted set of keys. Adding or removing a key takes about O(sqrt n), and a range scan is linear in its size."""

    def __init__(self) -> None:
        # Invariant: no chunk is empty; chunks and keys within them ascend; _lows[i] == _chunks[i][0].
        self._chunks: list[list[bytes]] = []
        self._lows: list[bytes] = []

    def __len__(self) -> int:
        return sum(map(len, self._chunks))

    def add(self, key: bytes) -> None:
        """Add a key that is not in the set."""
        if not self._chunks:
            self._chunks.append([key])
            self._lows.append(key)
            return
        index = self._chunk_of(key)
        chunk = self._chunks[index]
        insort(chunk, key)
        self._lows[index] = chunk[0]
        if len(chunk) > _CHUNK_KEYS_MAX:
            self._split(index)

    def remove(self, key: bytes) -> None:
        """Remove a key that is in the set."""
        index = self._chunk_of(key)
        chunk = self._chunks[index]
        del chunk[bisect_left(chunk, key)]
        if chunk:
            self._lows[index] = chunk[0]
        else:
            del self._chunks[index], self._lows[index]

    def range(self, start: bytes, end: bytes | None) -> Iterator[bytes]:
        """Yield the keys in ``[start, end)``, where ``end=None`` is unbounded. Do not change the set meanwhile."""
        if not self._chunks:
            return
        first = self._chunk_of(start)
        for chunk in self._chunks[first:]:
            lo = bisect_left(chunk, start) if chunk[0] < start else 0
            if end is not None and chunk[-1] >= end:
                yield from chunk[lo : bisect_left(chunk, end)]
                return
            yield from chunk[lo:] if lo else chunk

    def at_most(self, start: bytes, end: bytes | None) -> int:
        """An upper bound for the number of keys in ``[start, end)``, without counting them."""
        last = len(self._chunks) if end is None else self._chunk_of(end) + 1
        return max(last - self._chunk_of(start), 0) * _CHUNK_KEYS_MAX

    def _chunk_of(self, key: bytes) -> int:
        return max(bisect_right(self._lows, key) - 1, 0)

    def _split(self, index: int) -> None:
        chunk = self._chunks[index]
        half = len(chunk) // 2
        self._chunks[index : index + 1] = [chunk[:half], chunk[half:]]
        self._lows.insert(index + 1, chunk[half])
