"""Find the fields that differ between two versions of an object.

The result is the same as comparing the objects' JSON, where a null field counts as present. Because this runs on every
write, protobuf messages are compared directly, and only the parts that differ are visited.

Source: structured-merge-diff, typed/compare.go.

This module is pure (it does no I/O).
"""

from collections.abc import Mapping
from functools import cache, lru_cache
from typing import Any, NamedTuple

from google.protobuf.message import Message

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api import meta
from knarr.control.api.fieldmanager.fieldsets import SELF, Tree
from knarr.control.api.fieldmanager.structure import ATOM, Type, item_key
from knarr.control.api.serialization.encode import encode
from knarr.control.api.serialization.fields import Field, fields_of

SCALARS = frozenset((str, int, bool, float, bytes, type(None)))


class Changes(NamedTuple):
    """The fields that a write added or modified (``changed``), and the fields that it removed."""

    changed: Tree
    removed: Tree


class _Duplicates(list[Any]):
    """List items with the same key. They are owned together, as one atomic value."""


def compare(type_: Type, old: Any, new: Any) -> Changes:
    """Return the fields that differ between two protobuf messages or JSON values.

    Raises ValueError if a value has no JSON form, or if a list item lacks its key.
    """
    before, after = _children(type_, old), _children(type_, new)
    removed = {key: _all_fields(type_, key, value) for key, value in before.items() if key not in after}
    changed: Tree = {}
    for key, value in after.items():
        if key not in before:
            changed[key] = _all_fields(type_, key, value)
        elif (previous := before[key]) != value:
            old_type, new_type = _child_type(type_, key, previous), _child_type(type_, key, value)
            if value is None:  # null empties a value without a schema, like one with a schema
                new_type = old_type
            if old_type.kind == new_type.kind == "atomic":
                if not _is_equal(previous, value):
                    changed[key] = {}
            elif "atomic" in (old_type.kind, new_type.kind):
                removed[key] = _all_fields(type_, key, previous)
                changed[key] = _all_fields(type_, key, value)
            else:
                nested = compare(new_type, previous, value)
                if nested.changed:
                    changed[key] = nested.changed
                if nested.removed:
                    removed[key] = nested.removed
    return Changes(changed, removed)


def _all_fields(parent: Type, key: str, value: Any) -> Tree:
    """Return the field set that covers ``value`` and everything nested in it."""
    if type(value) in SCALARS or (type_ := _child_type(parent, key, value)).kind == "atomic":
        return {}
    node = {name: _all_fields(type_, name, child) for name, child in _children(type_, value).items()}
    if node:
        node[SELF] = {}
    return node


def _child_type(parent: Type, key: str, value: Any) -> Type:
    return ATOM if type(value) is _Duplicates else parent.below(key[2:]).of(value)


def _is_equal(old: Any, new: Any) -> bool:
    """Return whether two atomic values have the same JSON form, as the quantities ``1000m`` and ``1`` do."""
    if type(old) in SCALARS or type(old) in (dict, list) or type(old) is not type(new):
        return bool(old == new)
    if isinstance(old, Message):
        return meta.equal(old, new)
    if isinstance(old, Mapping):
        return old.keys() == new.keys() and all(_is_equal(old[key], new[key]) for key in old)
    return len(old) == len(new) and all(map(_is_equal, old, new, strict=False))


def _children(type_: Type, value: Any) -> dict[str, Any]:
    """Return a value's fields or list items, keyed by FieldsV1 path elements such as ``f:name``."""
    if isinstance(value, Message):
        return _members(value)
    if type_.kind in ("struct", "map"):
        return {f"f:{name}": value[name] for name in value} if isinstance(value, Mapping) else {}
    if type(value) in SCALARS or type(value) is dict:
        return {}
    check_budget(len(value))
    items: dict[str, Any] = {}
    for item in value:
        key = _message_key(type_, item) if isinstance(item, Message) else item_key(type_, item)
        if key not in items:
            items[key] = item
        elif type(items[key]) is _Duplicates:
            items[key].append(item)
        else:
            items[key] = _Duplicates((items[key], item))
    return items


def _message_key(type_: Type, item: Any) -> str:
    if type_.kind == "set":
        return item_key(type_, encode(item))
    members = fields_of(item.DESCRIPTOR).members
    keys = []
    for name, default in type_.keys.items():
        value = item
        for inlined in members[name][0]:
            value = getattr(value, inlined)
        if members[name][1].pointer and default is None and not value.HasField(members[name][1].name):
            continue
        value = getattr(value, members[name][1].name)
        keys.append((name, value if value or default is None else default))
    return _format_key(tuple(keys))


@lru_cache(maxsize=256)
def _format_key(keys: tuple[tuple[str, Any], ...]) -> str:
    return item_key(Type("list", keys=dict(keys)), {})


class _Layout(NamedTuple):
    """The JSON members of a message type.

    Attributes:
        empty: the members of an empty message, by path element.
        fields: the path element and the JSON form of each field, by its descriptor.
    """

    empty: dict[str, Any]
    fields: dict[Any, tuple[str, Field]]


@cache
def _layout(cls: type[Any]) -> _Layout:
    layout = _Layout({}, {})
    blank = cls()
    for field in fields_of(cls.DESCRIPTOR).ordered:
        key = f"f:{field.json}"
        layout.fields[cls.DESCRIPTOR.fields_by_name[field.name]] = key, field
        if field.inline:
            layout.empty.update(_inline_members(getattr(blank, field.name)))
        elif field.always:
            layout.empty[key] = None if field.pointer or field.repeated or field.map else getattr(blank, field.name)
    return layout


def _members(message: Any) -> dict[str, Any]:
    """Return the fields that would appear in a message's JSON, keyed as ``f:name``, without encoding their values."""
    empty, fields = _layout(message.__class__)
    members = empty.copy()
    for descriptor, value in message.ListFields():
        key, field = fields[descriptor]
        if field.inline:
            members |= _inline_members(value)
        elif field.always or field.pointer or (encode(value) if isinstance(value, Message) else value):
            members[key] = value
    return members


def _inline_members(message: Any) -> dict[str, Any]:
    if fields_of(message.DESCRIPTOR).special:  # the content of a custom object
        return {f"f:{name}": value for name, value in (encode(message) or {}).items()}
    return _members(message)
