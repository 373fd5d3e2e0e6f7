"""Decides which revisions to compact automatically, given the time and the current revision.

``--auto-compaction-mode periodic --auto-compaction-retention 1h`` keeps an hour of history. The mode ``revision`` keeps
the given number of revisions. A retention of 0 keeps everything. This module is pure (it does no I/O).
"""

from collections import deque
from typing import Protocol

_SAMPLES = 10  # per period
_PERIOD_S_MAX = 3600.0
_REVISION_INTERVAL_S = 300.0


class Policy(Protocol):
    """A compaction policy."""

    interval_s: float
    """How often to call ``due``."""

    def due(self, now: float, revision: int) -> int:
        """Return the revision up to which history should be compacted now, or 0 if no compaction is due."""


class Periodic:
    """Keeps the history of the last ``retention_s`` seconds."""

    def __init__(self, retention_s: float) -> None:
        self._retention_s = retention_s
        self._period_s = min(retention_s, _PERIOD_S_MAX)
        self.interval_s = self._period_s / _SAMPLES
        self._samples: deque[tuple[float, int]] = deque()
        self._last_at = float("-inf")
        self._last = 0

    def due(self, now: float, revision: int) -> int:
        """Return the revision that was current ``retention_s`` ago if a compaction is due, and otherwise 0."""
        self._samples.append((now, revision))
        old = 0
        while self._samples and self._samples[0][0] <= now - self._retention_s:
            old = self._samples.popleft()[1]
        if old:
            self._samples.appendleft((now - self._retention_s, old))
        if old <= max(self._last, 1) or now - self._last_at < self._period_s - self.interval_s / 2:
            return 0
        self._last_at = now
        self._last = old
        return old


class ByRevision:
    """Keeps the newest ``retention`` revisions."""

    def __init__(self, retention: int, interval_s: float = _REVISION_INTERVAL_S) -> None:
        self._retention = retention
        self.interval_s = interval_s
        self._last = 0

    def due(self, now: float, revision: int) -> int:
        """Return the current revision minus the retention, or 0 if there is nothing new to compact."""
        old = revision - self._retention
        if old <= max(self._last, 1):
            return 0
        self._last = old
        return old
