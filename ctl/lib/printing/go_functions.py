"""The functions of Go's templates, and those that docker and kubectl add.

As in Go, they do not convert their arguments. For a wrong one, they raise TypeError, ValueError or IndexError.

This module is pure (it does no I/O).
"""

import json
import operator
import re
from base64 import b64decode
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any
from urllib.parse import quote_plus

from knarr.ctl.lib.printing.go_format import WIDTH_MAX, escape_html, escape_js, sprint, sprintf
from knarr.ctl.lib.printing.go_values import Byte, Fields, Number, Struct, is_nil, to_json_data, type_of

Functions = Mapping[str, Callable[..., object]]


def show(value: object) -> str:
    """Format a value as ``{{.}}`` prints it in a Go template, which dereferences pointers."""
    if isinstance(value, Struct):
        return sprint(value).removeprefix("&")
    return "<no value>" if value is None else sprint(value)


def checked(function: Callable[..., object], *types: type, is_variadic: bool = False) -> Callable[..., object]:
    """Wrap a function, so that it checks the number of its arguments, and that they have these types."""

    def call(*arguments: object) -> object:
        if len(arguments) < len(types) or (len(arguments) > len(types) and not is_variadic):
            raise TypeError(f"wrong number of arguments: expected {len(types)}, but got {len(arguments)}")
        for number, (argument, kind) in enumerate(zip(arguments, types, strict=False), 1):
            if kind is not object and (_basic_type(argument) is not kind or isinstance(argument, Number)):
                raise TypeError(f"argument {number} must have the type {type_of(kind())}, not {type_of(argument)}")
        return function(*arguments)

    return call


def _basic_type(value: object) -> type | None:
    return next((kind for kind in (bool, int, float, str) if isinstance(value, kind)), None)


def _equals(first: object, second: object) -> bool:
    if first is None or second is None:
        return is_nil(first) and is_nil(second)
    if type_of(first) == type_of(second) and (is_nil(first) or is_nil(second)):
        return is_nil(first) and is_nil(second)
    if isinstance(first, Struct) and isinstance(second, Struct):
        return first.fields == second.fields
    return _compare(operator.eq, first, second)


def _equals_any(first: object, *others: object) -> bool:
    return any(_equals(first, other) for other in others)


def _compare(relation: Callable[[Any, Any], bool], first: object, second: object) -> bool:
    kind = _basic_type(first)
    if kind is None or kind is not _basic_type(second) or (kind is bool and relation is not operator.eq):
        raise TypeError(f"incompatible types for comparison: {type_of(first)} and {type_of(second)}")
    return relation(first, second)


def _elements(value: object) -> bytes | list[Any] | tuple[Any, ...]:
    if isinstance(value, str):
        return value.encode()
    if not isinstance(value, (list, tuple)):
        raise TypeError("the value is missing" if value is None else f"the type {type_of(value)} is not a list")
    return value


def _position(value: Any, maximum: int) -> int:
    if _basic_type(value) is not int:
        raise TypeError(f"the index of a list must be an integer, not {type_of(value)}")
    if not 0 <= value <= maximum:
        raise IndexError(f"index out of range: {value}")
    return int(value)


def _index(value: object, *keys: object) -> object:
    if value is None:
        raise TypeError("the value is missing")
    for key in keys:
        if isinstance(value, Mapping):
            if not isinstance(key, value.key_type if isinstance(value, Fields) else str):
                raise TypeError(f"the key of a map must be a string, not {type_of(key)}")
            value = value.get(key, value.zero if isinstance(value, Fields) else None)
        else:
            items = _elements(value)
            item = items[_position(key, len(items) - 1)]
            value = Byte(item) if isinstance(items, bytes) else item
    return value


def _exists(value: object, *keys: object) -> bool:
    try:
        return _index(value, *keys) is not None
    except IndexError, TypeError:
        return False


def _slice(value: object, *indexes: object) -> object:
    items = _elements(value)
    if len(indexes) > (2 if isinstance(value, str) else 3):
        raise TypeError("too many indexes")
    positions = [_position(index, len(items)) for index in indexes]
    if positions != sorted(positions):
        raise IndexError("the start is after the end")
    part = items[positions[0] if positions else 0 : positions[1] if positions[1:] else None]
    return part.decode(errors="replace") if isinstance(part, bytes) else part


def _join(items: object, separator: str) -> str:
    if items is not None and not isinstance(items, (list, tuple)):
        raise TypeError("the list comes first, then the text between its items")
    return separator.join(map(sprint, items or ()))


def _pad(text: str, left: int, right: int) -> str:
    if max(left, right) > WIDTH_MAX:
        raise ValueError(f"the padding may be at most {WIDTH_MAX} characters")
    return text and " " * left + text + " " * right


def _text_of(*values: object) -> str:
    return sprint(*(show(value) if value is None or isinstance(value, Struct) else value for value in values))


def _json(value: object) -> str:
    return json.dumps(to_json_data(value), separators=(",", ":"), ensure_ascii=False)


def _base64decode(text: str) -> str:
    return b64decode(re.sub("[\r\n]", "", text), validate=True).decode(errors="replace")


FUNCTIONS: Functions = {
    "index": checked(_index, object, is_variadic=True),
    "slice": checked(_slice, object, is_variadic=True),
    "len": checked(lambda value: len(value if isinstance(value, Mapping) else _elements(value)), object),
    "print": sprint,
    "println": lambda *values: " ".join(map(sprint, values)) + "\n",
    "printf": checked(sprintf, str, is_variadic=True),
    "html": lambda *values: escape_html(_text_of(*values)),
    "js": lambda *values: escape_js(_text_of(*values)),
    "urlquery": lambda *values: quote_plus(_text_of(*values)),
    "not": checked(operator.not_, object),
    "eq": checked(_equals_any, object, object, is_variadic=True),
    "ne": checked(lambda first, second: not _equals(first, second), object, object),
    **{name: checked(partial(_compare, getattr(operator, name)), object, object) for name in ("lt", "le", "gt", "ge")},
    # kubectl adds these.
    "exists": checked(_exists, object, is_variadic=True),
    "base64decode": checked(_base64decode, str),
    # docker adds these.
    "json": checked(_json, object),
    "upper": checked(str.upper, str),
    "lower": checked(str.lower, str),
    "title": checked(lambda text: re.sub(r"\b\w", lambda match: match[0].upper(), text), str),
    "join": checked(_join, object, str),
    "split": checked(lambda text, separator: text.split(separator) if separator else [*text], str, str),
    "truncate": checked(lambda text, length: _slice(text, 0, min(length, len(text.encode()))), str, int),
    "pad": checked(_pad, str, int, int),
}
