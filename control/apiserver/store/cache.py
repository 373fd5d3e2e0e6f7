"""The watch cache of one kind, which holds the objects in key order and a ring buffer of recent changes.

All watchers share the ring buffer, and each watcher only keeps a cursor into it. A watcher whose unread changes have
been dropped from the buffer gets Expired, and must list again.
"""

import asyncio
import bisect
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from heapq import merge
from itertools import islice
from operator import attrgetter
from typing import Any

from google.protobuf.any_pb2 import Any as AnyMessage

from knarr.control.api.errors import Expired
from knarr.control.api.kind import MessageLike
from knarr.control.api.meta import ApiObject, copy_of
from knarr.control.apiserver.store.storage import Stored
from knarr.protos.k8s.core_v1_pb2 import Event, Pod

RING = 2048
"""The default capacity of a watch cache's change buffer.

The capacity grows to the number of objects, so a watcher overflows it only when relisting is cheaper than catching up.
"""
BATCH = 64
RETAINED_MIN, RETENTION_S = 256, 75.0
"""The number of recent changes that are kept regardless of age, and the seconds for which other changes are kept.

The time must exceed the bookmark interval, because watchers resume from their last bookmark. The limit bounds memory
use, since rolling out a single pod produces about 50 changes and 100 KiB.
"""
SHRINK_AFTER_S = 5.0
"""The age in seconds at which a buffered change is compacted in memory. Active watchers have read it by then."""

Measure = Callable[[Any], Iterable[tuple[Any, int]]]
"""A function that returns the (key, amount) pairs that an object contributes to a running total."""


@dataclass(slots=True)
class Change:
    """A change to one object. ``old`` is None for a creation, and ``new`` is None for a deletion."""

    key: str
    revision: int
    new: Stored | None
    old: Stored | None
    at: float = field(default_factory=time.monotonic)
    _packed: dict[bool, AnyMessage] | None = field(default_factory=dict)

    @property
    def now(self) -> Any:
        """The object after the change, or None if it was deleted."""
        return self.new.obj if self.new else None

    @property
    def before(self) -> Any:
        """The object before the change, or None if it was created."""
        return self.old.obj if self.old else None

    def with_objects(self, now: Any, before: Any) -> Change:
        """The same change, with the objects converted to another API version."""
        new, old = self.new and replace(self.new, obj=now), self.old and replace(self.old, obj=before)
        return Change(self.key, self.revision, new, old)

    def packed(self, deleted: bool) -> AnyMessage:
        """Return the object as a protobuf Any. For recent changes, the result is cached and shared by all watchers."""
        packed = {} if self._packed is None else self._packed
        if deleted not in packed:
            packed[deleted] = pack(self.last() if deleted else self.now)
        return packed[deleted]

    def shrink(self) -> None:
        """Reduce the change's memory use by keeping the old object only in serialized form."""
        self._packed = None
        if self.old:
            self.old.shrink()
        # Current objects stay parsed, except for events, which are numerous and rarely read.
        if self.new and isinstance(self.new.obj, Event):
            self.new.shrink()

    def last(self) -> Any:
        """Return the old object with this change's resourceVersion, as sent in a DELETED event."""
        obj = copy_of(self.before)
        obj.metadata.resourceVersion = str(self.revision)
        return obj


def pack(obj: MessageLike) -> AnyMessage:
    """An object as google.protobuf.Any."""
    return AnyMessage(type_url=f"type.googleapis.com/{obj.DESCRIPTOR.full_name}", value=obj.SerializeToString())


class TopicEvent(asyncio.Event):
    """Wakes only the watchers that select a given object name or node name."""

    def __init__(self) -> None:
        super().__init__()
        self.waiting = self.first = 0
        """How many watchers wait, and the sequence number of the change that woke them."""


def topics_of(change: Change) -> set[str]:
    """The indexed field selectors (topics) that match an object before or after a change."""
    both = [obj for obj in (change.now, change.before) if obj is not None]
    nodes = {f"spec.nodeName={obj.spec.nodeName}" for obj in both if isinstance(obj, Pod)}
    return nodes | {f"metadata.name={obj.metadata.name}" for obj in both}


class Cache:
    """The objects of one kind at ``revision``, and all changes after the revision ``floor``, in order.

    The objects are shared with all readers and must not be modified.
    """

    def __init__(self, size: int = RING) -> None:
        self._size = size
        self._objects: dict[str, Stored] = {}
        self._keys: list[str] = []
        self._ring: dict[int, Change] = {}
        # Sequence numbers of the oldest change kept and of the next to come.
        self._first = self._next = 0
        self._shrunk = 0
        """The sequence number of the next change to compact in memory."""
        self._wake = asyncio.Event()
        self._topic_events: dict[str, TopicEvent] = {}
        self._announced = 0
        """The sequence number of the first change for which per-name and per-node watchers have not been woken."""
        self._tallies: dict[str, dict[Measure, Counter[Any]]] = {}
        self.floor = self.revision = 0
        self.closed: Callable[[], Exception] | None = None

    # -- feeding -------------------------------------------------------------------------------------------------

    def reset(self, items: Iterable[Stored], revision: int) -> None:
        """Replace the cache's contents with the objects listed at ``revision``. All active watches end with Expired."""
        self._objects = {item.key: item for item in items}
        self._keys = sorted(self._objects)
        self._ring.clear()
        self._tallies.clear()
        self._next += 1
        self._first = self._next
        self.floor = self.revision = revision
        self._notify(all_=True)

    def put(self, item: Stored) -> None:
        """Record that an object was created or changed."""
        before = self._objects.get(item.key)
        if before is None:
            bisect.insort(self._keys, item.key)
        self._objects[item.key] = item
        self._append(Change(item.key, item.revision, item, before))

    def exchange(self, key: str, obj: ApiObject, converted: ApiObject) -> None:
        """Replace the cached ``obj`` with a copy converted to another API version, unless ``obj`` is outdated."""
        item = self._objects.get(key)
        if item is not None and item.obj is obj:
            self._objects[key] = replace(item, obj=converted)
            self._update_tallies(key, obj, converted)

    def remove(self, key: str, revision: int) -> None:
        """Record that an object was deleted at ``revision``."""
        before = self._objects.pop(key, None)
        if before is not None:
            del self._keys[bisect.bisect_left(self._keys, key)]
            self._append(Change(key, revision, None, before))

    def advance(self, revision: int) -> None:
        """Record that every change up to ``revision`` is in the cache, and wake the watchers."""
        self.revision = max(self.revision, revision)
        self._notify()

    def close(self, create_error: Callable[[], Exception]) -> None:
        """End every watch with the exception that ``create_error`` returns."""
        self.closed = create_error
        self._notify(all_=True)

    def _append(self, change: Change) -> None:
        while len(self._ring) >= max(self._size, len(self._objects)) or (
            len(self._ring) > RETAINED_MIN and change.at - self._ring[self._first].at > RETENTION_S
        ):
            self.floor = self._ring.pop(self._first).revision
            self._first += 1
        self._ring[self._next] = change
        self._next += 1
        self._shrink_until(change.at - SHRINK_AFTER_S)
        if self._tallies:
            self._update_tallies(change.key, change.before, change.now)

    def _shrink_until(self, time_s: float) -> None:
        """Reduce the memory use of changes older than ``time_s``. Each call handles at most one batch, to stay fast."""
        self._shrunk = max(self._shrunk, self._first)
        end = min(self._shrunk + BATCH, self._next)
        while self._shrunk < end and self._ring[self._shrunk].at <= time_s:
            self._ring[self._shrunk].shrink()
            self._shrunk += 1

    def _update_tallies(self, key: str, before: ApiObject | None, now: ApiObject | None) -> None:
        for prefix in ("", key[: key.rfind("/") + 1]):
            for measure, tally in self._tallies.get(prefix, {}).items():
                _count(tally, measure, before, -1)
                _count(tally, measure, now, 1)
            if now is None and next(self.items(prefix), None) is None:
                self._tallies.pop(prefix, None)

    def _notify(self, all_: bool = False) -> None:
        woken, self._wake = self._wake, asyncio.Event()
        woken.set()
        if all_:
            for topic in [*self._topic_events]:
                self._wake_topic(topic, 0)
        elif self._topic_events:
            for at in range(max(self._announced, self._first), self._next):
                for topic in topics_of(self._at(at)) & self._topic_events.keys():
                    self._wake_topic(topic, at)
        self._announced = self._next

    def _wake_topic(self, topic: str, first: int) -> None:
        event = self._topic_events.pop(topic)
        event.first = first
        event.set()

    async def wait_for_topic(self, topic: str, timeout_s: float) -> int:
        """Wait for a change that matches ``topic``, such as ``spec.nodeName=a``.

        Return the sequence number to resume from.
        """
        event = self._topic_events.setdefault(topic, TopicEvent())
        event.waiting += 1
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await event.wait()
            return event.first if event.is_set() else self._announced
        finally:
            event.waiting -= 1
            if not event.waiting and self._topic_events.get(topic) is event:
                del self._topic_events[topic]

    # -- reading -------------------------------------------------------------------------------------------------

    def __len__(self) -> int:
        return len(self._objects)

    def get(self, key: str) -> Any | None:
        """The object at ``key``, or None."""
        entry = self._objects.get(key)
        return entry.obj if entry else None

    def stored(self, key: str) -> Stored | None:
        """Return the cache entry at ``key``, which includes the object's revision, or None."""
        return self._objects.get(key)

    def items(self, prefix: str, start: str = "") -> Iterator[Stored]:
        """Yield the objects whose keys have ``prefix``, in key order, beginning at key ``start``.

        It is safe to modify the cache during the iteration.
        """
        start = max(prefix, start)
        while keys := self._keys[(at := bisect.bisect_left(self._keys, start)) : at + BATCH]:
            for key in keys:
                if not key.startswith(prefix):
                    return
                if (item := self._objects.get(key)) is not None:
                    yield item
            start = keys[-1] + "\0"

    def count(self, prefix: str, start: str = "") -> int:
        """Count the objects whose keys have ``prefix``, beginning at key ``start``."""
        end = bisect.bisect_left(self._keys, prefix + "\U0010ffff")
        return max(end - bisect.bisect_left(self._keys, max(prefix, start)), 0)

    def tally(self, measure: Measure, prefix: str = "") -> Counter[Any]:
        """Sum the (key, amount) pairs that ``measure`` returns for each object. ``prefix`` can select a namespace.

        The totals are cached per function and updated incrementally, so always pass the same function object.
        """
        tally = self._tallies.get(prefix, {}).get(measure)
        if tally is None:
            tally = Counter()
            for item in self.items(prefix):
                _count(tally, measure, item.obj, 1)
            if self.count(prefix):
                self._tallies.setdefault(prefix, {})[measure] = tally
        return tally

    def items_at(self, prefix: str, start: str, revision: int, limit: int = 0) -> list[Stored] | None:
        """Return up to ``limit`` objects as they were at ``revision``. A limit of 0 means no limit.

        Return None if the revision is outside the cached history.
        """
        if not self.floor <= revision <= self.revision:
            return None
        items: Iterable[Stored] = self.items(prefix, start)
        if undone := self._previous_states(prefix, start, revision):
            former = [Stored(key, obj, int(obj.metadata.resourceVersion)) for key, obj in undone.items() if obj]
            by_key = attrgetter("key")
            items = merge(sorted(former, key=by_key), (item for item in items if item.key not in undone), key=by_key)
        return [*islice(items, limit or None)]

    def count_at(self, prefix: str, start: str, revision: int) -> int:
        """Count the objects that existed at ``revision`` under ``prefix``, beginning at key ``start``."""
        undone = self._previous_states(prefix, start, revision).items()
        return self.count(prefix, start) + sum((obj is not None) - (key in self._objects) for key, obj in undone)

    def _previous_states(self, prefix: str, start: str, revision: int) -> dict[str, Any | None]:
        """Return the state at ``revision`` of each object that has changed since that revision."""
        undone: dict[str, Any | None] = {}
        for at in range(self._next - 1, self._first - 1, -1):
            change = self._at(at)
            if change.revision <= revision:
                break
            if change.key.startswith(prefix) and change.key >= start:
                undone[change.key] = change.before
        return undone

    @property
    def changes(self) -> int:
        """How many changes there have been."""
        return self._next

    async def changed(self, since: int | None = None) -> None:
        """Wait for the next change. If ``since`` is given, wait until the change counter differs from that value."""
        at = self._next if since is None else since
        while self._next == at:
            await self._wake.wait()

    async def changed_or_closed(self, since: int) -> None:
        """Like :meth:`changed`, but also return when the cache is closed."""
        while self._next == since and not self.closed:
            await self._wake.wait()

    def cursor(self, since: int, topic: str = "") -> Cursor:
        """Return a cursor over the changes after revision ``since``. Raises Expired if that revision is too old.

        If a ``topic`` such as ``spec.nodeName=a`` is given, the cursor may skip changes that do not match it.
        """
        if since < self.floor:
            raise expired(since, self.floor)
        sequences = range(self._first, self._next)
        at = self._first + bisect.bisect_right(sequences, since, key=lambda sequence: self._at(sequence).revision)
        return Cursor(self, at, since, topic)

    def _at(self, sequence: int) -> Change:
        return self._ring[sequence]


def _count(tally: Counter[Any], measure: Measure, obj: ApiObject | None, sign: int) -> None:
    if obj is None:
        return
    for key, amount in measure(obj):
        tally[key] += sign * amount
        if not tally[key]:
            del tally[key]


class Cursor:
    """A watcher's position in a watch cache's buffer of changes."""

    def __init__(self, cache: Cache, at: int, since: int, topic: str) -> None:
        self._cache = cache
        self._at = at
        self._since = since
        self._topic = topic

    def take(self) -> list[Change]:
        """Return the changes since the last call.

        Raises Expired if the cursor has fallen too far behind. If the cache is closed, raises the error it was closed
        with.
        """
        cache = self._cache
        if cache.closed is not None:
            raise cache.closed()
        if self._at < cache._first:
            raise expired(self._since, cache.floor)
        changes = [cache._at(at) for at in range(self._at, cache._next)]
        self._at = cache._next
        # A watch may start from a revision that the cache has yet to reach.
        fresh = [change for change in changes if change.revision > self._since]
        self._since = max(self._since, cache.revision)
        return fresh

    @property
    def behind(self) -> bool:
        """Whether there are unread changes or the cache has been closed."""
        return self._at != self._cache._next or self._cache.closed is not None

    async def wait(self, timeout_s: float) -> None:
        """Wait until there are unread changes or the timeout expires."""
        if self.behind:
            return
        if self._topic:
            self._at = max(self._at, await self._cache.wait_for_topic(self._topic, max(timeout_s, 0)))
            return
        try:
            async with asyncio.timeout(max(timeout_s, 0)):
                await self._cache._wake.wait()
        except TimeoutError:
            return


def expired(since: int, floor: int) -> Expired:
    """Build the error for a watch that starts before the oldest cached change."""
    return Expired(f"too old resource version: {since} ({floor}); list again and watch from the list's version")
