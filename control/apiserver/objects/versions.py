"""Serve kinds in API versions other than the storage version, by converting requests and responses.

Defaulting, admission and validation see only the storage version. Custom kinds with a conversion webhook are an
exception. The storage layer converts their objects, and this module converts only the objects read from the watch
caches.
"""

import builtins
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing
from dataclasses import replace
from typing import Any

from knarr.control.api import errors
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.kind import Kind, load
from knarr.control.api.kinds import stored_kind
from knarr.control.api.meta import ApiObject
from knarr.control.api.serialization.decode import DecodeError
from knarr.control.apiserver.identity import LOCAL, User
from knarr.control.apiserver.objects.reader import Event, Listing, Selection, event_type, select
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.objects.writer import NOW, DeleteOptions
from knarr.control.apiserver.objects.writes import WriteOptions
from knarr.control.apiserver.store.conversion import ConvertingStorage, has_webhook
from knarr.control.apiserver.store.storage import key_of


class VersionedRegistry(Registry):
    """A Registry that converts objects between the requested API version and the storage version."""

    _storage: ConvertingStorage

    async def get(self, kind: Kind, namespace: str, name: str) -> Any:
        """The current state of one object. Raises NotFound."""
        return to_served_version(kind, await super().get(stored_kind(kind), namespace, name))

    async def list(
        self, selection: Selection, limit: int = 0, token: str = "", resource_version: str = "", match: str = ""
    ) -> Listing:
        """The selected objects in key order, at one revision. Raises Expired for a token or version that is too old."""
        if has_webhook(selection.kind) and not selection.everything:  # the selectors apply to the requested version
            await self._fresh(resource_version)
            await self._convert_cached(selection)
        page = await super().list(_stored_selection(selection), limit, token, resource_version, match)
        if has_webhook(selection.kind):
            return replace(page, items=await self._from_cache(selection.kind, page.items))
        if not selection.kind.stored_as:
            return page
        return replace(page, items=[to_served_version(selection.kind, obj) for obj in page.items])

    def watch(
        self, selection: Selection, resource_version: str, bookmarks: bool, send_initial: bool
    ) -> AsyncGenerator[Event]:
        """Yield the changes after ``resource_version``. If it is empty or "0", yield the existing objects first."""
        if has_webhook(selection.kind):
            unfiltered = select(selection.kind, selection.namespace, "", "")
            events = super().watch(unfiltered, resource_version, bookmarks, send_initial)
            return self._by_webhook(selection, events, send_initial or resource_version in ("", "0"))
        events = super().watch(_stored_selection(selection), resource_version, bookmarks, send_initial)
        return _convert_events(selection.kind, events) if selection.kind.stored_as else events

    async def _from_cache(self, kind: Kind, objs: Sequence[Any]) -> builtins.list[Any]:
        """Convert cached objects to the version of ``kind``, and cache the results to avoid repeated webhook calls."""
        converted = await self._storage.convert(kind, objs)
        cache = self.feed.cache(kind)
        for obj, result in zip(objs, converted, strict=True):
            if result is not obj:
                cache.exchange(key_of(kind, obj.metadata.namespace, obj.metadata.name), obj, result)
        return converted

    async def _by_webhook(
        self, selection: Selection, events: AsyncGenerator[Event], initial: bool
    ) -> AsyncGenerator[Event]:
        """Convert watch events by webhook, and filter them.

        ``initial`` is true if the watch starts with the existing objects.
        """
        kind = selection.kind
        if initial:  # one webhook call for all objects
            await self._convert_cached(selection)
        async with aclosing(events) as stream:
            async for event in stream:
                if event.initial is not None:
                    initial = (await self._from_cache(kind, [event.initial]))[0]
                    event = replace(event, initial=initial)
                    if not selection.matches(initial):
                        continue
                elif event.change is not None:
                    for side in ("new", "old"):  # the change keeps the results for other watchers
                        if (item := getattr(event.change, side)) is not None:
                            [converted] = await self._from_cache(kind, [item.obj])
                            setattr(event.change, side, replace(item, obj=converted))
                    event = replace(event, type=event_type(selection, event.change))
                    if not event.type:
                        continue
                yield event

    async def _convert_cached(self, selection: Selection) -> None:
        """Convert the cached objects of the selected kind and namespace to the requested version."""
        cache = self.feed.cache(selection.kind)
        await self._from_cache(selection.kind, [item.obj for item in cache.items(selection.prefix)])

    async def _create_with(self, obj: Any, namespace: str, options: WriteOptions) -> Any:
        kind = self._kind_of(obj)
        if kind.stored_as:
            _check(kind, obj, None)
            obj = _to_stored(kind, obj)
            options = replace(options, version=kind.api_version)
        return to_served_version(kind, await super()._create_with(obj, namespace, options))

    async def change(
        self, kind: Kind, namespace: str, name: str, change: Callable[[Any], Any], options: WriteOptions
    ) -> Any:
        """Replace an object with ``change(old)``. ``change`` takes and returns the API version of ``kind``."""

        def change_stored(stored: ApiObject) -> ApiObject:
            old = to_served_version(kind, stored)
            new = change(old)
            _check(kind, new, old)
            return _to_stored(kind, new)

        if not kind.stored_as:
            return await super().change(kind, namespace, name, change, options)
        options = replace(options, version=kind.api_version)
        return to_served_version(kind, await super().change(stored_kind(kind), namespace, name, change_stored, options))

    def _with_old_metadata(self, kind: Kind, new: ApiObject, old: ApiObject) -> Any:
        if kind.stored_as:  # in this version, annotations may hold parts of the new status
            new = _to_stored(kind, new)
            old = _to_stored(kind, old)
        return to_served_version(kind, super()._with_old_metadata(kind, new, old))

    async def delete(
        self, kind: Kind, namespace: str, name: str, options: DeleteOptions = NOW, user: User = LOCAL
    ) -> tuple[Any, bool]:
        """Delete an object. Return its latest state and whether it was removed.

        Raises NotFound, Conflict or Forbidden.
        """
        options = replace(options, version=kind.api_version) if kind.stored_as else options
        obj, gone = await super().delete(stored_kind(kind), namespace, name, options, user)
        return to_served_version(kind, obj), gone


def _stored_selection(selection: Selection) -> Selection:
    return replace(selection, kind=stored_kind(selection.kind)) if selection.kind.stored_as else selection


def to_served_version(kind: Kind, obj: Any) -> Any:
    """Convert a stored object to the API version of ``kind``."""
    return load(kind.from_stored)(obj) if kind.stored_as else obj


def _to_stored(kind: Kind, obj: ApiObject) -> ApiObject:
    try:
        stored: ApiObject = load(kind.to_stored)(obj)
        return stored
    except DecodeError as err:
        raise errors.BadRequest(f"{kind.kind} in version {kind.version!r} cannot be converted: {err}") from err


def _check(kind: Kind, new: ApiObject, old: ApiObject | None) -> None:
    """Run the validation that is specific to the API version of ``kind``. Raises Invalid."""
    field_errors = FieldErrors()
    if old is None:
        load(kind.validation)(new, field_errors)
    else:
        load(kind.update_validation)(new, old, field_errors)
    if field_errors.causes:
        raise errors.invalid(kind, new.metadata.name, field_errors.causes)


async def _convert_events(kind: Kind, events: AsyncGenerator[Event]) -> AsyncGenerator[Event]:
    async with aclosing(events) as stream:
        async for event in stream:
            if event.initial is not None:
                event = replace(event, initial=to_served_version(kind, event.initial))
            elif event.change is not None:
                both = (event.change.now, event.change.before)
                now, before = (None if obj is None else to_served_version(kind, obj) for obj in both)
                event = replace(event, change=event.change.with_objects(now, before))
            yield event
