"""A store in memory, and the client through which a simulated API server reaches it.

Raft has its own simulation, so this store is a single copy that never loses a write. Its leases never expire, because
only events use them, and no run lasts as long as an event.
"""

import asyncio
import operator
from bisect import bisect_right

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.etcd.kv_pb2 import Event, KeyValue
from knarr.raftstore import errors
from knarr.raftstore.client import Client

COMPARISONS = {
    pb.Compare.EQUAL: operator.eq,
    pb.Compare.NOT_EQUAL: operator.ne,
    pb.Compare.LESS: operator.lt,
    pb.Compare.GREATER: operator.gt,
}
MISSING = KeyValue()


class Store:
    """The keys and all their changes. ``observe`` is called with each change, in the task that makes it."""

    def __init__(self, observe):
        self._observe = observe
        self._values = {}
        self.events = []
        self.revision = 1
        self.watchers = []
        """One ``asyncio.Event`` for each watch, which is set after every change."""

    def apply(self, event):
        """Store one change."""
        _change(self._values, event)
        self.events.append(event)
        self.revision = event.kv.mod_revision
        self._observe(event)
        for changed in self.watchers:
            changed.set()

    def position_after(self, revision):
        """Return the index of the first event that is newer than ``revision``."""
        return bisect_right(self.events, revision, key=lambda event: event.kv.mod_revision)

    def handle(self, request):
        """Carry out a request of the etcd API, and return its response."""
        response = self._handle(request, self.revision + 1)
        response.header.revision = self.revision
        return response

    def _handle(self, request, revision):
        match request:
            case pb.TxnRequest():
                return self._transact(request, revision)
            case pb.RangeRequest():
                return self._range(request)
            case pb.PutRequest():
                old = self._values.get(request.key, MISSING)
                new = KeyValue(key=request.key, value=request.value, mod_revision=revision, version=old.version + 1)
                new.create_revision = old.create_revision or revision
                self.apply(Event(kv=new))
                return pb.PutResponse()
            case pb.DeleteRangeRequest():
                for old in _select(self._values, request):
                    self.apply(Event(type=Event.DELETE, kv=KeyValue(key=old.key, mod_revision=revision)))
                return pb.DeleteRangeResponse()
            case pb.LeaseGrantRequest():
                return pb.LeaseGrantResponse(ID=revision, TTL=request.TTL)
            case pb.CompactionRequest():
                return pb.CompactionResponse()
            case pb.StatusRequest():
                return pb.StatusResponse()
        raise NotImplementedError(f"the simulated store does not handle {type(request).__name__}")

    def _transact(self, request, revision):
        response = pb.TxnResponse(succeeded=all(map(self._holds, request.compare)))
        for operation in request.success if response.succeeded else request.failure:
            name = operation.WhichOneof("request")
            result = self._handle(getattr(operation, name), revision)
            response.responses.add(**{name.replace("request", "response"): result})
        return response

    def _holds(self, condition):
        field = condition.WhichOneof("target_union")
        stored = self._values.get(condition.key, MISSING)
        return COMPARISONS[condition.result](getattr(stored, field), getattr(condition, field))

    def _range(self, request):
        values = self._values
        if 0 < request.revision < self.revision:
            values = {}
            for event in self.events[: self.position_after(request.revision)]:
                _change(values, event)
        found = [kv for kv in _select(values, request) if kv.mod_revision >= request.min_mod_revision]
        if request.sort_target == request.MOD:
            found.sort(key=lambda kv: kv.mod_revision, reverse=request.sort_order == request.DESCEND)
        if request.count_only:
            return pb.RangeResponse(count=len(found))
        page = found[: request.limit or None]
        return pb.RangeResponse(kvs=page, count=len(found), more=len(page) < len(found))


def _change(values, event):
    if event.type == Event.DELETE:
        del values[event.kv.key]
    else:
        values[event.kv.key] = event.kv


def _select(values, request):
    start = request.key
    end = request.range_end
    if not end:
        return [values[start]] if start in values else []
    return [values[key] for key in sorted(key for key in values if start <= key < end)]


class StoreClient(Client):
    """The real client's methods, without its connection. Calls are delayed, fail, or lose their reply."""

    def __init__(self, world, store):
        self._world = world
        self._store = store
        self._endpoints = []

    async def _call(self, method, request, repeatable):
        faults = self._world.faults
        await self._travel("slow store")
        if faults.happens("failed store call", 0.002):
            raise errors.Unavailable("simulated failure")
        response = self._store.handle(request)
        await self._travel("slow store")
        if faults.happens("lost store reply", 0.002):
            raise errors.RequestTimeout("simulated loss of the reply")
        return response

    async def _travel(self, fault):
        limit_s = 1.0 if self._world.faults.happens(fault, 0.01) else 0.001
        await asyncio.sleep(self._world.random.uniform(0, limit_s))

    async def watch(self, key, range_end, start_revision, prev_kv):
        """Yield the changes in batches. The watch sometimes lags, or falls behind a compaction."""
        store = self._store
        position = store.position_after(start_revision - 1)
        changed = asyncio.Event()
        store.watchers.append(changed)
        try:
            while True:
                changed.clear()
                events = [event for event in store.events[position:] if key <= event.kv.key < range_end]
                position = len(store.events)
                await self._travel("lagging watch cache")
                if self._world.faults.happens("compaction", 0.002):
                    raise errors.Compacted("simulated compaction")
                if events:
                    yield pb.WatchResponse(events=events)
                await changed.wait()
        finally:
            store.watchers.remove(changed)
