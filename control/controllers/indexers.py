"""Informer indexes that find objects by label, selector and controller without scanning their namespace.

Each function adds the index that it needs to the informer when it is first called.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from knarr.control.api import meta
from knarr.control.api.formats.selectors import Selector
from knarr.control.api.meta import ApiObject
from knarr.control.client import Informer


def _by_label(obj: ApiObject) -> list[str]:
    return [f"{obj.metadata.namespace}/{key}={value}" for key, value in obj.metadata.labels.items()]


def _by_controller(obj: ApiObject) -> list[str]:
    controller = meta.controller_of(obj)
    return [f"{obj.metadata.namespace}/{controller.uid}"] if controller is not None else []


def _by_stem(obj: ApiObject) -> list[str]:
    return [meta.key(obj).rpartition("-")[0]]


def list_selected(informer: Informer[Any], namespace: str, selector: Selector) -> list[Any]:
    """Return the objects in a namespace that match a selector, sorted by key."""
    if selector.nothing:
        return []
    informer.add_index("label", _by_label)
    terms = [[f"{namespace}/{term.key}={v}" for v in term.values] for term in selector.requirements if term.op == "In"]
    if terms:
        rarest = min(terms, key=lambda labels: sum(informer.count("label", label) for label in labels))
        candidates = _merge(informer.by_index("label", label) for label in rarest)
    else:
        candidates = informer.by_index("namespace", namespace)
    return [obj for obj in candidates if selector.matches(obj.metadata.labels)]


def list_controlled[T: ApiObject](informer: Informer[T], owner: ApiObject) -> list[T]:
    """Return the objects that ``owner`` controls, sorted by key."""
    informer.add_index("controller", _by_controller)
    return informer.by_index("controller", f"{owner.metadata.namespace}/{owner.metadata.uid}")


def list_claimable[T: ApiObject](informer: Informer[T], owner: ApiObject, selector: Selector) -> list[T]:
    """Return the objects that ``owner`` controls or may adopt, sorted by key."""
    free = [
        obj for obj in list_selected(informer, owner.metadata.namespace, selector) if meta.controller_of(obj) is None
    ]
    return _merge([list_controlled(informer, owner), free])


def list_by_stem(informer: Informer[Any], namespace: str, stem: str) -> list[Any]:
    """Return the objects named ``STEM-SUFFIX``, such as ``web-0`` for the stem ``web``. The suffix has no dashes."""
    informer.add_index("stem", _by_stem)
    return informer.by_index("stem", f"{namespace}/{stem}")


def _merge(parts: Iterable[list[Any]]) -> list[Any]:
    filled = [part for part in parts if part]
    return filled[0] if len(filled) == 1 else sorted((obj for part in filled for obj in part), key=meta.key)


class SelectorIndex[T: ApiObject]:
    """Finds the objects whose selector matches given labels, such as the Services that select a pod.

    Each object is indexed by the ``key=value`` terms of its selector. A search needs one lookup per distinct
    combination of label keys, and most clusters have only a few combinations.
    """

    def __init__(self, informer: Informer[T], selector_of: Callable[[T], Selector]) -> None:
        self._informer = informer
        self._selector_of = selector_of
        self._index = f"selector-{id(self)}"
        self._key_sets: set[tuple[str, ...]] = set()
        informer.add_index(self._index, self._index_keys)

    def keys(self, *objects: ApiObject | None) -> set[str]:
        """Return the keys of the indexed objects whose selectors match at least one of ``objects``."""
        return {
            meta.key(match)
            for obj in objects
            if obj is not None
            for keys in self._key_sets
            for match in self._informer.by_index(self._index, _entry(obj, keys, obj.metadata.labels))
            if self._selector_of(match).matches(obj.metadata.labels)
        }

    def _index_keys(self, obj: T) -> list[str]:
        try:
            selector = self._selector_of(obj)
        except ValueError:  # an invalid operator that validation accepted
            return []
        fixed = {
            term.key: min(term.values) for term in selector.requirements if (term.op, len(term.values)) == ("In", 1)
        }
        keys = tuple(sorted(fixed))
        self._key_sets.add(keys)
        return [] if selector.nothing else [_entry(obj, keys, fixed)]


def _entry(obj: ApiObject, keys: tuple[str, ...], labels: Mapping[str, str]) -> str:
    return repr((obj.metadata.namespace, keys, [labels.get(key) for key in keys]))
