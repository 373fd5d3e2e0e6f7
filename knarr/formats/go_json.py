"""Reads JSON as Go's encoding/json reads it into a struct. Kubernetes' own objects follow stricter rules.

The names of a struct's fields match in any letter case, but the keys of a map do not. A repeated field is merged into
its earlier value. Null clears a list, map or pointer, and leaves any other value as it is, which is normally zero.

A schema is ``str``, ``int``, ``bool``, ``object`` (anything), ``[schema]`` (a list), a dict of schemas (a struct), or
one of the classes below. :func:`loads` applies the rules above, and leaves all validation to the caller.
:func:`conform` and :func:`decode` also check types, drop unknown fields and add missing ones.

This module is pure (it does no I/O).
"""

import json
import re
from functools import cache
from types import UnionType
lazy from typing import Annotated, NotRequired, Union, get_args, get_origin, get_type_hints, is_typeddict

from knarr.formats.text import to_unicode

# ctl reads Docker's config.json with this module, and importing typing or dataclasses would delay its start.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any


_KINDS = {str: "a string", int: "an integer", bool: "true or false", list: "a list", dict: "an object"}
_ESCAPE = r"\\\\|\\u(?i:d[89ab]..)\\u(?i:d[c-f]..)|(\\u(?i:d[89a-f][0-9a-f]{2}))"
"""Matches an escaped backslash, an escaped pair of surrogates, or in its group an escaped surrogate without a pair."""


class WrongType(ValueError):
    """A JSON value does not have the type that its schema requires."""


class _Repeating(dict[str, object]):
    """A JSON object in which a key occurs more than once. ``pairs`` has all of its members in order."""

    pairs: list[tuple[str, Any]]


class _Shortened(list[object]):
    """A list that a repeated field has shortened. Go keeps the ``rest`` in memory, and reuses it if the list grows."""

    rest: list[object]


class Map:
    """An object with arbitrary keys, whose values have one schema."""

    def __init__(self, values: object) -> None:
        self.values = values


class Pointer:
    """The schema of an optional field, which decodes to None when absent, like a pointer in Go."""

    def __init__(self, shape: object) -> None:
        self.shape = shape


class StringOrList:
    """The schema of a list of strings that may also be given as a single string."""


class NoAction:
    """The schema of a request field that a server can safely ignore without a warning."""


@cache
def schema_of(hint: object) -> Any:
    """Convert a type annotation, such as a TypedDict, to a schema for decoding JSON."""
    origin = get_origin(hint)
    args = get_args(hint)
    if is_typeddict(hint):
        return {name: schema_of(inner) for name, inner in get_type_hints(hint, include_extras=True).items()}
    if origin is Annotated:
        return args[1]
    if origin is NotRequired:
        return schema_of(args[0])
    if origin is list:
        return [schema_of(args[0])]
    if origin is dict:
        return Map(schema_of(args[1]))
    if origin in (Union, UnionType):  # with None
        inner = schema_of(args[0])
        return inner if isinstance(inner, list | Map) else Pointer(inner)
    return hint


def repair(data: bytes | str) -> str:
    """Return JSON text in which U+FFFD replaces each byte that is not UTF-8, and each surrogate without a pair."""
    text = to_unicode(data)
    if "\\ud" in text or "\\uD" in text:
        text = re.sub(_ESCAPE, lambda match: "\ufffd" if match[1] else match[0], text)
    return text


def loads(data: bytes | str, schema: Any = object) -> Any:
    """Parse JSON after :func:`repair`, and :func:`normalize` it. Raises ValueError."""
    try:
        return normalize(json.loads(repair(data), object_pairs_hook=_object), schema)
    except RecursionError:
        raise ValueError("objects and lists are nested too deeply") from None


def normalize(value: Any, schema: Any) -> Any:
    """Return parsed JSON with each field of ``schema`` at most once, and spelled as in the schema.

    Unknown fields are kept. So is a value of the wrong type, unless its field also has a value of the right type.
    """
    return _merge(None, value, schema, None)


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    members = dict(pairs)
    if len(members) < len(pairs):
        members = _Repeating(members)
        members.pairs = pairs
    return members


def _fold(name: str) -> str:
    """Fold a name's case. In Go, the long s matches s, and the Kelvin sign matches k, as it does for ``lower``."""
    return name.lower().replace("\u017f", "s")


def _merge(old: Any, value: Any, schema: Any, path: str | None) -> Any:
    """Return what a Go variable holds after ``value`` is decoded into it. ``old`` is what it held before, or None.

    Raises WrongType with ``path`` in the message. If ``path`` is None, wrong types are tolerated.
    """
    if value is None:
        if isinstance(schema, dict):
            return old or {}
        return (old or schema()) if schema in (str, int, bool) else None
    if isinstance(schema, Pointer):
        return _merge(old, value, schema.shape, path)
    if schema is StringOrList:
        return _merge(None, [value] if isinstance(value, str) else value, [str], path)
    kind: Any = dict if isinstance(schema, dict | Map) else list if isinstance(schema, list) else schema
    if kind not in _KINDS:
        return value
    if not isinstance(value, kind) or (kind is int and (isinstance(value, bool) or not -(1 << 63) <= value < 1 << 63)):
        if path is None:
            return value if old is None else old
        raise WrongType(f"{path} must be {_KINDS[kind]}, not {value!r:.60}")
    if kind not in (list, dict):
        return to_unicode(value) if kind is str else value
    if kind is list:
        return _merge_list(old if isinstance(old, list) else [], value, schema[0], path)
    merged = dict(old) if isinstance(old, dict) else {}
    fields: dict[str, str] = {}
    for key, item in value.pairs if isinstance(value, _Repeating) else value.items():
        if isinstance(schema, Map):
            merged[key] = _merge(None, item, schema.values, path)
        else:
            if not (fields or key in schema):  # most clients spell every name exactly
                fields = {_fold(name): name for name in schema}
            name = key if key in schema else fields.get(_fold(key), key)
            merged[name] = _merge(merged.get(name), item, schema.get(name, object), path and name)
    return merged


def _merge_list(old: list[Any], value: list[Any], schema: Any, path: str | None) -> list[Any]:
    """Decode each item into the item that the list already has at its position."""
    old = old + old.rest if isinstance(old, _Shortened) else old
    items = [_merge(old[at] if at < len(old) else None, item, schema, path) for at, item in enumerate(value)]
    if 0 < len(items) < len(old):
        items = _Shortened(items)
        items.rest = old[len(items) :]
    return items


def conform(value: Any, schema: Any, path: str = "the body") -> Any:
    """Validate JSON against a schema, dropping unknown fields and filling in missing fields. Raises WrongType."""
    return _complete(_merge(None, value, schema, path), schema)


def _complete(value: Any, schema: Any) -> Any:
    """Give each struct in a merged value exactly the fields of its schema."""
    if value is None and (value := normalize(None, schema)) is None:
        return None
    if isinstance(schema, dict):
        return {name: _complete(value.get(name), inner) for name, inner in schema.items() if inner is not NoAction}
    if isinstance(schema, list):
        return [_complete(item, schema[0]) for item in value]
    if isinstance(schema, Map):
        return {name: _complete(item, schema.values) for name, item in value.items()}
    return _complete(value, schema.shape) if isinstance(schema, Pointer) else value


def decode[T](value: object, kind: type[T], path: str = "the body") -> T:
    """Validate and normalize parsed JSON as the type ``kind``. Raises WrongType."""
    decoded: T = conform(value, schema_of(kind), path)  # type: ignore[arg-type]  # mypy doubts that it is hashable
    return decoded


def discarded_fields(value: object, kind: type) -> Iterator[str]:
    """Yield the paths of the non-empty fields in ``value`` that the type ``kind`` does not declare."""
    return unknown_fields(value, schema_of(kind))


def zero_value[T](kind: type[T]) -> T:
    """Return an instance of ``kind`` in which every field has its zero value, as in Go."""
    return decode(None, kind)


def unknown_fields(value: Any, schema: Any, path: str = "") -> Iterator[str]:
    """Yield the paths of the non-empty fields in ``value`` that are not in the schema."""
    if isinstance(schema, Pointer):
        yield from unknown_fields(value, schema.shape, path)
    elif isinstance(schema, list):
        for item in value or ():
            yield from unknown_fields(item, schema[0], path)
    elif isinstance(schema, Map):
        for item in (value or {}).values():
            yield from unknown_fields(item, schema.values, path)
    elif isinstance(schema, dict) and isinstance(value, dict):
        for name, item in normalize(value, schema).items():
            field_path = f"{path}.{name}" if path else name
            if name in schema:
                yield from unknown_fields(item, schema[name], field_path)
            elif item:
                yield field_path
