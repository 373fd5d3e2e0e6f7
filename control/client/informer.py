"""A cache of the objects of one kind, kept current by list and watch. It calls handlers for every change, in order."""

import asyncio
import builtins
import logging
import random
from collections.abc import Callable
from contextlib import aclosing
from typing import Any

from knarr.concurrency import progress
from knarr.concurrency.backoff import Backoff
from knarr.concurrency.cancellation import keep_cancellation
from knarr.control.api import errors, meta
from knarr.control.api.kinds import type_name
from knarr.control.api.meta import ApiObject
from knarr.control.client.client import Client, WatchEvent
from knarr.control.client.store import IndexFunction, Store

log = logging.getLogger(__name__)

Handler = Callable[[Any | None, Any | None], None]

PAGE = 500
"""The page size for the informer's initial list request."""

BACKOFF = Backoff(0.1, 5.0)
"""The delays before a failed list or watch request is retried."""

_refusals: dict[object, str] = {}
"""The API server's latest rejection message for each informer that is still trying to get its initial list."""


def current_refusal() -> str:
    """If the API server is rejecting any informer's initial list request, return the error message, or else ""."""
    return next(filter(None, _refusals.values()), "")


class Informer[T: ApiObject]:
    """Keeps an up-to-date local cache of the objects that match the selectors.

    Cached objects are shared, so copy an object with ``meta.copy_of`` before changing it.

    Handlers are called as ``handler(old, new)``. ``old`` is None for an added object, and ``new`` is None for a deleted
    object. A handler must not block, and usually just adds a key to a WorkQueue. After a reconnection, handlers are
    called only for objects that have changed. If an object was deleted and created again in the meantime, they are
    called for both steps, so ``old`` and ``new`` always have the same UID.

    If ``is_selector_optional`` is true, ``field_selector`` is dropped when the server does not support it.
    """

    def __init__(
        self,
        client: Client,
        cls: type[T],
        namespace: str | None = None,
        label_selector: str = "",
        field_selector: str = "",
        is_selector_optional: bool = False,
    ) -> None:
        self._is_selector_optional = is_selector_optional
        self._client = client
        self._cls = cls
        self._scope: dict[str, Any] = {
            "namespace": namespace,
            "label_selector": label_selector,
            "field_selector": field_selector,
        }
        self._store: Store[T] = Store()
        self._handlers: list[Handler] = []
        self._synced = asyncio.Event()
        self._logged_failure = ""
        """The failure that was last logged. Repetitions of it are logged at debug level."""
        self.resource_version = ""
        """The resource version that the cache has reached, or an empty string if the objects must be listed first."""

    def add_handler(self, handler: Handler) -> None:
        """Call ``handler`` once for every cached object, and then for every future change."""
        self._handlers.append(handler)
        for obj in self._store.list():
            self._call_handler(handler, None, obj)

    def add_index(self, name: str, function: IndexFunction) -> None:
        """Add an index for ``by_index``. ``function(obj)`` returns the values to index an object under."""
        self._store.add_index(name, function)

    def get(self, key: str) -> T | None:
        """Return the object with the key ``namespace/name`` (``name`` for cluster-scoped kinds), or None."""
        return self._store.get(key)

    def list(self) -> builtins.list[T]:
        """Return all cached objects, sorted by key."""
        return self._store.list()

    def by_index(self, name: str, value: str) -> builtins.list[T]:
        """Return the objects listed under ``value`` in the index ``name``, sorted by key."""
        return self._store.by_index(name, value)

    def count(self, name: str, value: str) -> int:
        """Count the objects listed under ``value`` in the index ``name``."""
        return self._store.count(name, value)

    async def synced(self) -> None:
        """Wait until the first list is complete."""
        with progress.waiting():
            await self._synced.wait()

    @property
    def has_synced(self) -> bool:
        """True once the first list is complete."""
        return self._synced.is_set()

    async def run(self) -> None:
        """List and watch until canceled, and retry after server errors. An exception in a handler propagates."""
        try:
            await self._run()
        finally:
            _refusals.pop(self, None)

    async def _run(self) -> None:
        loop = asyncio.get_running_loop()
        backoff_s = BACKOFF.first_s
        short_watches = 0
        while True:
            started_at = loop.time()
            try:
                with keep_cancellation():
                    if not self.resource_version:
                        await self._list()
                    await self._watch()
            except errors.Expired:
                self.resource_version = ""
            except errors.ApiError as err:
                if loop.time() - started_at > BACKOFF.max_s:  # it worked for a while: this is a new failure
                    backoff_s = BACKOFF.first_s
                    self._logged_failure = ""
                self._log(err, backoff_s)
                if not self.has_synced:
                    _refusals[self] = errors.refusal_of(err)
                await asyncio.sleep(backoff_s * random.uniform(0.5, 1.0))
                backoff_s = BACKOFF.after(backoff_s)
                continue
            # A watch may end, or its version expire, at any time. If that happens several times in a row, pause before
            # the next request.
            short_watches = short_watches + 1 if loop.time() - started_at < BACKOFF.max_s else 0
            if short_watches > 1:
                await asyncio.sleep(BACKOFF.delay_s(short_watches - 1))

    def _log(self, err: errors.ApiError, backoff_s: float) -> None:
        _, kind = type_name(self._cls) or ("", self._cls.__name__)
        fields = {"kind": kind, "cause": err.message, "retry_s": backoff_s}
        level = logging.INFO if isinstance(err, errors.Unavailable | errors.Timeout) else logging.WARNING
        if err.message == self._logged_failure:  # such as a missing permission, which may never be granted
            level = logging.DEBUG
        self._logged_failure = err.message
        log.log(level, "informer failed, will retry", extra=fields)

    async def _list(self) -> None:
        try:
            page = await self._client.list(self._cls, limit=PAGE, **self._scope)
        except errors.BadRequest:
            if not self._is_selector_optional:
                raise
            self._scope["field_selector"] = ""
            page = await self._client.list(self._cls, limit=PAGE, **self._scope)
        objects = {meta.key(obj): obj for obj in page.items}
        version = page.resource_version
        while page.continue_token:
            page = await self._client.list(self._cls, limit=PAGE, continue_token=page.continue_token, **self._scope)
            objects.update((meta.key(obj), obj) for obj in page.items)
        self._replace(objects)
        self.resource_version = version
        self._synced.set()
        _refusals.pop(self, None)

    def _replace(self, objects: dict[str, T]) -> None:
        for key in sorted(self._store.keys() - set(objects)):
            self._notify(self._store.remove(key), None)
        for key in sorted(objects):
            self._put(objects[key])

    async def _watch(self) -> None:
        events = self._client.watch(self._cls, resource_version=self.resource_version, **self._scope)
        async with aclosing(events) as stream:
            async for event in stream:
                self._apply(event)
                self.resource_version = event.resource_version or self.resource_version

    def _apply(self, event: WatchEvent[T]) -> None:
        if event.type in ("ADDED", "MODIFIED"):
            self._put(event.object)
        elif event.type == "DELETED" and self._store.remove(meta.key(event.object)) is not None:
            self._notify(event.object, None)

    def _put(self, obj: T) -> None:
        key = meta.key(obj)
        if (cached := self._store.get(key)) is not None and cached.metadata.uid != obj.metadata.uid:
            self._notify(self._store.remove(key), None)
        old = self._store.put(obj)
        if old is None or _version(old) != _version(obj):
            self._notify(old, obj)

    def _notify(self, old: T | None, new: T | None) -> None:
        for handler in self._handlers:
            self._call_handler(handler, old, new)

    def _call_handler(self, handler: Handler, old: T | None, new: T | None) -> None:
        handler(old, new)


def latest[T: ApiObject](old: T | None, new: T | None) -> T:
    """Return ``new``, or ``old`` if the object was deleted."""
    obj = new if new is not None else old
    assert obj is not None
    return obj


def _version(obj: ApiObject) -> str:
    return obj.metadata.resourceVersion
