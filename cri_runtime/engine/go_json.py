"""Decodes the JSON of requests as Go does: names are case-insensitive, and null is the zero value.

A schema is ``str``, ``int``, ``bool``, ``object`` (anything), ``[schema]`` (a list), a dict of schemas (a struct), or
one of the classes below. Lists, maps and pointers are None when they are absent. A schema lists the fields that the
engine supports: :func:`conform` drops all others, and :func:`unknown_fields` reports them for a warning.

This module is pure (it does no I/O).
"""

from collections.abc import Hashable, Iterator
from dataclasses import dataclass
from functools import cache
from types import UnionType
from typing import Annotated, Any, NotRequired, TypeVar, Union, cast, get_args, get_origin, get_type_hints, is_typeddict

from knarr.cri_runtime.engine.errors import BadRequest

T = TypeVar("T")
_KINDS = {str: "a string", int: "an integer", bool: "true or false", list: "a list", dict: "an object"}


@dataclass(frozen=True)
class Map:
    """An object with arbitrary keys, whose values have one schema."""

    values: Any


@dataclass(frozen=True)
class Pointer:
    """The schema of an optional field, which decodes to None when absent, like a pointer in Go."""

    shape: Any


class StringOrList:
    """The schema of a list of strings that may also be given as a single string."""


class NoAction:
    """The schema of a request field that the engine can safely ignore without a warning."""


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


def conform(value: Any, schema: Any, path: str = "the body") -> Any:
    """Validate JSON against a schema, dropping unknown fields and filling in missing fields. Raises BadRequest."""
    if isinstance(schema, dict):
        values = {
            name.lower(): item for name, item in _require_type({} if value is None else value, dict, path).items()
        }
        fields = ((name, inner) for name, inner in schema.items() if inner is not NoAction)
        return {name: conform(values.get(name.lower()), inner, name) for name, inner in fields}
    if value is None:
        return schema() if schema in (str, int, bool) else None
    if schema is StringOrList:
        return conform([value] if isinstance(value, str) else value, [str], path)
    if isinstance(schema, list):
        return [conform(item, schema[0], path) for item in _require_type(value, list, path)]
    if isinstance(schema, Map):
        return {name: conform(item, schema.values, path) for name, item in _require_type(value, dict, path).items()}
    if isinstance(schema, Pointer):
        return conform(value, schema.shape, path)
    return value if schema is object else _require_type(value, schema, path)


def decode(value: object, kind: type[T], path: str = "the body") -> T:
    """Validate and normalize parsed JSON as the type ``kind``. Raises BadRequest."""
    decoded: T = conform(value, schema_of(cast(Hashable, kind)), path)
    return decoded


def discarded_fields(value: object, kind: type) -> Iterator[str]:
    """Yield the paths of the non-empty fields in ``value`` that the type ``kind`` does not declare."""
    return unknown_fields(value, schema_of(kind))


def zero_value(kind: type[T]) -> T:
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
        known = {name.lower(): inner for name, inner in schema.items()}
        last = {name.lower(): name for name in value}  # of several spellings, conform reads the last
        for name in last.values():
            item = value[name]
            field_path = f"{path}.{name}" if path else name
            if name.lower() in known:
                yield from unknown_fields(item, known[name.lower()], field_path)
            elif item:
                yield field_path


def _require_type(value: object, kind: type, path: str) -> Any:
    has_type = type(value) is kind
    if not has_type or (isinstance(value, int) and not -(1 << 63) <= value < 1 << 63):
        raise BadRequest(f"invalid JSON: {path} must be {_KINDS[kind]}, not {value!r:.60}")
    if isinstance(value, str) and not value.isascii():
        return value.encode(errors="surrogatepass").decode(errors="replace")  # JSON allows lone surrogates
    return value
