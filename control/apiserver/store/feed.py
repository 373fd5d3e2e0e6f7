"""Keep the watch caches of all kinds up to date from a single etcd watch on /registry/.

Because there is only one watch, all caches are at the same revision. A consistent list can therefore get the store's
current revision, wait until the caches reach it, and then be served from memory.
"""

import asyncio
import dataclasses
import logging
from collections import defaultdict
from collections.abc import Sequence
from contextlib import aclosing
from itertools import groupby

from knarr.concurrency import progress
from knarr.concurrency.clock import until_tick
from knarr.concurrency.offload import compute
from knarr.concurrency.tasks import background
from knarr.control.api.codec import DecodeError
from knarr.control.api.custom.definitions import kinds_of
from knarr.control.api.errors import ApiError, NotFound, Unavailable
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import KINDS, Kinds, by_name
from knarr.control.apiserver.store.cache import Cache
from knarr.control.apiserver.store.encryption import Encryptor
from knarr.control.apiserver.store.node_graph import PODS, NodeGraph
from knarr.control.apiserver.store.storage import NO_ENCRYPTION, PAGE, ROOT, Stored, decode
from knarr.protos.etcd import kv_pb2, rpc_pb2
from knarr.raftstore.client import Client, prefix_end
from knarr.raftstore.client import errors as etcd_errors

log = logging.getLogger(__name__)

RETRY_S = 0.2
LAG_CHECK_S = 15.0
"""How long the watch may be silent before the feed asks the store whether it has missed a write."""
BACKLOG = 1000
"""How many past revisions a new API server also reads. Watches that began at another server, or before a restart, can
then resume without relisting."""
DEFINITIONS = by_name("customresourcedefinitions")


class Feed:
    """Holds the watch caches of all kinds, and keeps them in sync with the store.

    The caches include every write up to ``revision``. The ``ready`` event is set after the initial load. Caches for
    custom kinds are added and removed as their CRDs change.
    """

    def __init__(self, etcd: Client, encryptor: Encryptor = NO_ENCRYPTION) -> None:
        self._etcd = etcd
        self._encryptor = encryptor
        self.kinds = Kinds()
        self._caches = {kind: Cache() for kind in KINDS}
        self.nodes = NodeGraph(self._caches[PODS])
        self._at = {kind.registry_prefix: [kind] for kind in KINDS}
        self._defined: dict[str, Sequence[Kind]] = {}
        self._unread: set[Kind] = set()
        """The custom kinds whose caches do not yet reflect their current schemas."""
        self._waiters: list[tuple[int, asyncio.Future[None]]] = []
        self.revision = self._due = 0
        self.ready = asyncio.Event()
        self._step = progress.Step("the watch of the store")

    def cache(self, kind: Kind) -> Cache:
        """The cache of a kind. Raises NotFound for a custom kind that no longer exists."""
        cache = self._caches.get(kind)
        if cache is None:
            raise _not_found_error()
        return cache

    def stored(self, kind: Kind, key: str) -> Stored | None:
        """Return the cached object at ``key``, or None if it is missing or was decoded with an outdated schema."""
        cache = self._caches.get(kind)
        return None if cache is None or kind in self._unread else cache.stored(key)

    def close(self) -> None:
        """End all watches because the server is stopping."""
        for cache in self._caches.values():
            cache.close(_stopping)

    def suspend(self) -> None:
        """End all watches and refuse new watches, because the store is unreachable."""
        for cache in self._caches.values():
            if cache.closed is None:
                cache.close(_store_lost)

    @property
    def is_suspended(self) -> bool:
        """Whether watches are refused."""
        return self._caches[DEFINITIONS].closed is _store_lost

    def resume(self) -> None:
        """Accept watches again after :meth:`suspend`."""
        for cache in self._caches.values():
            if cache.closed is _store_lost:
                cache.closed = None

    async def reach(self, revision: int, timeout_s: float) -> bool:
        """Wait until the caches have reached ``revision``. Return False on timeout."""
        if self.revision >= revision:
            return True
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        entry = (revision, waiter)
        self._waiters.append(entry)
        try:
            async with asyncio.timeout(timeout_s):
                await waiter
            return True
        except TimeoutError:
            return False
        finally:
            if entry in self._waiters:
                self._waiters.remove(entry)

    async def run(self) -> None:
        """List and then watch all objects until canceled.

        List again if the store has compacted the watched revision.
        """
        with self._step:
            async with background(self._check_lag()):
                await self._list_and_follow()

    async def _check_lag(self) -> None:
        """Record progress unless the caches stand still although the store has newer objects."""
        while True:
            seen = self.revision
            await asyncio.sleep(until_tick(LAG_CHECK_S))
            if self.revision != seen or not await self._is_behind():
                self._step.advance(next_in_s=LAG_CHECK_S)

    async def _is_behind(self) -> bool:
        try:
            async with asyncio.timeout(LAG_CHECK_S):
                if (await self._etcd.range(ROOT, count_only=True)).header.revision <= self.revision:
                    return False
                # The store's revision also counts writes outside of ROOT, which the watch does not report.
                newer = await self._etcd.range(
                    ROOT, prefix_end(ROOT), limit=1, keys_only=True, min_mod_revision=self.revision + 1
                )
        except etcd_errors.EtcdError, TimeoutError:
            return False  # it is the store that has stalled
        return bool(newer.kvs)

    async def _list_and_follow(self) -> None:
        while True:
            self._step.advance(next_in_s=LAG_CHECK_S)
            try:
                await self._list()
                await self._follow()
            except etcd_errors.Compacted:
                log.warning("the watch fell behind the store's compaction; listing again")
            except etcd_errors.EtcdError as err:
                log.warning("the store is not responding; trying again", extra={"cause": str(err)})
                await asyncio.sleep(RETRY_S)

    async def _list(self) -> None:
        """Load all objects into the caches.

        The first load uses a past revision, so that the watch replays recent history.
        """
        latest = (await self._etcd.range(ROOT, count_only=True)).header.revision
        if not self.revision:
            last = await self._etcd.range(
                *(ROOT, prefix_end(ROOT)),
                limit=1,
                keys_only=True,
                sort_target=rpc_pb2.RangeRequest.MOD,
                sort_order=rpc_pb2.RangeRequest.DESCEND,
            )
            self._due = last.kvs[0].mod_revision if last.kvs else 0
        past = 0 if self.revision else min(BACKLOG, latest - 1)
        while past:
            try:
                return await self._list_at(latest - past)
            except etcd_errors.Compacted:
                past //= 2
        return await self._list_at(latest)

    async def _list_at(self, revision: int) -> None:
        definitions, _ = await self._range(DEFINITIONS.registry_prefix.encode(), revision)
        names = {item.obj.metadata.name for item in definitions[DEFINITIONS]}
        for item in definitions[DEFINITIONS]:
            self._define(item.obj.metadata.name, kinds_of(item.obj))
        for name in self._defined.keys() - names:
            self._define(name, ())
        by_kind, _ = await self._range(ROOT, revision)
        for kind, cache in self._caches.items():
            cache.reset(by_kind[kind], revision)
        self._unread.clear()
        self._advance(revision)

    async def _range(self, prefix: bytes, revision: int) -> tuple[dict[Kind, list[Stored]], int]:
        """Return the objects under ``prefix`` by kind, and the revision that was read. Revision 0 means the latest."""
        by_kind: dict[Kind, list[Stored]] = defaultdict(list)
        start = prefix
        more = True
        while more:
            with progress.waiting():
                page = await self._etcd.range(start, prefix_end(prefix), revision=revision, limit=PAGE)
            revision = revision or page.header.revision
            more = page.more
            for kv in page.kvs:
                for kind in self._kinds_at(kv.key.decode(errors="replace")):
                    if item := await compute(_try_decode, kind, kv, self._encryptor):
                        by_kind[kind].append(item)
            start = page.kvs[-1].key + b"\0" if page.kvs else start
        return by_kind, revision

    def _kinds_at(self, key: str) -> Sequence[Kind]:
        """Return the kinds that a storage key belongs to. A custom resource has one kind per API version."""
        parts = key.split("/")
        return self._at.get("/".join(parts[:3]) + "/") or self._at.get("/".join(parts[:4]) + "/", ())

    def _define(self, definition: str, kinds: Sequence[Kind]) -> list[Kind]:
        """Register the kinds of a CRD. Return the kinds whose caches must be reloaded from the store."""
        before = {kind: kind for kind in self._defined.pop(definition, ())}
        kinds = [same if (same := before.get(kind)) and _is_same(same, kind) else kind for kind in kinds]
        for kind in before.keys() - set(kinds):
            self._caches.pop(kind).close(_not_found_error)
        for kind in before:
            self._at.pop(kind.registry_prefix, None)
        self.kinds.define(definition, kinds)
        if kinds:
            self._defined[definition] = kinds
        unread = []
        for kind in kinds:
            self._at.setdefault(kind.registry_prefix, []).append(kind)
            old = before.get(kind)
            cache = self._caches.pop(kind, None)
            self._caches[kind] = Cache() if cache is None else cache  # an empty cache is falsy, but may have watchers
            if cache is None or old is None or _schema(old) != _schema(kind):
                unread.append(kind)
        self._unread.update(unread)
        return unread

    async def _follow(self) -> None:
        responses = self._etcd.watch(ROOT, prefix_end(ROOT), start_revision=self.revision + 1, prev_kv=False)
        async with aclosing(responses) as stream:
            async for response in stream:
                if response.events:
                    await self._apply(response.events)
                elif not response.created:
                    self._advance(response.header.revision)

    async def _apply(self, events: Sequence[kv_pb2.Event]) -> None:
        touched = set()
        for _, same_revision in groupby(events, lambda event: event.kv.mod_revision):
            # Decoding may let other tasks run. They must see all changes of a revision, or none.
            changes = [
                (kind, event, await self._object_of(kind, event))
                for event in same_revision
                for kind in self._kinds_at(event.kv.key.decode(errors="replace"))
            ]
            for kind, event, item in changes:
                if event.type == kv_pb2.Event.DELETE and kind in self._caches:
                    self._caches[kind].remove(event.kv.key.decode(), event.kv.mod_revision)
                elif item is not None and kind in self._caches:
                    self._caches[kind].put(item)
                touched.add(kind)
                if kind == DEFINITIONS:
                    touched.update(await self._follow_definition(event.kv))
        self._advance(events[-1].kv.mod_revision, touched)

    async def _follow_definition(self, kv: kv_pb2.KeyValue) -> list[Kind]:
        """Register the kinds of a changed CRD, and load their objects."""
        key = kv.key.decode()
        definition = self._caches[DEFINITIONS].get(key)
        kinds = await compute(kinds_of, definition) if definition is not None else ()
        unread = self._define(key.rpartition("/")[2], kinds)
        if unread:
            by_kind, _ = await self._range(unread[0].registry_prefix.encode(), kv.mod_revision)
            for kind in unread:
                self._caches[kind].reset(by_kind[kind], kv.mod_revision)
                self._unread.discard(kind)
        return unread

    async def _object_of(self, kind: Kind, event: kv_pb2.Event) -> Stored | None:
        is_gone = event.type == kv_pb2.Event.DELETE
        return None if is_gone else await compute(_try_decode, kind, event.kv, self._encryptor)

    def _advance(self, revision: int, touched: set[Kind] | None = None) -> None:
        self.revision = max(self.revision, revision)
        if self.revision >= self._due:
            self.ready.set()
        for cache in self._caches.values():
            cache.revision = self.revision
        for kind in self._caches if touched is None else touched & self._caches.keys():
            self._caches[kind].advance(self.revision)
        self._release()

    def _release(self) -> None:
        waiting = []
        for revision, waiter in self._waiters:
            if revision > self.revision:
                waiting.append((revision, waiter))
            elif not waiter.done():
                waiter.set_result(None)
        self._waiters = waiting


def _try_decode(kind: Kind, kv: kv_pb2.KeyValue, encryptor: Encryptor) -> Stored | None:
    """Decode a key-value pair. An undecodable value is logged and yields None, so that the rest is still served."""
    try:
        return decode(kind, kv, encryptor)
    except DecodeError as err:
        log.error(
            "ignored a key whose value is not an object of its kind",
            extra={"key": kv.key.decode(errors="replace"), "cause": str(err)},
        )
        return None


def _is_same(one: Kind, other: Kind) -> bool:
    """Return whether two kinds are equal in all fields, including the fields that ``==`` ignores."""
    return all(getattr(one, field.name) == getattr(other, field.name) for field in dataclasses.fields(Kind))


def _schema(kind: Kind) -> object:
    """Return a custom kind's schema and conversion settings, which determine how its objects are decoded."""
    return kind.custom and (kind.custom.version.schema, kind.custom.conversion)


def _not_found_error() -> ApiError:
    return NotFound("the server could not find the requested resource")


def _store_lost() -> ApiError:
    return Unavailable("this apiserver cannot use its store: connect to another, or try again")


def _stopping() -> ApiError:
    return Unavailable("the apiserver is stopping; connect again")
