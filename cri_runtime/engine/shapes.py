"""Reads the JSON of requests as Go does: names in any case, null as the zero value, unknown fields ignored. Pure.

A shape is ``str``, ``int``, ``bool``, ``object`` (anything), ``[shape]`` (a list), a dict of shapes (a struct), or one
of the classes below. Lists, maps and pointers are None when they are absent.
"""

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


def conform(value: Any, shape: Any, path: str = "the body") -> Any:
    """``value`` with every field of ``shape``, and no other. Raises BadRequest, which names the field."""
    if isinstance(shape, dict):
        given = {name.lower(): each for name, each in _checked({} if value is None else value, dict, path).items()}
        return {name: conform(given.get(name.lower()), inner, name) for name, inner in shape.items()}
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


def _checked(value: Any, kind: type, path: str) -> Any:
    is_right = type(value) is kind
    if not is_right or (isinstance(value, int) and not -(1 << 63) <= value < 1 << 63):
        raise BadRequest(f"invalid JSON: {path} must be {_KINDS[kind]}, not {value!r:.60}")
    if isinstance(value, str) and not value.isascii():
        return value.encode(errors="surrogatepass").decode(errors="replace")  # JSON can spell half a character
    return value
