"""The read verbs: get, list and watch. Lists and watches are served from the watch caches.

Consistency: a list shows every write that was answered before it began. The caches follow one etcd watch, so together
they show one revision; a list asks the store for its revision and waits until the caches have reached it.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from itertools import zip_longest
from typing import Any

from control.api import errors, selectable, selectors
from control.api.kind import STORED
from control.api.kinds import MEASURED, REVIEWS, Kind
from control.api.validation import names
from control.api.validation.faults import quoted
from control.apiserver.auth.revoked import check_caller
from control.apiserver.objects import scale
from control.apiserver.objects.components import component_statuses
from control.apiserver.store.backends import Elsewhere
from control.apiserver.store.cache import Change, Cursor
from control.apiserver.store.feed import Feed
from control.apiserver.store.journal import Journal
from control.apiserver.store.storage import PAGE, Past, Storage, Stored, key_of, prefix_of
from control.apiserver.store.tokens import LATEST, decode_token, encode_token
from knarr.offload import compute
from protos.etcd.rpc_pb2 import StatusResponse
from protos.k8s.autoscaling_v1_pb2 import Scale
from protos.k8s.core_v1_pb2 import Node
from protos.knarr.insight_pb2 import Span

TOKEN_S = 300.0
"""How long a list can be continued, seconds. The store may know its version for longer, but Kubernetes promises no more
than this. So a program meets the error here, and not only in production."""
TOO_OLD = (
    "the continue token is too old for a consistent list: start the list again without it, or go on with the token in "
    "this answer. The rest of the list then shows the objects as they are now, not as they were at its beginning"
)

FRESH_S = 0.25
"""How long a list waits for the watch cache to catch up with the store before it reads the store itself, seconds."""
CERTAIN_S = 3.0
"""How long a refusal waits for the watch cache: nothing else can tell whether it is right. Seconds."""

BOOKMARK_S = 30.0
"""How often a watch without events gets a bookmark, seconds."""
TERMS_MAX = 256
"""The most conditions of a request's selectors: each is checked for every object. ``in (...)`` is one, however long."""


@dataclass(frozen=True)
class Selection:
    """Which objects of a kind: namespace ("" is all), labels, fields."""

    kind: Kind
    namespace: str
    labels: selectors.Selector
    fields: selectors.FieldSelector

    @property
    def everything(self) -> bool:
        """Whether there are no selectors."""
        return self.labels.everything and not self.fields.terms

    def matches(self, obj: Any) -> bool:
        """Whether an object of the kind and namespace meets both selectors."""
        return self.everything or (
            self.labels.matches(obj.metadata.labels) and selectable.matches(self.kind, self.fields, obj)
        )

    @property
    def topic(self) -> str:
        """The field selector for one name, or for the pods of one node; "" if there is none."""
        for field in ("metadata.name", *(("spec.nodeName",) if self.kind.native == "Pod" else ())):
            if wanted := self.fields.required(field):
                return f"{field}={wanted}"
        return ""

    @property
    def prefix(self) -> str:
        """The key prefix that holds all candidates."""
        return prefix_of(self.kind, self.namespace)

    @property
    def narrow_prefix(self) -> str:
        """The same, with the name that the field selector asks for if the keys have it next."""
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
        raise errors.BadRequest(f"{kind.resource} are not in a namespace: leave it empty")
    return Selection(kind, namespace, labels, fields)


def _check_labels(selector: selectors.Selector) -> None:
    """No object has labels with other keys and values. Raises SelectorError."""
    template = "unable to parse requirement: {}: Invalid value: {}: {}"
    for term in selector.requirements:
        if problems := names.qualified(term.key):
            raise selectors.SelectorError(template.format("<nil>", quoted(term.key), "; ".join(problems)))
        for index, value in enumerate(sorted(term.values)):
            if term.op in ("Gt", "Lt") and selectors.number(value) is None:
                rule = "for 'Gt', 'Lt' operators, the value must be an integer"
                raise selectors.SelectorError(template.format(f"values[{index}]", quoted(value), rule))
            if problems := names.label_value(value):
                raise selectors.SelectorError(
                    template.format(f"values[{index}][{term.key}]", quoted(value), "; ".join(problems))
                )


@dataclass(frozen=True)
class Listing:
    """The result of a list."""

    items: list[Any]
    revision: int
    continue_token: str = ""
    remaining: int = 0


@dataclass(frozen=True)
class Event:
    """One event of a watch. ``change`` is None for a bookmark and for an object that existed before (``initial``).

    A watch from ``revision`` continues after the event.
    """

    type: str
    revision: int
    change: Change | None = None
    initial: Any | None = None
    initial_end: bool = False


Measure = Callable[[Kind], Awaitable[list[Any]]]
"""Returns all objects of a kind that is measured, not stored: the usage of nodes and pods."""


Spans = Callable[[Node, str], Awaitable[Sequence[Span]]]
"""Returns the last calls of a node's kubelet for the pod with a uid."""


async def _no_spans(node: Node, uid: str) -> Sequence[Span]:
    return ()


async def _nothing(kind: Kind) -> list[Any]:
    return []


class Reader:
    """The read verbs, for every kind. ``main.py`` sets ``measure`` and ``spans``, which ask the nodes."""

    def __init__(self, storage: Storage, feed: Feed) -> None:
        self._storage, self.feed = storage, feed
        self.measure: Measure = _nothing
        self.spans: Spans = _no_spans
        self.elsewhere: Elsewhere | None = None
        self.kept_s = 300.0
        """How much history the compaction leaves, seconds."""

    async def get(self, kind: Kind, namespace: str, name: str) -> Any:
        """The current state of one object. Raises NotFound."""
        if kind in MEASURED:
            matches = [one for one in await self._measured(kind, namespace) if one.metadata.name == name]
            if not matches:
                raise errors.not_found(kind, name)
            return matches[0]
        return (await self._read(kind, namespace, name)).obj

    async def get_scale(self, kind: Kind, namespace: str, name: str) -> Scale:
        """The Scale of a workload. Raises NotFound, MethodNotAllowed."""
        require_scale(kind)
        return scale.to_scale(kind, await self.get(kind, namespace, name))

    async def revision(self) -> int:
        """The store's revision now: at or above that of every acknowledged write."""
        return await self._storage.revision()

    @property
    def journal(self) -> Journal:
        """The journal has the author and the time of each write."""
        return self._storage.journal

    async def oldest_revision(self) -> int:
        """The oldest revision that the store still has."""
        return await self._storage.oldest()

    async def past(self, kind: Kind, namespace: str, name: str) -> tuple[list[Past], int]:
        """The versions of an object, the oldest first, and the oldest revision that the store has. None: never seen."""
        check_stored(kind)
        _check_scope(kind, namespace, name)
        return await self._storage.history(kind, key_of(kind, namespace, name))

    async def store_status(self) -> StatusResponse:
        """The state of the store's member that this server uses."""
        return await self._storage.status()

    async def disk_trouble(self) -> str:
        """That member's message while it waits for space; else empty."""
        return await self._storage.disk_trouble()

    async def has_caught_up(self, seen: int) -> bool:
        """Whether the caches were behind the store at revision ``seen`` of them, and are no longer."""
        try:
            return seen < (now := await self._storage.revision()) and await self.feed.reach(now, CERTAIN_S)
        except errors.ApiError:
            return False

    async def _read(self, kind: Kind, namespace: str, name: str) -> Stored:
        check_stored(kind)
        _check_scope(kind, namespace, name)
        stored = await self._storage.get(kind, key_of(kind, namespace, name))
        if stored is None:
            raise errors.not_found(kind, name)
        return stored

    def _cached(self, kind: Kind, namespace: str, name: str) -> Stored | None:
        """The object as the watch cache has it, which may be outdated. None: read it from the store."""
        if kind.custom or kind.source != STORED:
            return None
        _check_scope(kind, namespace, name)
        return self.feed.cache(kind).stored(key_of(kind, namespace, name))

    async def _measured(self, kind: Kind, namespace: str) -> list[Any]:
        """The measured objects of a namespace, or of all if it is "". Asks the server behind an API service for
        them, or else the current nodes."""
        await self._fresh("")
        if kind.native == "ComponentStatus":
            return await component_statuses(self.feed, self._storage)
        metrics = None if self.elsewhere is None else await self.elsewhere.measured(kind)
        if metrics is None:
            metrics = await self.measure(kind)
        return [one for one in metrics if namespace in ("", one.metadata.namespace)]

    async def list(
        self, chosen: Selection, limit: int = 0, token: str = "", resource_version: str = "", match: str = ""
    ) -> Listing:
        """The chosen objects in key order, at one revision. Raises Expired for a token or version that is too old.

        ``match`` "Exact": as they were at ``resource_version``. Else this is the oldest version that will do.
        """
        if chosen.kind in MEASURED:
            metrics = await self._measured(chosen.kind, chosen.namespace)
            return Listing([one for one in metrics if chosen.matches(one)], self.feed.revision)
        check_stored(chosen.kind)
        if token:
            revision, start = decode_token(token)
            try:
                if 0 < revision < self.journal.horizon(TOKEN_S):
                    raise errors.Expired(TOO_OLD)
                return await self._list_at(chosen, limit, 0 if revision == LATEST else revision, chosen.prefix + start)
            except errors.Expired as err:
                raise errors.Expired(TOO_OLD, continue_token=encode_token(LATEST, start)) from err
        if match and (not resource_version or match not in ("Exact", "NotOlderThan")):
            raise errors.BadRequest(
                f"resourceVersionMatch {match!r} needs a resourceVersion, and is Exact or NotOlderThan"
            )
        if match == "Exact":
            return await self._list_at(chosen, limit, await self._reached(resource_version), chosen.prefix)
        revision = self.feed.revision if await self._fresh(resource_version) else 0
        return await self._list_at(chosen, limit, revision, chosen.prefix)

    async def _reached(self, resource_version: str) -> int:
        """A version that the store has reached. Raises BadRequest."""
        wanted = parse_version(resource_version)
        if not 0 < wanted <= await self._storage.revision():
            raise errors.BadRequest(f"resource version {wanted} is in the future, or 0: give back one of the server")
        return wanted

    async def _fresh(self, resource_version: str) -> bool:
        """Wait until the caches have reached ``resource_version``: "" is the latest, "0" any. False: they have not."""
        if resource_version == "0":
            return self.feed.ready.is_set()
        wanted = parse_version(resource_version) if resource_version else await self._storage.revision()
        if await self.feed.reach(wanted, FRESH_S):
            return self.feed.ready.is_set()
        if resource_version and wanted > await self._storage.revision():
            raise errors.Timeout(
                f"Too large resource version: {wanted}, current: {self.feed.revision}",
                errors.Details(causes=(errors.Cause("ResourceVersionTooLarge", ""),), retry_after_seconds=1),
            )
        return False

    async def _list_at(self, chosen: Selection, limit: int, revision: int, start: str) -> Listing:
        """A page as it was at ``revision`` (0: the latest), from the watch cache if that still knows it."""
        cache, known = self.feed.cache(chosen.kind), None
        # A webhook converts custom objects before selectors look at them, but no former versions in the cache.
        if revision == self.feed.revision or chosen.everything or not chosen.kind.custom:
            known = cache.items_at(
                chosen.narrow_prefix, start, revision, limit + 1 if limit and chosen.everything else 0
            )
        if known is None:
            return await self._page(chosen, limit, revision, start)
        matching = known if chosen.everything else await compute(_matching, chosen, known)
        if not limit or len(matching) <= limit:
            return Listing([item.obj for item in matching], revision)
        page, count = (
            matching[:limit],
            cache.count_at(chosen.prefix, start, revision) if chosen.everything else len(matching),
        )
        token = encode_token(revision, _after(chosen, page[-1].key))
        return Listing([item.obj for item in page], revision, token, count - limit)

    async def _page(self, chosen: Selection, limit: int, revision: int, start: str) -> Listing:
        """A page read from the store itself at ``revision`` (0: the latest)."""
        items: list[Stored] = []
        while True:
            size = min(PAGE, limit + 1) if limit else PAGE
            page = await self._storage.page(chosen.kind, chosen.prefix, start, size, revision)
            revision = page.revision
            items += await compute(_matching, chosen, page.items)
            if limit and len(items) > limit:
                token = encode_token(revision, _after(chosen, items[limit - 1].key))
                remaining = page.count - limit if chosen.everything else 0
                return Listing([item.obj for item in items[:limit]], revision, token, remaining)
            if not page.more:
                return Listing([item.obj for item in items], revision)
            start = page.items[-1].key + "\0"

    async def scan(self, chosen: Selection) -> Listing:
        """The chosen objects, read from the store. Works for kinds that are not served, too."""
        return await self._page(chosen, 0, 0, chosen.prefix)

    async def watch(
        self, chosen: Selection, resource_version: str, bookmarks: bool, send_initial: bool
    ) -> AsyncGenerator[Event, None]:
        """Changes after ``resource_version``; without one ("" or "0") the existing objects first. Never ends by itself.

        Raises Expired when the version is too old, or the watcher too slow.
        """
        check_stored(chosen.kind)
        cache = self.feed.cache(chosen.kind)
        if resource_version in ("", "0") or send_initial:
            await self._fresh(resource_version if resource_version != "0" else "0")
            await self.feed.ready.wait()
            since = self.feed.revision
            cursor = cache.cursor(since, chosen.topic)
            existing = cache.items_at(chosen.narrow_prefix, "", since) or []
            for item in await compute(_matching, chosen, existing):
                yield Event("ADDED", item.revision, initial=item.obj)
            if send_initial:
                yield Event("BOOKMARK", since, initial_end=True)
        else:
            await self.feed.ready.wait()
            since = parse_version(resource_version)
            cursor = cache.cursor(since, chosen.topic)
        async with aclosing(self._follow(chosen, cursor, since, bookmarks)) as events:
            async for event in events:
                yield event

    async def _follow(
        self, chosen: Selection, cursor: Cursor, place: int, bookmarks: bool
    ) -> AsyncGenerator[Event, None]:
        loop, sent_revision = asyncio.get_running_loop(), 0
        due = loop.time() + BOOKMARK_S
        while True:
            check_caller(self.feed)
            changes = cursor.take()
            for change, following in zip_longest(changes, changes[1:]):
                type_ = event_type(chosen, change)
                if type_:
                    # The store can delete many keys in one revision. Who continues after the first must get the others,
                    # so all but the last event have the revision of the one before them.
                    if following is None or following.revision != change.revision:
                        place = sent_revision = change.revision
                    yield Event(type_, place, change)
            await cursor.wait(due - loop.time())
            if loop.time() >= due:
                due = loop.time() + BOOKMARK_S
                if bookmarks and not cursor.behind and self.feed.revision > sent_revision:
                    place = sent_revision = self.feed.revision
                    yield Event("BOOKMARK", sent_revision)


def _matching(chosen: Selection, items: Sequence[Stored]) -> list[Stored]:
    return [item for item in items if chosen.matches(item.obj)]


def event_type(chosen: Selection, change: Change) -> str:
    """The type of a watch event for a selection, which objects enter and leave; "" if it does not show the change."""
    if not change.key.startswith(chosen.prefix):
        return ""
    is_in = change.now is not None and chosen.matches(change.now)
    was_in = change.before is not None and chosen.matches(change.before)
    if is_in:
        return "MODIFIED" if was_in else "ADDED"
    return "DELETED" if was_in else ""


def check_subresource(kind: Kind, subresource: str) -> None:
    if subresource and subresource not in kind.subresources:
        raise errors.MethodNotAllowed(f"{kind.resource} have no subresource {subresource!r}", errors.about(kind))


def check_stored(kind: Kind) -> None:
    """Raise MethodNotAllowed for kinds that are not stored: measured ones and reviews."""
    if kind in REVIEWS:
        raise errors.MethodNotAllowed(f"{kind.resource} can only be created", errors.about(kind))
    if kind in MEASURED:
        raise errors.MethodNotAllowed(
            f"{kind.resource} are measured: they can only be got and listed", errors.about(kind)
        )


def require_scale(kind: Kind) -> None:
    check_subresource(kind, "scale")


def _check_scope(kind: Kind, namespace: str, name: str) -> None:
    if not name or "/" in name or "\0" in name:
        raise errors.BadRequest(f"a {kind.kind} is named by one name without a slash, got {name!r}")
    if kind.namespaced and not namespace:
        raise errors.BadRequest(f"{kind.resource} {name!r}: say the namespace, it is required for this kind")
    if "/" in namespace or "\0" in namespace:
        raise errors.BadRequest(f"{namespace!r} is not the name of a namespace")
    if namespace and not kind.namespaced:
        raise errors.BadRequest(f"{kind.resource} {name!r}: leave the namespace empty, the kind is cluster-scoped")


def _after(chosen: Selection, key: str) -> str:
    return key.removeprefix(chosen.prefix) + "\0"


def parse_version(text: str) -> int:
    """A resourceVersion as a number. Raises BadRequest."""
    version = selectors.number(text)
    if version is None or not text.isdigit():
        message = f'strconv.ParseUint: parsing "{text[:40]}": invalid syntax'
        raise errors.BadRequest(f'invalid resource version: resourceVersion: Invalid value: "{text[:40]}": {message}')
    return version
