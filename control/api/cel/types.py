"""The types of expressions, and which of them fit together. Source: cel-spec, "Gradual Type Checking"."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace

from control.api.cel.budget import spend


@dataclass(frozen=True)
class Type:
    """A type such as ``int`` or ``map(string, int)``. In signatures, ``A`` and ``B`` stand for any type.

    ``size`` is the greatest length of a string, list or map, for the estimate of costs. Only objects have ``fields``,
    which returns the type of a field, or None if there is no such field.
    """

    name: str
    params: tuple["Type", ...] = ()
    size: int = field(default=1, compare=False)
    fields: Callable[[str], "Type | None"] | None = field(default=None, compare=False)

    def __str__(self) -> str:
        return _text(self, 5)

    def sized(self, size: int) -> "Type":
        """The same type with another greatest length."""
        return replace(self, size=size)


def _text(type_: Type, depth: int) -> str:
    if not type_.params:
        return "dyn" if type_ == OPEN else type_.name
    return f"{type_.name}({', '.join(_text(each, depth - 1) for each in type_.params) if depth else '...'})"


BOOL, INT, DOUBLE, STRING, BYTES = map(Type, ("bool", "int", "double", "string", "bytes"))
TIMESTAMP, DURATION, NULL, DYN = map(Type, ("timestamp", "duration", "null", "dyn"))
OPEN = Type("", size=0)
"""The type of the items of ``[]``, which their use decides."""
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
    return Type("optional_type", (value,), value.size)


def object_of(name: str, /, **fields: Type) -> Type:
    """The type of objects with these fields."""
    return Type(name, fields=fields.get)


def is_dynamic(type_: Type) -> bool:
    """Whether only the evaluation shows the type."""
    return type_.name in ("dyn", "")


def common(one: Type, other: Type) -> Type | None:
    """The type that covers the values of both. None if they do not fit together."""
    spend(1)
    if OPEN in (one, other):
        return other if one == OPEN else one
    size = max(one.size, other.size)
    if DYN in (one, other):
        return DYN.sized(size)
    if NULL in (one, other):
        rest = other if one == NULL else one
        return None if rest.name in NEVER_NULL else rest
    if one.name != other.name:
        return None
    params = [common(*pair) for pair in zip(one.params, other.params, strict=True)]
    return None if None in params else Type(one.name, tuple(filter(None, params)), size, one.fields)


def binds(wanted: Type, given: Type, bound: dict[str, Type]) -> bool:
    """Whether an argument of type ``given`` fits a parameter. Adds what ``A`` and ``B`` stand for to ``bound``."""
    if wanted.name in VARIABLES:
        both = common(bound.get(wanted.name, OPEN), given)
        bound[wanted.name] = both or given
        return both is not None
    if is_dynamic(given):
        return True
    if wanted.name != given.name:
        return wanted == DYN or (given == NULL and wanted.name not in NEVER_NULL)
    return all(binds(*pair, bound) for pair in zip(wanted.params, given.params, strict=True))


def substituted(type_: Type, bound: dict[str, Type], size: int) -> Type:
    """A type of a signature, with what ``A`` and ``B`` stand for. Its other parts get the greatest length ``size``."""
    if type_.name in VARIABLES:
        return bound.get(type_.name, OPEN)
    params = tuple(substituted(each, bound, size) for each in type_.params)
    if type_.name == "optional_type":
        return optional_of(params[0])
    return Type(type_.name, params, size if type_.name in ("string", "bytes", "list", "map", "dyn") else 1)
