"""Reads the JSON of requests as Go does: names in any case, and null as the zero value. Pure.

A shape is ``str``, ``int``, ``bool``, ``object`` (anything), ``[shape]`` (a list), a dict of shapes (a struct), or one
of the classes below. Lists, maps and pointers are None when they are absent. A shape lists the fields that the engine
supports: :func:`conform` drops all others, and :func:`unknown_fields` names them for a warning.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from cri_runtime.engine.errors import BadRequest

_KINDS = {str: "a string", int: "a whole number", bool: "true or false", list: "a list", dict: "an object"}


@dataclass(frozen=True)
class Map:
    """An object with any names, whose values have one shape."""

    values: Any


@dataclass(frozen=True)
class Pointer:
    """A value for which absent and zero mean different things."""

    shape: Any


class Words:
    """A list of strings, or one string that stands for a list of one."""


class NoAction:
    """A field that clients send and that requests nothing from this engine. It is dropped without a warning."""


def conform(value: Any, shape: Any, path: str = "the body") -> Any:
    """``value`` with every field of ``shape``, and no other. Raises BadRequest, which names the field."""
    if isinstance(shape, dict):
        given = {name.lower(): each for name, each in _checked({} if value is None else value, dict, path).items()}
        fields = ((name, inner) for name, inner in shape.items() if inner is not NoAction)
        return {name: conform(given.get(name.lower()), inner, name) for name, inner in fields}
    if value is None:
        return shape() if shape in (str, int, bool) else None
    if shape is Words:
        return conform([value] if isinstance(value, str) else value, [str], path)
    if isinstance(shape, list):
        return [conform(each, shape[0], path) for each in _checked(value, list, path)]
    if isinstance(shape, Map):
        return {name: conform(each, shape.values, path) for name, each in _checked(value, dict, path).items()}
    if isinstance(shape, Pointer):
        return conform(value, shape.shape, path)
    return value if shape is object else _checked(value, shape, path)


def unknown_fields(value: Any, shape: Any, path: str = "") -> Iterator[str]:
    """The paths of the fields that :func:`conform` drops from a valid ``value``, unless they are empty."""
    if isinstance(shape, Pointer):
        yield from unknown_fields(value, shape.shape, path)
    elif isinstance(shape, list):
        for item in value or ():
            yield from unknown_fields(item, shape[0], path)
    elif isinstance(shape, Map):
        for item in (value or {}).values():
            yield from unknown_fields(item, shape.values, path)
    elif isinstance(shape, dict) and isinstance(value, dict):
        known = {name.lower(): inner for name, inner in shape.items()}
        last = {name.lower(): name for name in value}  # of several spellings, conform reads the last
        for name in last.values():
            item = value[name]
            place = f"{path}.{name}" if path else name
            if name.lower() in known:
                yield from unknown_fields(item, known[name.lower()], place)
            elif item:
                yield place


def _checked(value: Any, kind: type, path: str) -> Any:
    is_right = type(value) is kind
    if not is_right or (isinstance(value, int) and not -(1 << 63) <= value < 1 << 63):
        raise BadRequest(f"invalid JSON: {path} must be {_KINDS[kind]}, not {value!r:.60}")
    if isinstance(value, str) and not value.isascii():
        return value.encode(errors="surrogatepass").decode(errors="replace")  # JSON can spell half a character
    return value
