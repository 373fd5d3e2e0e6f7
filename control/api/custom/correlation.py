"""Match the values of an updated custom object with their previous versions, for validation ratcheting.

An update may keep a value that the schema no longer allows, if the value is unchanged. Members of objects are matched
by name, and items of lists with ``x-kubernetes-list-type: map`` by their keys. Items of other lists cannot be matched,
so they count as unchanged only if the whole list is.

Source: apiserver, cel/common/equality.go.

This module is pure (it does no I/O).
"""

from collections.abc import Mapping
from typing import Any

from knarr.control.api.serialization.scalars import JSON

LIST_TYPE = "x-kubernetes-list-type"
LIST_KEYS = "x-kubernetes-list-map-keys"
ABSENT: Any = object()
"""A sentinel meaning that there is no previous value. None cannot be used, because it represents JSON null."""


def old_member(old: JSON, name: str) -> JSON:
    """Return the field ``name`` of the old object, or ABSENT if there is no such field."""
    return old.get(name, ABSENT) if isinstance(old, dict) else ABSENT


def old_items(new: list[JSON], old: JSON, schema: Mapping[str, Any]) -> list[JSON]:
    """The previous version of each item of ``new``, or ABSENT."""
    keys = schema.get(LIST_KEYS)
    if not keys or not isinstance(old, list):
        return [ABSENT] * len(new)

    def key_of(item: JSON) -> str:
        return repr([item.get(key) for key in keys]) if isinstance(item, dict) else ""

    by_key = {key_of(item): item for item in reversed(old)}
    return [by_key.get(key_of(item), ABSENT) for item in new]


def is_unchanged(new: JSON, old: JSON, schema: Mapping[str, Any]) -> bool:
    """Whether a value equals its previous version. The order of items with keys does not matter."""
    if old is ABSENT:
        return False
    if isinstance(new, dict) and isinstance(old, dict):
        properties = schema.get("properties", {})
        others = schema.get("additionalProperties")
        others = others if isinstance(others, dict) else {}
        return new.keys() == old.keys() and all(
            is_unchanged(item, old[name], properties.get(name, others)) for name, item in new.items()
        )
    if isinstance(new, list) and isinstance(old, list):
        previous = old_items(new, old, schema) if schema.get(LIST_KEYS) else old
        items = schema.get("items", {})
        return len(new) == len(old) and all(is_unchanged(*pair, items) for pair in zip(new, previous, strict=True))
    return bool(new == old) and isinstance(new, bool) == isinstance(old, bool)
