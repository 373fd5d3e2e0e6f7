"""The values of expressions, and their equality.

Values are Python's JSON values, ``bytes``, and instances of the classes in this module and in the libraries. An
operation that has no result raises ValueError.
"""

import base64
import math
import re
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import Any

from knarr.control.api.cel.budget import ExpressionError, spend

INT_MIN = -(2**63)
INT_MAX = 2**63 - 1
UINT_MAX = 2**64 - 1
SECOND = 10**9
ESCAPES = {"underscores": "__", "dot": ".", "dash": "-", "slash": "/"}
_KEYWORDS = """
true false null in as break const continue else for function if import let loop package namespace return var void while
"""
RESERVED = frozenset(_KEYWORDS.split())
ESCAPED = re.compile(rf"__(underscores|dot|dash|slash)__|^__({'|'.join(RESERVED)})__$")
TYPE_NAMES: dict[type, str] = {type(None): "null", str: "string", float: "double", dict: "map"}
TYPE_NAMES |= {class_: class_.__name__ for class_ in (bool, int, bytes, list)}
"""Maps a Python class to the name of its CEL type."""


def value_class[C: type](name: str) -> Callable[[C], C]:
    """Return a class decorator that registers the class as the CEL type ``name``."""

    def declare(class_: C) -> C:
        TYPE_NAMES[class_] = name
        return class_

    return declare


@value_class("uint")
class Uint(int):
    """An unsigned integer."""


@value_class("timestamp")
@dataclass(frozen=True, order=True)
class Timestamp:
    """A point in time, in nanoseconds since the Unix epoch."""

    nanos: int

    def __post_init__(self) -> None:
        if not -62135596800 <= self.nanos // SECOND <= 253402300799:
            raise ValueError("timestamp overflow")


@value_class("duration")
@dataclass(frozen=True, order=True)
class Duration:
    """A length of time."""

    nanos: int

    def __post_init__(self) -> None:
        check_int64(self.nanos)


@value_class("optional_type")
@dataclass(frozen=True, eq=False)
class Optional:
    """A CEL optional value. The constant ``NONE`` represents the empty optional."""

    value: Any


NONE = Optional(None)


@value_class("type")
@dataclass(frozen=True)
class TypeValue:
    """The value that ``type(x)`` returns."""

    name: str


_NAMED = ("bool", "int", "uint", "double", "string", "bytes", "list", "map", "type", "optional_type")
TYPE_VALUES = {
    **{name: TypeValue(name) for name in (*_NAMED, "net.IP", "net.CIDR")},
    **{f"google.protobuf.{name.title()}": TypeValue(name) for name in ("timestamp", "duration")},
    "null_type": TypeValue("null"),
}
"""The names by which an expression refers to types."""


@value_class("list")
class KeyedList(list[Any]):
    """A list whose order does not matter, because its ``x-kubernetes-list-type`` is ``map`` or ``set``."""

    def __init__(self, items: Any, keys: tuple[str, ...]) -> None:
        super().__init__(items)
        self.keys = keys

    def by_key(self, items: list[Any]) -> dict[Hashable, Any]:
        """Index ``items`` by the keys of this list."""
        return {
            identity([item.get(key) for key in self.keys] if self.keys and isinstance(item, dict) else item): item
            for item in items
        }


@value_class("map")
class LazyMap(dict[str, Any]):
    """A map that calls ``compute`` for each missing key. ``compute`` raises KeyError if there is no such key."""

    def __init__(self, compute: Callable[[str], Any]) -> None:
        self._compute = compute

    def __missing__(self, key: str) -> Any:
        return self._compute(key)


def check_int64(number: int) -> int:
    """Return the number. Raises ValueError unless it fits in an int64."""
    if not INT_MIN <= number <= INT_MAX:
        raise ValueError("integer overflow")
    return number


def to_uint64(number: int) -> Uint:
    """Return the number as a Uint. Raises ValueError unless it fits in a uint64."""
    if not 0 <= number <= UINT_MAX:
        raise ValueError("unsigned integer overflow")
    return Uint(number)


def equal(one: Any, other: Any) -> bool:
    """Implement CEL's ``==``. Numbers of different types can be equal, but a boolean never equals a number."""
    if isinstance(one, list) and isinstance(other, list):
        if len(one) != len(other):
            return False
        if isinstance(one, KeyedList):
            return equal(one.by_key(one), one.by_key(other))
        return all(map(equal_item, one, other, strict=False))
    if isinstance(one, dict) and isinstance(other, dict):
        return len(one) == len(other) and all(has_key(other, key) and equal_item(one[key], other[key]) for key in one)
    if type(one) is Optional and type(other) is Optional:
        return one is other if NONE in (one, other) else equal(one.value, other.value)
    return bool(one == other) and (type(one) is bool) == (type(other) is bool)


def has_key(entries: dict[Any, Any], key: Hashable) -> bool:
    """Return whether a map has a key. Unlike Python, CEL does not take ``true`` for 1, or ``false`` for 0."""
    if key not in (0, 1):
        return key in entries
    spend(len(entries) // 100)
    return any(equal(key, other) for other in entries)


def equal_item(one: Any, other: Any) -> bool:
    """Compare two collection items for equality, and charge the comparison to the cost budget."""
    spend(1 + len(one) // 1000 if isinstance(one, str | bytes) else 1)
    return equal(one, other)


def identity(value: Any) -> Hashable:
    """A hashable key that is the same for equal values."""
    spend(1)
    if isinstance(value, list):
        return (frozenset if isinstance(value, KeyedList) else tuple)(map(identity, value))
    if isinstance(value, dict):
        return dict, frozenset((key, identity(item)) for key, item in value.items())
    if type(value) is Optional and value is not NONE:
        return Optional, identity(value.value)
    return (bool, value) if type(value) is bool else value


def as_json(value: Any) -> Any:
    """Convert a CEL value to JSON data. Raises ExpressionError if the value has no JSON form."""
    spend(1 + (len(value) // 10 if isinstance(value, str | bytes) else 0))
    if isinstance(value, list):
        return [as_json(item) for item in value]
    if isinstance(value, dict) and all(isinstance(key, str) for key in value):
        return {key: as_json(item) for key, item in value.items()}
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if value is None or isinstance(value, str | int) or (isinstance(value, float) and math.isfinite(value)):
        return int(value) if type(value) is Uint else value
    raise ExpressionError(f"a value of the type {TYPE_NAMES[type(value)]} is not valid JSON: convert it with string()")


def unescape(field: str) -> str:
    """Convert a field name to its property name: ``max__dash__age`` is ``max-age``, ``__if__`` is ``if``."""
    return ESCAPED.sub(lambda match: match[2] or ESCAPES[match[1]], field)
