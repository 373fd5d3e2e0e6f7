"""CEL types and their compatibility rules. Source: cel-spec, "Gradual Type Checking"."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace

from knarr.control.api.cel.budget import spend


@dataclass(frozen=True)
class Type:
    """A type such as ``int`` or ``map(string, int)``. In signatures, ``A`` and ``B`` stand for any type.

    ``size`` is the maximum length of a string, list or map, for cost estimation. Only objects have ``fields``,
    which returns the type of a field, or None if there is no such field.
    """

    name: str
    params: tuple[Type, ...] = ()
    size: int = field(default=1, compare=False)
    fields: Callable[[str], Type | None] | None = field(default=None, compare=False)

    def __str__(self) -> str:
        return _text(self, 5)

    def with_size(self, size: int) -> Type:
        """The same type with a different maximum length."""
        return replace(self, size=size)


def _text(type_: Type, depth: int) -> str:
    if not type_.params:
        return "dyn" if type_ == OPEN else type_.name
    return f"{type_.name}({', '.join(_text(param, depth - 1) for param in type_.params) if depth else '...'})"


BOOL, INT, DOUBLE, STRING, BYTES = map(Type, ("bool", "int", "double", "string", "bytes"))
TIMESTAMP, DURATION, NULL, DYN = map(Type, ("timestamp", "duration", "null", "dyn"))
OPEN = Type("", size=0)
"""The placeholder item type of an empty list literal. The real type is inferred from how the list is used."""
VARIABLES = ("A", "B")
NEVER_NULL = ("bool", "int", "uint", "double", "string", "bytes", "list", "map", "type")


def list_of(item: Type, size: int = 1) -> Type:
    """The type of lists with up to ``size`` items."""
    return Type("list", (item,), size)


def map_of(key: Type, value: Type, size: int = 1) -> Type:
    """The type of maps with up to ``size`` entries."""
    return Type("map", (key, value), size)


def optional_of(value: Type) -> Type:
    """The type of a value that may be absent."""
    return Type("optional_type", (value,))


def object_of(name: str, /, **fields: Type) -> Type:
    """The type of objects with these fields."""
    return Type(name, fields=fields.get)


def is_dynamic(type_: Type) -> bool:
    """Whether the type is known only at evaluation time."""
    return type_.name in ("dyn", "")


def common_type(one: Type, other: Type) -> Type | None:
    """Return a type that can hold values of both types, or None if the types are incompatible."""
    spend(1)
    if OPEN in (one, other):
        return other if one == OPEN else one
    if DYN in (one, other):
        return DYN
    if NULL in (one, other):
        rest = other if one == NULL else one
        return None if rest.name in NEVER_NULL else rest
    if one.name != other.name:
        return None
    params = [common_type(*pair) for pair in zip(one.params, other.params, strict=True)]
    return None if None in params else Type(one.name, tuple(filter(None, params)), fields=one.fields)


def binds(expected: Type, actual: Type, bound: dict[str, Type]) -> bool:
    """Return whether ``actual`` is assignable to ``expected``, and record the inferred type parameters in ``bound``."""
    if expected.name in VARIABLES:
        merged = common_type(bound.get(expected.name, OPEN), actual)
        bound[expected.name] = merged or actual
        return merged is not None
    if is_dynamic(actual):
        return True
    if expected.name != actual.name:
        return expected == DYN or (actual == NULL and expected.name not in NEVER_NULL)
    return all(binds(*pair, bound) for pair in zip(expected.params, actual.params, strict=True))


def substitute(type_: Type, bound: dict[str, Type]) -> Type:
    """Replace the type parameters in ``type_`` with their values from ``bound``."""
    if type_.name in VARIABLES:
        return bound.get(type_.name, OPEN)
    return Type(type_.name, tuple(substitute(param, bound) for param in type_.params))
