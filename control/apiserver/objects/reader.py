"""The read verbs: get, list and watch. Lists and watches are served from the watch caches.

Consistency: a list shows every write that was acknowledged before it began. The caches follow one etcd watch, so they
all show the same revision; a list reads the store's revision and waits until the caches have reached it.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from itertools import zip_longest
from typing import Any

from knarr.concurrency.cpu_budget import check_budget
from knarr.concurrency.offload import compute
from knarr.control.api import errors, selectable
from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import go_quote
from knarr.control.api.formats import selectors
from knarr.control.api.kind import STORED, Kind
from knarr.control.api.kinds import MEASURED, REVIEWS
from knarr.control.api.meta import ApiObject
from knarr.control.apiserver.auth.revocation import check_caller
from knarr.control.apiserver.objects import scale
from knarr.control.apiserver.objects.component_status import component_statuses
from knarr.control.apiserver.store.backends import ExtensionServers
from knarr.control.apiserver.store.cache import Change, Cursor
from knarr.control.apiserver.store.continue_tokens import LATEST, decode_token, encode_token
from knarr.control.apiserver.store.conversion import has_webhook
from knarr.control.apiserver.store.feed import Feed
from knarr.control.apiserver.store.journal import Journal
from knarr.control.apiserver.store.storage import PAGE, Past, Storage, Stored, key_of, prefix_of
from knarr.protos.etcd.rpc_pb2 import StatusResponse
from knarr.protos.k8s.autoscaling_v1_pb2 import Scale
from knarr.protos.k8s.core_v1_pb2 import Node
from knarr.protos.knarr.insight_pb2 import Span

TOKEN_S = 300.0
"""The lifetime of a continue token in seconds.

The store may keep revisions longer. The limit matches Kubernetes, so that programs hit it before production.
"""
TOO_OLD = (
    "the continue token is too old for a consistent list: restart the list without it, or continue with the token in "
    "this response. The rest of the list then shows the objects as they are now, not as they were at its beginning"
)

FRESH_S = 0.25
"""How many seconds a list request waits for the watch cache to catch up before reading directly from the store."""
CONFIRM_S = 3.0
"""The seconds to wait for a lagging watch cache, so that a rejected request can be retried with fresh data."""

BOOKMARK_S = 30.0
"""The interval between watch bookmarks, in seconds."""
TERMS_MAX = 1024
"""The maximum number of requirements in a request's label and field selectors together."""


@dataclass(frozen=True)
class Selection:
    """The kind, namespace and selectors of a list or watch request. An empty namespace means all namespaces."""

    kind: Kind
    namespace: str
    labels: selectors.Selector
    fields: selectors.FieldSelector

    @property
    def everything(self) -> bool:
        """Whether there are no selectors."""
        return self.labels.everything and not self.fields.terms

    def matches(self, obj: ApiObject) -> bool:
        """Whether an object of the kind and namespace meets both selectors."""
        return self.everything or (
            self.labels.matches(obj.metadata.labels) and selectable.matches(self.kind, self.fields, obj)
        )

    @property
    def topic(self) -> str:
        """The key under which the watch cache indexes this watch, such as ``spec.nodeName=a``, or an empty string."""
        for field in ("metadata.name", *(("spec.nodeName",) if self.kind.native == "Pod" else ())):
            if value := self.fields.required(field):
                return f"{field}={value}"
        return ""

    @property
    def prefix(self) -> str:
        """The storage key prefix for the selected kind and namespace."""
        return prefix_of(self.kind, self.namespace)

    @property
    def narrow_prefix(self) -> str:
        """The storage key prefix, extended by the object's name where the field selector makes that possible."""
        is_next = self.namespace or not self.kind.namespaced
        return self.prefix + ((is_next and self.fields.required("metadata.name")) or "")


def select(kind: Kind, namespace: str, label_selector: str, field_selector: str) -> Selection:
    """Read the selectors of a request. Raises BadRequest."""
    try:
        labels = selectors.parse_labels(label_selector)
        _check_labels(labels)
        fields = selectable.parse_for(kind, field_selector)
    except selectors.SelectorError as err:
        raise errors.BadRequest(str(err)) from err
    if len(labels.requirements) + len(fields.terms) > TERMS_MAX:
        raise errors.BadRequest(f"selectors may have at most {TERMS_MAX} conditions: join values by 'in' or 'notin'")
    if namespace and not kind.namespaced:
        raise errors.BadRequest(f"{kind.resource} are not namespaced: leave the namespace empty")
    return Selection(kind, namespace, labels, fields)


def _check_labels(selector: selectors.Selector) -> None:
    """Reject keys and values that are not valid in labels. Raises SelectorError."""
    template = "unable to parse requirement: {}: Invalid value: {}: {}"
    for term in selector.requirements:
        if problems := names.qualified(term.key):
            raise selectors.SelectorError(template.format("<nil>", go_quote(term.key), "; ".join(problems)))
        for index, value in enumerate(sorted(term.values)):
            if term.op in ("Gt", "Lt") and selectors.number(value) is None:
                rule = "for 'Gt', 'Lt' operators, the value must be an integer"
                raise selectors.SelectorError(template.format(f"values[{index}]", go_quote(value), rule))
            if problems := names.label_value(value):
                raise selectors.SelectorError(
                    template.format(f"values[{index}][{term.key}]", go_quote(value), "; ".join(problems))
                )


@dataclass(frozen=True)
class Listing:
    """The result of a list request."""

    items: list[Any]
    revision: int
    continue_token: str = ""
    remaining: int = 0


@dataclass(frozen=True)
class Event:
    """A watch event. A client can resume after the event by watching from ``revision``.

    ``initial`` is set for an object that existed when the watch began, and ``change`` is set for a later change.
    Bookmarks have neither.
    """

    type: str
    revision: int
    change: Change | None = None
    initial: Any | None = None
    initial_end: bool = False


Measure = Callable[[Kind], Awaitable[list[Any]]]
"""A function that returns all NodeMetrics or all PodMetrics."""


Spans = Callable[[Node, str], Awaitable[Sequence[Span]]]
"""A function that takes a node and a pod UID, and returns the kubelet's recent runtime calls for the pod."""


async def _no_spans(node: Node, uid: str) -> Sequence[Span]:
    return ()


async def _no_measurements(kind: Kind) -> list[Any]:
    return []


class Reader:
    """Implements get, list and watch for every kind."""

    def __init__(self, storage: Storage, feed: Feed) -> None:
        self._storage = storage
        self.feed = feed
        self.measure: Measure = _no_measurements
        self.spans: Spans = _no_spans
        self.extension_servers: ExtensionServers | None = None
        self.retention_s = 300.0
        """How much history compaction retains, in seconds."""

    async def get(self, kind: Kind, namespace: str, name: str) -> Any:
        """The current state of one object. Raises NotFound."""
        if kind in MEASURED:
            matches = [obj for obj in await self._list_measured(kind, namespace) if obj.metadata.name == name]
            if not matches:
                raise errors.not_found(kind, name)
            return matches[0]
        return (await self._read(kind, namespace, name)).obj

    async def get_scale(self, kind: Kind, namespace: str, name: str) -> Scale:
        """The Scale of a workload. Raises NotFound, MethodNotAllowed."""
        require_scale(kind)
        return scale.to_scale(kind, await self.get(kind, namespace, name))

    async def revision(self) -> int:
        """Return the store's current revision, which includes every acknowledged write."""
        return await self._storage.revision()

    @property
    def journal(self) -> Journal:
        """The journal that records the author and time of each write."""
        return self._storage.journal

    async def oldest_revision(self) -> int:
        """The oldest revision that the store still has."""
        return await self._storage.oldest()

    async def past(self, kind: Kind, namespace: str, name: str) -> tuple[list[Past], int]:
        """The versions of an object, oldest first (empty if there are none), and the store's oldest revision."""
        check_stored(kind)
        _check_scope(kind, namespace, name)
        return await self._storage.history(kind, key_of(kind, namespace, name))

    async def store_status(self) -> StatusResponse:
        """Return the status of the store member that this server is connected to."""
        return await self._storage.status()

    async def disk_trouble(self) -> str:
        """Return the store's "disk full" message, or an empty string if there is none."""
        return await self._storage.disk_trouble()

    async def has_caught_up(self, seen: int) -> bool:
        """Wait for the caches to catch up with the store, and return whether they did.

        Return False without waiting if the store has not advanced past revision ``seen``.
        """
        try:
            return seen < (now := await self._storage.revision()) and await self.feed.reach(now, CONFIRM_S)
        except errors.ApiError:
            return False

    async def _read(self, kind: Kind, namespace: str, name: str) -> Stored:
        check_stored(kind)
        _check_scope(kind, namespace, name)
        stored = await self._storage.get(kind, key_of(kind, namespace, name))
        if stored is None:
            raise errors.not_found(kind, name)
        return stored

    def _get_cached(self, kind: Kind, namespace: str, name: str) -> Stored | None:
        """Return the possibly outdated object from the watch cache, or None if it must be read from the store."""
        if kind.source != STORED or has_webhook(kind):  # the cache may hold another version
            return None
        _check_scope(kind, namespace, name)
        return self.feed.stored(kind, key_of(kind, namespace, name))

    async def _list_measured(self, kind: Kind, namespace: str) -> list[Any]:
        """List metrics or ComponentStatus objects, which are computed on demand. An empty namespace means all
        namespaces.

        Metrics come from an extension API server if one is registered, and otherwise from the nodes.
        """
        await self._fresh("")
        if kind.native == "ComponentStatus":
            return await component_statuses(self.feed, self._storage)
        metrics = None if self.extension_servers is None else await self.extension_servers.measured(kind)
        if metrics is None:
            metrics = await self.measure(kind)
        return [obj for obj in metrics if namespace in ("", obj.metadata.namespace)]

    async def list(
        self, selection: Selection, limit: int = 0, token: str = "", resource_version: str = "", match: str = ""
    ) -> Listing:
        """List the selected objects in key order. Raises Expired if the token or version is too old.

        The result is at least as recent as ``resource_version``, or exactly at that version if ``match`` is "Exact".
        """
        if selection.kind in MEASURED:
            metrics = await self._list_measured(selection.kind, selection.namespace)
            return Listing([obj for obj in metrics if selection.matches(obj)], self.feed.revision)
        check_stored(selection.kind)
        if token:
            revision, start = decode_token(token)
            try:
                if 0 < revision < self.journal.horizon(TOKEN_S):
                    raise errors.Expired(TOO_OLD)
                return await self._list_at(
                    selection, limit, 0 if revision == LATEST else revision, selection.prefix + start
                )
            except errors.Expired as err:
                raise errors.Expired(TOO_OLD, continue_token=encode_token(LATEST, start)) from err
        if match and (not resource_version or match not in ("Exact", "NotOlderThan")):
            raise errors.BadRequest(
                f"resourceVersionMatch {match!r} needs a resourceVersion, and is Exact or NotOlderThan"
            )
        if match == "Exact":
            return await self._list_at(
                selection, limit, await self._require_reached(resource_version), selection.prefix
            )
        revision = self.feed.revision if await self._fresh(resource_version) else 0
        return await self._list_at(selection, limit, revision, selection.prefix)

    async def _require_reached(self, resource_version: str) -> int:
        """Parse a resourceVersion. Raises BadRequest if it is 0 or newer than the store's revision."""
        requested = parse_version(resource_version)
        if not 0 < requested <= await self._storage.revision():
            raise errors.BadRequest(
                f"resource version {requested} is in the future, or 0: use one that the server returned"
            )
        return requested

    async def _fresh(self, resource_version: str) -> bool:
        """Wait briefly for the caches to reach ``resource_version``, and return whether they did.

        An empty string means the latest version, and "0" means any version.
        """
        if resource_version == "0":
            return self.feed.ready.is_set()
        requested = parse_version(resource_version) if resource_version else await self._storage.revision()
        if await self.feed.reach(requested, FRESH_S):
            return self.feed.ready.is_set()
        if resource_version and requested > await self._storage.revision():
            raise errors.Timeout(
                f"Too large resource version: {requested}, current: {self.feed.revision}",
                errors.Details(causes=(errors.Cause("ResourceVersionTooLarge", ""),), retry_after_seconds=1),
            )
        return False

    async def _list_at(self, selection: Selection, limit: int, revision: int, start: str) -> Listing:
        """Return a page of objects at ``revision``, using the watch cache if possible. Revision 0 means the latest."""
        cache = self.feed.cache(selection.kind)
        cached = None
        limit = min(limit, 2**31)  # a client may pass the largest int64, to which nothing can be added
        # A webhook converts custom objects before selectors are applied, but not their past versions in the cache.
        if revision == self.feed.revision or selection.everything or not selection.kind.custom:
            cached = cache.items_at(
                selection.narrow_prefix, start, revision, limit + 1 if limit and selection.everything else 0
            )
        if cached is None:
            return await self._page(selection, limit, revision, start)
        matching = cached if selection.everything else await compute(_filter_matching, selection, items=cached)
        if not limit or len(matching) <= limit:
            return Listing([item.obj for item in matching], revision)
        page = matching[:limit]
        count = cache.count_at(selection.prefix, start, revision) if selection.everything else len(matching)
        token = encode_token(revision, _after(selection, page[-1].key))
        return Listing([item.obj for item in page], revision, token, count - limit)

    async def _page(self, selection: Selection, limit: int, revision: int, start: str) -> Listing:
        """Read a page of objects at ``revision`` directly from the store. Revision 0 means the latest."""
        items: list[Stored] = []
        while True:
            size = min(PAGE, limit + 1) if limit else PAGE
            page = await self._storage.page(selection.kind, selection.prefix, start, size, revision)
            revision = page.revision
            items += await compute(_filter_matching, selection, items=page.items)
            if limit and len(items) > limit:
                token = encode_token(revision, _after(selection, items[limit - 1].key))
                remaining = page.count - limit if selection.everything else 0
                return Listing([item.obj for item in items[:limit]], revision, token, remaining)
            if not page.more:
                return Listing([item.obj for item in items], revision)
            start = page.items[-1].key + "\0"

    async def scan(self, selection: Selection) -> Listing:
        """The selected objects, read from the store. Also works for kinds that are not served."""
        return await self._page(selection, 0, 0, selection.prefix)

    async def watch(
        self, selection: Selection, resource_version: str, bookmarks: bool, send_initial: bool
    ) -> AsyncGenerator[Event]:
        """Yield the changes after ``resource_version`` indefinitely.

        If the version is empty or "0", the existing objects are yielded first. Raises Expired if the version is too old
        or the watcher falls too far behind.
        """
        check_stored(selection.kind)
        cache = self.feed.cache(selection.kind)
        if resource_version in ("", "0") or send_initial:
            await self._fresh(resource_version if resource_version != "0" else "0")
            await self.feed.ready.wait()
            since = self.feed.revision
            cursor = cache.cursor(since, selection.topic)
            existing = cache.items_at(selection.narrow_prefix, "", since) or []
            for item in await compute(_filter_matching, selection, items=existing):
                yield Event("ADDED", item.revision, initial=item.obj)
            if send_initial:
                yield Event("BOOKMARK", since, initial_end=True)
        else:
            await self.feed.ready.wait()
            since = parse_version(resource_version)
            cursor = cache.cursor(since, selection.topic)
        async with aclosing(self._follow(selection, cursor, since, bookmarks)) as events:
            async for event in events:
                yield event

    async def _follow(
        self, selection: Selection, cursor: Cursor, position: int, bookmarks: bool
    ) -> AsyncGenerator[Event]:
        loop = asyncio.get_running_loop()
        sent_revision = 0
        due = loop.time() + BOOKMARK_S
        while True:
            check_caller(self.feed)
            changes = cursor.take()
            for change, following in zip_longest(changes, changes[1:]):
                type_ = event_type(selection, change)
                if type_:
                    # The store can delete many keys in one revision. A client that resumes after the first must get the
                    # others, so all but the last event carry the previous revision.
                    if following is None or following.revision != change.revision:
                        position = sent_revision = change.revision
                    yield Event(type_, position, change)
            await cursor.wait(due - loop.time())
            if loop.time() >= due:
                due = loop.time() + BOOKMARK_S
                if bookmarks and not cursor.behind and self.feed.revision > sent_revision:
                    position = sent_revision = self.feed.revision
                    yield Event("BOOKMARK", sent_revision)


def _filter_matching(selection: Selection, *, items: Sequence[Stored]) -> list[Stored]:
    """Return the items that match ``selection``. ``items`` is keyword-only so that ``compute`` skips its size check."""
    matching = []
    for item in items:
        check_budget()
        if selection.matches(item.obj):
            matching.append(item)
    return matching


def event_type(selection: Selection, change: Change) -> str:
    """Return ADDED, MODIFIED or DELETED for a change as seen through ``selection``, or "" if it is filtered out."""
    if not change.key.startswith(selection.prefix):
        return ""
    is_in = change.now is not None and selection.matches(change.now)
    was_in = change.before is not None and selection.matches(change.before)
    if is_in:
        return "MODIFIED" if was_in else "ADDED"
    return "DELETED" if was_in else ""


def check_subresource(kind: Kind, subresource: str) -> None:
    if subresource and subresource not in kind.subresources:
        raise errors.MethodNotAllowed(f"{kind.resource} have no subresource {subresource!r}", errors.about(kind))


def check_stored(kind: Kind) -> None:
    """Raise MethodNotAllowed for kinds that are not stored, such as metrics and access reviews."""
    if kind in REVIEWS:
        raise errors.MethodNotAllowed(f"{kind.resource} can only be created", errors.about(kind))
    if kind in MEASURED:
        raise errors.MethodNotAllowed(
            f"{kind.resource} are measured: they support only get and list", errors.about(kind)
        )


def require_scale(kind: Kind) -> None:
    check_subresource(kind, "scale")


def _check_scope(kind: Kind, namespace: str, name: str) -> None:
    if not name or "/" in name or "\0" in name:
        raise errors.BadRequest(f"the name of a {kind.kind} must not be empty or contain a slash, got {name!r}")
    if kind.namespaced and not namespace:
        raise errors.BadRequest(f"{kind.resource} {name!r}: specify the namespace, it is required for this kind")
    if "/" in namespace or "\0" in namespace:
        raise errors.BadRequest(f"{namespace!r} is not the name of a namespace")
    if namespace and not kind.namespaced:
        raise errors.BadRequest(f"{kind.resource} {name!r}: leave the namespace empty, the kind is cluster-scoped")


def _after(selection: Selection, key: str) -> str:
    return key.removeprefix(selection.prefix) + "\0"


def parse_version(text: str) -> int:
    """A resourceVersion as a number. Raises BadRequest."""
    version = selectors.number(text)
    if version is None or not text.isdigit():
        message = f'strconv.ParseUint: parsing "{text[:40]}": invalid syntax'
        raise errors.BadRequest(f'invalid resource version: resourceVersion: Invalid value: "{text[:40]}": {message}')
    return version
