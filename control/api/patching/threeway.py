"""The three-way patch of client-side apply.

Three JSON documents take part: the manifest that was applied last, the desired manifest, and the live object.

| a field is in             | the patch                                 |
| ------------------------- | ----------------------------------------- |
| desired                   | sets it, unless the live value is equal   |
| last, but not desired     | removes it                                |
| live only                 | leaves it: it belongs to another writer   |

A strategic merge patch applies the same rules to the items of lists that have a merge key. All other lists, and all
lists of a JSON merge patch, are single values. Reference: apimachinery, util/strategicpatch and util/jsonmergepatch.

This module is pure (it does no I/O).
"""

from collections import Counter
from typing import TYPE_CHECKING, Any

from knarr.control.api.patching.patch import (
    DELETE_PRIMITIVES,
    DIRECTIVE,
    ORDER,
    RETAIN,
    field_descriptor,
    find_field,
    strategic,
)
from knarr.control.api.serialization.fields import Field
from knarr.control.api.serialization.scalars import JSON

if TYPE_CHECKING:
    from knarr.control.api.kind import MessageDescriptor

Object = dict[str, Any]
ItemId = tuple[str, int]
"""The merge key of a list item, and the number of earlier items with the same key."""


def three_way_patch(
    last: Object, desired: Object, live: Object, descriptor: MessageDescriptor | None = None
) -> tuple[Object, list[str]]:
    """Return the patch that applies ``desired`` to ``live``, and the paths where it overwrites another writer's change.

    With the ``descriptor`` of the object's message it is a strategic merge patch, otherwise a JSON merge patch.
    """
    differ = _Differ(is_strategic=descriptor is not None)
    return differ.diff_object(last, desired, live, descriptor, ""), differ.conflicts


class _Differ:
    """Compares the last applied, desired and live documents, and collects the conflicts."""

    def __init__(self, is_strategic: bool) -> None:
        self._is_strategic = is_strategic
        self.conflicts: list[str] = []

    def diff_object(
        self,
        last: JSON,
        desired: Object,
        live: Object,
        descriptor: MessageDescriptor | None,
        path: str,
        retains: bool = False,
    ) -> Object:
        """Return the patch for one JSON object. If ``retains`` is true, ``$retainKeys`` clears all undesired fields."""
        last = last if isinstance(last, dict) else {}
        patch: Object = {key: None for key in last if key not in desired}
        for key, value in desired.items():
            if value is None and not self._is_strategic and last.get(key, ...) is None:
                continue  # for custom resources, kubectl removes a field only when it becomes null
            patch |= self._diff_member(key, last.get(key), value, live.get(key), descriptor, f"{path}.{key}")
        for key in patch:
            is_removed = patch[key] is None and live.get(key) is not None
            if is_removed and not isinstance(live[key], dict | list) and not _equal(last.get(key), live[key]):
                self.conflicts.append(f"{path}.{key}")
        retained = sorted(key for key, value in desired.items() if value is not None)
        if retains and retained and (patch or live.keys() - desired.keys()):
            patch[RETAIN] = retained
        return patch

    def _diff_member(
        self, key: str, last: JSON, desired: JSON, live: JSON, parent: MessageDescriptor | None, path: str
    ) -> Object:
        """Return the patch entries for the field ``key``, to be merged into the parent object's patch."""
        field = find_field(parent, key)
        strategy = field.strategy if field else ()
        if isinstance(desired, dict) and isinstance(live, dict) and "replace" not in strategy:
            inner = self.diff_object(last, desired, live, field_descriptor(field), path, "retainKeys" in strategy)
            return {key: inner} if inner else {}
        if field and "merge" in strategy and isinstance(desired, list) and isinstance(live, list):
            last = last if isinstance(last, list) else []
            if field.merge_key:
                return self._diff_keyed_list(field, last, desired, live, path)
            return _diff_set(key, last, desired, live)
        if _equal(desired, live):
            return {}
        if desired is not None and not _equal(last, live):
            self.conflicts.append(path)
        return {key: desired}

    def _diff_keyed_list(self, field: Field, last: list[Any], desired: list[Any], live: list[Any], path: str) -> Object:
        key = field.merge_key
        descriptor = field_descriptor(field)
        retains = "retainKeys" in field.strategy
        last_items, desired_items, live_items = (_index(items, key) for items in (last, desired, live))
        changes: dict[ItemId, Object] = {}
        for item_id, item in desired_items.items():
            if item_id not in live_items:
                changes[item_id] = item
            elif change := self.diff_object(
                last_items.get(item_id), item, live_items[item_id], descriptor, f"{path}[{item.get(key)}]", retains
            ):
                changes[item_id] = {key: item.get(key), **change}
        removed = [item_id for item_id in last_items if item_id not in desired_items and item_id in live_items]
        if not changes and not removed and [*desired_items] == [*live_items]:
            return {}

        is_ambiguous = any(repeats for _, repeats in (*desired_items, *live_items))
        if is_ambiguous or not all(key in item for item in (*desired_items.values(), *live_items.values())):
            # A patch cannot address these items, such as port 53 for both TCP and UDP, so send the merged list.
            others = [item_id for item_id in live_items if item_id not in desired_items and item_id not in removed]
            merged = [
                strategic(live_items.get(item_id, {}), changes.get(item_id, {}), descriptor)
                for item_id in (*desired_items, *others)
            ]
            return {field.json: [*merged, {DIRECTIVE: "replace"}]}
        items = [*changes.values(), *({DIRECTIVE: "delete", key: live_items[item_id][key]} for item_id in removed)]
        order = [{key: item[key]} for item in desired_items.values()]
        return _without_empty({field.json: items, ORDER + field.json: order})


def _diff_set(name: str, last: list[JSON], desired: list[JSON], live: list[JSON]) -> Object:
    """The patch entries for a merged list of scalars, such as finalizers."""
    if desired == live:
        return {}
    added = [item for item in desired if item not in live]
    removed = [item for item in last if item not in desired]
    return _without_empty({name: added, DELETE_PRIMITIVES + name: removed, ORDER + name: desired})


def _without_empty(entries: Object) -> Object:
    return {key: items for key, items in entries.items() if items}


def _index(items: list[Any], key: str) -> dict[ItemId, Object]:
    seen = Counter[str]()
    indexed = {}
    for item in items:
        if isinstance(item, dict):
            name = str(item.get(key))
            indexed[name, seen[name]] = item
            seen[name] += 1
    return indexed


def _equal(left: JSON, right: JSON) -> bool:
    """Compare two JSON values. Unlike Python's ``==``, this does not treat true as equal to 1."""
    if isinstance(left, dict) and isinstance(right, dict):
        return left.keys() == right.keys() and all(_equal(value, right[key]) for key, value in left.items())
    if isinstance(left, list) and isinstance(right, list):
        return len(left) == len(right) and all(map(_equal, left, right, strict=False))
    return bool(left == right) and isinstance(left, bool) == isinstance(right, bool)
