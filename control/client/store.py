"""The objects of an informer by key, with indexes. Not thread-safe: use it from one event loop only."""

import builtins
from collections.abc import Callable, Iterable
from typing import Any

from knarr.control.api import meta
from knarr.control.api.meta import ApiObject

IndexFunction = Callable[[Any], Iterable[str]]


class Store[T: ApiObject]:
    """Stores objects by ``namespace/name``. Returned objects are shared, and must be copied before they are changed."""

    def __init__(self) -> None:
        self._objects: dict[str, T] = {}
        self._functions: dict[str, IndexFunction] = {}
        # Invariant: _indexes[name][value] holds key  <=>  value in _functions[name](_objects[key])
        self._indexes: dict[str, dict[str, set[str]]] = {}

    def add_index(self, name: str, function: IndexFunction) -> None:
        """Add an index unless it already exists. ``function(obj)`` returns the values to index an object under."""
        if self._functions.get(name) is function:
            return
        self._functions[name] = function
        self._indexes[name] = {}
        for key, obj in self._objects.items():
            self._index(name, key, obj)

    def get(self, key: str) -> T | None:
        """Return the object with the given key, or None."""
        return self._objects.get(key)

    def list(self) -> list[T]:
        """Return all objects, sorted by key."""
        return [self._objects[key] for key in sorted(self._objects)]

    def keys(self) -> set[str]:
        """All keys."""
        return set(self._objects)

    def by_index(self, name: str, value: str) -> builtins.list[T]:
        """Return the objects listed under ``value`` in the index ``name``, sorted by key."""
        return [self._objects[key] for key in sorted(self._indexes[name].get(value, ()))]

    def count(self, name: str, value: str) -> int:
        """Count the objects listed under ``value`` in the index ``name``."""
        return len(self._indexes[name].get(value, ()))

    def put(self, obj: T) -> T | None:
        """Add or replace an object. Return the replaced object, or None."""
        key = meta.key(obj)
        old = self.remove(key)
        self._objects[key] = obj
        for name in self._functions:
            self._index(name, key, obj)
        return old

    def remove(self, key: str) -> T | None:
        """Remove and return an object, or return None if the key is unknown."""
        old = self._objects.pop(key, None)
        if old is not None:
            for name in self._functions:
                self._unindex(name, key, old)
        return old

    def _index(self, name: str, key: str, obj: T) -> None:
        for value in self._functions[name](obj):
            self._indexes[name].setdefault(value, set()).add(key)

    def _unindex(self, name: str, key: str, obj: T) -> None:
        for value in self._functions[name](obj):
            keys = self._indexes[name].get(value, set())
            keys.discard(key)
            if not keys:
                self._indexes[name].pop(value, None)
