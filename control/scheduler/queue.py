"""The queue of pods that wait for a node, ordered by priority and then by age.

A pod that fits on no node is set aside until ``wake`` reports a relevant change in the cluster. After an error, or
after the first few attempts, retries also back off from 1 to 10 seconds. Every pod is retried after five minutes, in
case a relevant change was missed. This module is pure (it does no I/O).
"""

import heapq
import itertools
from collections.abc import Iterable
from dataclasses import dataclass, field

from knarr.concurrency.backoff import Backoff

BACKOFF = Backoff(1.0, 10.0)
RETRY_AFTER_S = 300.0
IMMEDIATE_RETRIES = 3
"""The number of retries before back-off starts.

A new node becomes usable in several steps, and each step triggers a retry.
"""


@dataclass
class Entry:
    """One waiting pod."""

    key: str
    priority: int
    added: float
    attempts: int = 0
    refused_by: frozenset[str] = field(default_factory=frozenset)
    ready_at: float = 0.0
    """The earliest time of the next attempt."""
    # Renewed each time the pod is pushed onto a heap. Heap items with an older generation are skipped.
    generation: int = 0


class Queue:
    """Tracks which pending pods are ready to be tried, which are unschedulable, and which wait for a timed retry."""

    def __init__(self) -> None:
        self._entries: dict[str, Entry] = {}
        self._active: list[tuple[int, float, str, int]] = []
        self._timers: list[tuple[float, str, int]] = []
        self._unschedulable: set[str] = set()
        self._in_flight: set[str] = set()
        self._missed: dict[str, set[str]] = {}
        # All pods share this counter, because the heaps may still have items of a deleted pod with the same key.
        self._generations = itertools.count(1)

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, key: str) -> bool:
        return key in self._entries

    def add(self, key: str, priority: int, now: float) -> None:
        """Queue a new or changed pod for an immediate attempt."""
        entry = self._entries.get(key)
        if entry is None:
            entry = self._entries[key] = Entry(key, priority, now)
        entry.priority = priority
        if key in self._in_flight:
            self._missed.setdefault(key, set()).add("*")
        else:
            self._activate(entry)

    def remove(self, key: str) -> None:
        """Remove a pod that was deleted or bound."""
        self._entries.pop(key, None)
        self._unschedulable.discard(key)
        self._in_flight.discard(key)
        self._missed.pop(key, None)

    def pop(self, now: float) -> Entry | None:
        """Return the next pod to try, or None. After the attempt, the caller must call ``remove`` or ``rest``."""
        self._promote(now)
        while self._active:
            _, _, key, generation = heapq.heappop(self._active)
            entry = self._entries.get(key)
            if entry is not None and entry.generation == generation:
                self._in_flight.add(key)
                return entry
        return None

    def rest(self, key: str, refused_by: Iterable[str], now: float) -> None:
        """Set a pod aside after a failed attempt. ``refused_by`` lists the filters that rejected nodes."""
        entry = self._entries.get(key)
        if entry is None:
            return
        self._in_flight.discard(key)
        entry.attempts += 1
        entry.refused_by = frozenset(refused_by)
        failures = entry.attempts - (IMMEDIATE_RETRIES if entry.refused_by else 0)
        entry.ready_at = now + BACKOFF.delay_s(failures)
        # If a relevant change happened during the attempt, retry after the back-off instead of waiting for another
        # change.
        missed = self._missed.pop(key, set())
        if _is_relevant(missed, entry.refused_by):
            self._schedule(entry, entry.ready_at)
        else:
            self._unschedulable.add(key)
            self._schedule(entry, now + RETRY_AFTER_S)

    def wake(self, causes: Iterable[str], now: float) -> None:
        """Retry the pods that were rejected by any of the filters named in ``causes``. ``*`` matches every filter."""
        filters = set(causes)
        for key in self._in_flight:
            self._missed.setdefault(key, set()).update(filters)
        for key in [key for key in self._unschedulable if _is_relevant(filters, self._entries[key].refused_by)]:
            entry = self._entries[key]
            self._unschedulable.discard(key)
            if entry.ready_at <= now:
                self._activate(entry)
            else:
                self._schedule(entry, entry.ready_at)

    def next_at(self) -> float | None:
        """The time of the next timed retry, or None."""
        while self._timers and not self._current(self._timers[0][1], self._timers[0][2]):
            heapq.heappop(self._timers)
        return self._timers[0][0] if self._timers else None

    def _promote(self, now: float) -> None:
        while self._timers and self._timers[0][0] <= now:
            _, key, generation = heapq.heappop(self._timers)
            if self._current(key, generation):
                self._activate(self._entries[key])

    def _current(self, key: str, generation: int) -> bool:
        entry = self._entries.get(key)
        return entry is not None and entry.generation == generation

    def _activate(self, entry: Entry) -> None:
        self._unschedulable.discard(entry.key)
        entry.generation = next(self._generations)
        heapq.heappush(self._active, (-entry.priority, entry.added, entry.key, entry.generation))

    def _schedule(self, entry: Entry, at: float) -> None:
        entry.generation = next(self._generations)
        heapq.heappush(self._timers, (at, entry.key, entry.generation))


def _is_relevant(causes: set[str], refused_by: frozenset[str]) -> bool:
    return "*" in causes or not refused_by or bool(causes & refused_by)
