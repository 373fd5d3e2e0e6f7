"""Deliver events to watchers in order. Independent of gRPC and of asyncio tasks.

A watcher is *current* when its sink has received all its events up to the store's revision. New events are then pushed
to the sink as they are applied. A watcher *lags* when its sink is full or when it starts at a past revision. The sink
then calls ``catch_up`` whenever it has space, which replays the history in steps until the watcher is current. So no
watcher delays another, and none misses or repeats an event.
"""

from collections.abc import Sequence
from typing import Any, Protocol

from knarr.protos.etcd.kv_pb2 import Event as EventMessage
from knarr.protos.etcd.rpc_pb2 import WatchCreateRequest, WatchResponse
from knarr.raftstore.limits import WATCH_BATCH_REVISIONS
from knarr.raftstore.mvcc.store import Event, Store


class Sink(Protocol):
    """The destination for the events of all watchers on one stream."""

    def full(self) -> bool:
        """Whether the stream's queue is too full to accept more events."""

    def deliver(self, watcher: Watcher, events: EncodedEvents) -> None:
        """Queue events for a watcher, behind any events that were delivered earlier."""

    def lag(self, watcher: Watcher) -> None:
        """Called when a watcher has fallen behind.

        The implementation must call ``catch_up`` once its queue has room.
        """

    def compacted(self, watcher: Watcher, compact_revision: int) -> None:
        """Called when a watcher was removed because the revision that it needs has been compacted."""


class EncodedEvents:
    """Serialized events that are shared by all watchers that receive them.

    With 1,000 watchers, this is four times as fast as encoding a response for each watcher.
    """

    def __init__(self, events: Sequence[Event], prev_kv: bool) -> None:
        self.pieces = [_encode(event, prev_kv) for event in events]

        self.joined = b"".join(self.pieces)
        """All events as the ``events`` field of a WatchResponse."""
        self.responses: dict[int, bytes] = {}
        """A cache of complete responses by watch ID, which streams with the same watch ID can share.

        The cached header is valid for all of them, because the events are delivered in a single event loop iteration.
        """


def _encode(event: Event, prev_kv: bool) -> bytes:
    """Encode one event as a WatchResponse. Concatenated protobuf messages merge into one with all the events."""
    message = EventMessage(kv=event.kv, prev_kv=event.prev if prev_kv else None)
    if event.deleted:
        message.type = EventMessage.DELETE
    return WatchResponse(events=[message]).SerializeToString()


class Watcher:
    """One watch. ``next_revision`` is the first revision whose events are not delivered yet."""

    def __init__(self, id: int, request: WatchCreateRequest, next_revision: int, sink: Sink) -> None:
        self.id = id
        self.key = request.key or b"\0"
        self.end: bytes | None = _end_of(request)
        self.prev_kv = request.prev_kv
        self.fragment = request.fragment
        self.progress_notify = request.progress_notify
        self.wants_puts = WatchCreateRequest.NOPUT not in request.filters
        self.wants_deletes = WatchCreateRequest.NODELETE not in request.filters
        self.next_revision = next_revision
        self.sink = sink

    def select(self, events: Sequence[Event]) -> Sequence[Event]:
        """Filter events by this watcher's start revision and event types. They must already be in its key range."""
        if self.wants_puts and self.wants_deletes and self.next_revision <= events[0].kv.mod_revision:
            return events
        return [
            event
            for event in events
            if event.kv.mod_revision >= self.next_revision
            and (self.wants_deletes if event.deleted else self.wants_puts)
        ]


def _end_of(request: WatchCreateRequest) -> bytes | None:
    """Return the exclusive end of the watched key range, or None if it is unbounded."""
    if request.range_end == b"\0":
        return None
    return request.range_end or (request.key or b"\0") + b"\0"


def is_empty_range(request: WatchCreateRequest) -> bool:
    """Whether no key can lie in the watched range."""
    return bool(request.range_end) and request.range_end != b"\0" and request.range_end <= (request.key or b"\0")


class _Group:
    """The up-to-date watchers of one key range."""

    def __init__(self, start: bytes, end: bytes | None) -> None:
        self.start = start
        self.end = end
        self.watchers: set[Watcher] = set()


class WatchHub:
    """Dispatches events to watchers. They are grouped by key range, so that each range is matched only once."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._keys: dict[bytes, _Group] = {}
        self._ranges: dict[tuple[bytes, bytes | None], _Group] = {}

    def count(self) -> int:
        """Return the number of watchers, not counting those that are catching up from history."""
        groups = (*self._keys.values(), *self._ranges.values())
        return sum(len(group.watchers) for group in groups)

    def add(self, watcher: Watcher) -> None:
        """Register a watcher for new events.

        If the watcher needs past events first, ask its stream to replay them instead.
        """
        if watcher.next_revision > self._store.revision:
            self._join(watcher)
        else:
            watcher.sink.lag(watcher)

    def remove(self, watcher: Watcher) -> None:
        """Unregister a watcher. This does nothing for a watcher that is catching up, since it is not registered."""
        groups, name = self._group_slot(watcher)
        group = groups.get(name)
        if group is not None:
            group.watchers.discard(watcher)
            if not group.watchers:
                del groups[name]

    def publish(self, events: Sequence[Event]) -> None:
        """Deliver newly applied events, in order of revision, to the watchers that are up to date."""
        if not self._keys and not self._ranges:
            return
        for group, hits in self._match(events):
            shared: dict[bool, EncodedEvents] = {}
            for watcher in list(group.watchers):
                self._push(watcher, hits, shared)

    def resync(self, revision: int) -> None:
        """Resume all watchers after the store was replaced by a newer one.

        Events up to ``revision`` have been delivered. The watchers get the later ones from the new store's history.
        """
        groups = [*self._keys.values(), *self._ranges.values()]
        self._keys.clear()
        self._ranges.clear()
        for watcher in [watcher for group in groups for watcher in group.watchers]:
            watcher.next_revision = max(watcher.next_revision, revision + 1)
            self.add(watcher)

    def catch_up(self, watcher: Watcher) -> None:
        """Deliver one batch of past events to a lagging watcher. Cancel the watcher if those events were compacted."""
        store = self._store
        if watcher.next_revision < store.compact_revision:
            watcher.sink.compacted(watcher, store.compact_revision)
            return
        missed: list[Event] = []
        history = store.history(watcher.next_revision, watcher.key, watcher.end)
        steps = zip(range(WATCH_BATCH_REVISIONS), history, strict=False)
        reached = store.revision
        for step, (main, events) in steps:
            missed += events
            if step == WATCH_BATCH_REVISIONS - 1:
                reached = main
        selected = watcher.select(missed) if missed else ()
        watcher.next_revision = reached + 1
        if selected:
            watcher.sink.deliver(watcher, EncodedEvents(selected, watcher.prev_kv))
        self.add(watcher)

    def _match(self, events: Sequence[Event]) -> list[tuple[_Group, list[Event]]]:
        hits: dict[_Group, list[Event]] = {}
        for event in events:
            key = event.kv.key
            if key in self._keys:
                hits.setdefault(self._keys[key], []).append(event)
            for group in self._ranges.values():
                if group.start <= key and (group.end is None or key < group.end):
                    hits.setdefault(group, []).append(event)
        return list(hits.items())

    def _push(self, watcher: Watcher, hits: list[Event], shared: dict[bool, EncodedEvents]) -> None:
        if watcher.sink.full():
            watcher.next_revision = max(watcher.next_revision, hits[0].kv.mod_revision)
            self.remove(watcher)
            watcher.sink.lag(watcher)
            return
        selected = watcher.select(hits)
        if not selected:
            return
        if selected is not hits:
            watcher.sink.deliver(watcher, EncodedEvents(selected, watcher.prev_kv))
            return
        if watcher.prev_kv not in shared:
            shared[watcher.prev_kv] = EncodedEvents(hits, watcher.prev_kv)
        watcher.sink.deliver(watcher, shared[watcher.prev_kv])

    def _join(self, watcher: Watcher) -> None:
        groups, name = self._group_slot(watcher)
        if name not in groups:
            groups[name] = _Group(watcher.key, watcher.end)
        groups[name].watchers.add(watcher)

    def _group_slot(self, watcher: Watcher) -> tuple[dict[Any, _Group], bytes | tuple[bytes, bytes | None]]:
        if watcher.end == watcher.key + b"\0":
            return self._keys, watcher.key
        return self._ranges, (watcher.key, watcher.end)
