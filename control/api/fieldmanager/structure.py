"""The structure of objects for field management: which parts are owned separately.

Each member of an object or map has its own owners, as does each item of a set or of a list with keys. Everything else
is atomic, that is, owned as a whole. fields.tsv describes built-in kinds, and the CRD's schema custom kinds.
Source: structured-merge-diff, typed/; its schema of the Kubernetes API.

This module is pure (it does no I/O).
"""

import json
from collections import deque
from collections.abc import Callable, Mapping
from functools import cache
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, NamedTuple

from knarr.control.api.fieldmanager.fieldsets import SELF, Tree, has
from knarr.control.api.kind import Kind
from knarr.control.api.serialization.decode import class_of
from knarr.control.api.serialization.fields import Field, fields_of
from knarr.control.api.serialization.pruning import EMBEDDED, PRESERVE
from knarr.control.api.serialization.scalars import JSON, describe
from knarr.protos.k8s.meta_v1_pb2 import ObjectMeta

if TYPE_CHECKING:
    from knarr.control.api.kind import MessageDescriptor

META_MEMBERS = ("apiVersion", "kind", "metadata")


class Type(NamedTuple):
    """Describes how server-side apply divides the ownership of a value.

    Attributes:
        kind: atomic, struct, map, set, list or any. With "any", objects are structs and other values are atomic.
        below: a function that returns the type of a named field, or of a list's items.
        keys: the fields that identify a list item, with their default values.
        is_declared: False for a field that the schema does not declare.
    """

    kind: str
    below: Callable[[str], Type] = lambda name: ATOM
    keys: Mapping[str, JSON] = MappingProxyType({})
    is_declared: bool = True

    def of(self, value: JSON) -> Type:
        """Return the concrete type of ``value``. The type "any" becomes struct for a dict, and atomic otherwise."""
        if self.kind != "any":
            return self
        return self._replace(kind="struct") if isinstance(value, dict) else ATOM


ATOM: Type = Type("atomic")
ANY: Type = Type("any", lambda name: ANY, is_declared=False)


class ItemKeyError(ValueError):
    """Raised when a list item has no unique key, or when a list or object was expected but not found."""


def of_kind(kind: Kind) -> Type:
    """Return the description of how server-side apply divides the ownership of a kind's objects."""
    message_type = of_message(kind.message.DESCRIPTOR)
    if kind.custom is None:
        return message_type
    schema_type = of_schema(kind.custom.schema)
    return Type("struct", lambda name: message_type.below(name) if name in META_MEMBERS else schema_type.below(name))


@cache
def of_message(descriptor: MessageDescriptor) -> Type:
    """Return the ownership structure of a protobuf message that is encoded as a JSON object."""
    members = fields_of(descriptor).members
    member_type = cache(lambda name: _of_field(members[name][1]))
    return Type("struct", lambda name: member_type(name) if name in members else ATOM)


def _of_field(field: Field) -> Type:
    descriptor = _descriptor(field.message)
    if field.map:
        return ATOM if field.list_type == "map-atomic" else Type("map", _all(_unless_atomic(field.message)))
    if not field.repeated:
        separable = descriptor is not None and field.list_type == "struct-granular"
        inner = descriptor if separable else _unless_atomic(field.message)
        return ATOM if inner is None or field.list_type == "struct-atomic" else of_message(inner)
    if field.list_type == "set":
        return Type("set")
    keys = field.list_type.partition("map:")[2]
    if not keys or descriptor is None:
        return ATOM
    members = fields_of(descriptor).members
    return Type(
        "list", _all(_unless_atomic(field.message)), {key: _key_default(members[key][1]) for key in keys.split(",")}
    )


def _key_default(field: Field) -> JSON:
    if field.default:
        return json.loads(field.default)
    if field.always and not field.pointer:
        return "" if field.scalar == "string" else 0
    return None


def _all(descriptor: MessageDescriptor | None) -> Callable[[str], Type]:
    """A function for ``Type.below`` that returns the same type for every name."""
    return lambda name: ATOM if descriptor is None else of_message(descriptor)


def of_schema(schema: Mapping[str, Any]) -> Type:
    """Derive the ownership structure for server-side apply from a CRD's JSON Schema."""
    items = schema.get("items", {})
    others = schema.get("additionalProperties")
    if schema.get("type") == "array":
        keys = schema.get("x-kubernetes-list-map-keys", ())
        defaults = {key: items.get("properties", {}).get(key, {}).get("default") for key in keys}
        kinds = {"set": Type("set"), "map": Type("list", lambda name: of_schema(items), defaults)}
        return kinds.get(schema.get("x-kubernetes-list-type", ""), ATOM)
    if schema.get("x-kubernetes-map-type") == "atomic":
        return ATOM
    properties = schema.get("properties", {})
    if isinstance(others, dict) and not properties:
        return Type("map", lambda name: of_schema(others))
    if schema.get("type") == "object":
        return Type("struct", lambda name: _of_member(schema, name))
    return ANY._replace(is_declared=True) if schema.get(PRESERVE) else ATOM


def _of_member(schema: Mapping[str, Any], name: str) -> Type:
    if name == "metadata" and schema.get(EMBEDDED):
        return of_message(ObjectMeta.DESCRIPTOR)
    return of_schema(schema["properties"][name]) if name in schema.get("properties", ()) else ANY


def _descriptor(message: str) -> MessageDescriptor | None:
    """Look up a message's descriptor. Return None for an empty name, or for a scalar-like message such as Quantity."""
    descriptor = class_of(message).DESCRIPTOR if message else None
    return None if descriptor is None or fields_of(descriptor).special else descriptor


def _unless_atomic(message: str) -> MessageDescriptor | None:
    descriptor = _descriptor(message)
    return None if descriptor is None or fields_of(descriptor).is_atomic else descriptor


def _parts(type_: Type, value: JSON) -> list[tuple[str, Type, JSON]]:
    """The separately owned parts of a value, as (path element, type, value). Raises ItemKeyError."""
    if type_.kind in ("struct", "map"):
        return [(f"f:{name}", type_.below(name).of(item), item) for name, item in _members(value)]
    items = value if isinstance(value, list) else []
    return [(item_key(type_, item), type_.below("").of(item), item) for item in items]


def item_key(type_: Type, item: JSON) -> str:
    """Return a list item's FieldsV1 key, such as ``k:{"name":"web"}``. Raises ItemKeyError if the item has no key."""
    return f"v:{_compact(item)}" if type_.kind == "set" else f"k:{_compact(_keys(type_, item))}"


def _members(value: JSON) -> list[tuple[str, JSON]]:
    return [*value.items()] if isinstance(value, dict) else []


def _keys(type_: Type, item: JSON) -> dict[str, JSON]:
    keys = {
        name: item.get(name, default)
        for name, default in type_.keys.items()
        if isinstance(item, dict) and (name in item or default is not None)
    }
    if not keys:
        raise ItemKeyError(f"an item of a list needs {' and '.join(type_.keys)}, which identifies it")
    return keys


_compact = json.JSONEncoder(separators=(",", ":"), sort_keys=True, ensure_ascii=False).encode


def _assemble(type_: Type, parts: list[JSON], keys: list[str]) -> JSON:
    if type_.kind in ("set", "list"):
        return parts
    return {key.removeprefix("f:"): part for key, part in zip(keys, parts, strict=True)}


def owned_by(type_: Type, value: JSON) -> Tree:
    """Return the set of fields that an applied configuration specifies, including null fields.

    Raises ItemKeyError if the configuration has the wrong shape or duplicate list keys.
    """
    is_list = type_.kind in ("set", "list")
    if value is not None and not isinstance(value, list if is_list else dict):
        raise ItemKeyError(f"expected {'a list' if is_list else 'an object'}, got {describe(value)}")
    tree: Tree = {}
    for key, inner, item in _parts(type_, value):
        if key in tree:
            raise ItemKeyError(f"two items of a list have the same {' and '.join(type_.keys) or 'value'}: {key[2:]}")
        if is_list and item is None:
            raise ItemKeyError("an item of a set cannot be null")
        children = {} if inner.kind == "atomic" else owned_by(inner, item)
        if type_.kind != "struct" or not inner.is_declared:
            tree[key] = {SELF: {}, **children} if children else {}
        elif children or inner.kind == "atomic" or item in (None, {}):
            tree[key] = children
    return tree


def fit_to_type(type_: Type, fields: Tree) -> Tree:
    """Adapt a field set to the current schema.

    Owning part of a value that is now atomic means owning the whole value.
    """
    pruned: Tree = {}
    for key, node in fields.items():
        inner = type_.below(key[2:]) if node else ATOM
        pruned[key] = {} if inner.kind == "atomic" else fit_to_type(inner, node)
    return pruned


def reconcile(type_: Type, fields: Tree, within: Tree) -> Tree:
    """Replace ownership of part of a now-atomic value with ownership of the whole value.

    Only paths in ``within`` are examined.
    """
    result = dict(fields)
    for key in fields.keys() & within.keys() - {SELF}:
        inner = type_.below(key[2:])
        result[key] = {} if inner.kind == "atomic" else reconcile(inner, fields[key], within[key])
    return result


def merge(type_: Type, live: JSON, config: JSON) -> JSON:
    """Merge ``config`` into ``live``. List items take the order of ``config``."""
    if type_.kind == "atomic" or not live:
        return config
    old, new = _parts(type_, live), _parts(type_, config)
    desired = {key for key, _, _ in new}
    known = {key: item for key, _, item in old}
    keys = []
    parts = []
    for key, inner, item in _in_order(old, new, desired):
        keys.append(key)
        parts.append(merge(inner, known[key], item) if key in desired and key in known else item)
    return _assemble(type_, parts, keys)


def _in_order(old: list[Any], new: list[Any], desired: set[str]) -> list[Any]:
    """Merge two lists of items.

    The items of ``new`` keep their order, and items found only in ``old`` are interleaved.
    """
    existing = {part[0] for part in old}
    rest = deque(new)
    shared = deque(part[0] for part in new if part[0] in existing)
    result = []
    for part in old:
        if part[0] not in desired:
            result.append(part)
        elif shared and part[0] == shared[0]:
            shared.popleft()
            while rest[0][0] != part[0]:
                result.append(rest.popleft())
            result.append(rest.popleft())
    return [*result, *rest]


def remove(type_: Type, value: JSON, previous: Tree, owned: Tree) -> JSON:
    """Return ``value`` without the previously applied fields that no manager owns any more.

    A struct field counts as owned if anything inside it is owned. Removing a field also removes the defaults inside it.
    As in Kubernetes, an object that loses all of its fields becomes null.
    """
    keys = []
    parts = []
    is_struct = type_.kind == "struct"
    for key, inner, item in _parts(type_, value):
        if (node := previous.get(key)) is not None:
            is_owned = key in owned and (is_struct or has(owned[key]))
            if not is_owned and (is_struct or has(node)):
                continue
            if item and inner.kind != "atomic":
                item = remove(inner, item, node, owned.get(key, {}))
                if item == []:
                    continue
                item = None if item == {} else item
        keys.append(key)
        parts.append(item)
    return _assemble(type_, parts, keys)
