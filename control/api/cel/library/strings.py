"""Functions on strings, and regular expressions. Source: cel-go's extension Strings; Kubernetes' regex library."""

import math
import re
from collections.abc import Iterator
from typing import Any

from knarr.control.api.cel.budget import WrongTypes, spend
from knarr.control.api.cel.library.standard import double_text
from knarr.control.api.cel.library.timestamps import duration_text, timestamp_text
from knarr.control.api.cel.overloads import define, defines, scan
from knarr.control.api.cel.values import TYPE_NAMES
from knarr.formats import patterns

SPACES = "\t\n\v\f\r \x85\xa0\u1680\u2028\u2029\u202f\u205f\u3000" + "".join(map(chr, range(0x2000, 0x200B)))
QUOTED = {ord(char): f"\\{letter}" for char, letter in zip('\a\b\f\n\r\t\v\\"', 'abfnrtv\\"', strict=True)}
CLAUSE = re.compile(r"%(?:\.(\d{1,3}))?(.?)", re.DOTALL)
STEPS_PER_COST = 300
"""The number of regex matching steps charged as one cost unit.

Kubernetes charges by pattern length, which underestimates short but slow patterns such as ``x{1000}``.
"""


def _scan_twice(length: int, *_: int) -> int:
    return scan(2 * length)


define("string:contains(string) bool", str.__contains__, lambda length, part: scan(length) * scan(part))
define("string:startsWith(string) bool", str.startswith, lambda _, part: scan(part))
define("string:endsWith(string) bool", str.endswith, lambda _, part: scan(part))
define("string:lowerAscii() string", lambda text: text.encode().lower().decode(), scan)
define("string:upperAscii() string", lambda text: text.encode().upper().decode(), scan)
define("string:trim() string", lambda text: text.strip(SPACES), scan)
define("string:charAt(int) string", lambda text, at: text[_offset(text, at) : at + 1])
define("strings.quote(string) string", lambda text: f'"{text.translate(QUOTED)}"', scan)
define("jsonpatch.escapeKey(string) string", lambda text: text.replace("~", "~0").replace("/", "~1"), scan)


def _offset(text: str, at: int) -> int:
    if not 0 <= at <= len(text):
        raise ValueError(f"index out of range: {at}")
    return at


@defines("string:indexOf(string[, int]) int", cost=scan)
def _index_of(text: str, part: str, start: int = 0) -> int:
    return text.find(part, _offset(text, start))


@defines("string:lastIndexOf(string[, int]) int", cost=scan)
def _last_index_of(text: str, part: str, start: int | None = None) -> int:
    spend(len(text) * len(part) // 1000)  # unlike find, rfind may compare the entire substring at each offset
    return text.rfind(part, 0, None if start is None else _offset(text, start) + len(part))


@defines("string:substring(int[, int]) string", cost=scan)
def _substring(text: str, start: int, end: int | None = None) -> str:
    start, end = _offset(text, start), len(text) if end is None else _offset(text, end)
    if start > end:
        raise ValueError(f"invalid substring range. start: {start}, end: {end}")
    return text[start:end]


@defines("string:replace(string, string[, int]) string", cost=_scan_twice)
def _replace(text: str, old: str, new: str, count: int = -1) -> str:
    spend((text.count(old) if count < 0 else min(count, text.count(old))) * len(new) // 10)
    return text.replace(old, new, count)


@defines("string:split(string[, int]) list<string>", cost=_scan_twice)
def _split(text: str, separator: str, count: int = -1) -> list[str]:
    if not count:
        return []
    if separator:
        return text.split(separator, max(count - 1, -1))
    return [*text[: count - 1], text[count - 1 :]] if 0 < count < len(text) else [*text]


@defines("list<string>:join([string]) string", cost=scan)
def _join(parts: list[Any], separator: str = "") -> str:
    if set(map(type, parts)) - {str}:
        raise WrongTypes
    spend((sum(map(len, parts)) + len(parts) * len(separator)) // 10)
    return separator.join(parts)


# -- regular expressions -----------------------------------------------------------------------------------------


def _search_cost(length: int, pattern: int, *_: int) -> int:
    return scan(length + 1) * -(-pattern // 4)


@defines("string:matches(string) bool", cost=_search_cost)
def _matches(text: str, pattern: str) -> bool:
    compiled = patterns.regex(pattern)
    spend(compiled.programsize * (len(text) + 1) // STEPS_PER_COST)
    return patterns.has_match(compiled, text)


@defines("string:findAll(string[, int]) list<string>", cost=_search_cost)
def _find_all(text: str, pattern: str, count: int = -1) -> list[str]:
    if not _matches(text, pattern):
        return []
    parts: list[str] = []
    end = -1
    for match in patterns.regex(pattern).finditer(text):
        spend(1 + len(text) // 5000)  # a search for the next match may scan the rest of the text
        if len(parts) == count:
            break
        if match.end() != end:  # Go skips an empty match directly after another match
            parts.append(match.group())
        end = match.end()
    return parts


define("matches(string, string) bool", _matches)
define("string:find(string) string", lambda text, pattern: "".join(_find_all(text, pattern, 1)), _search_cost)

# -- format ------------------------------------------------------------------------------------------------------


@defines("string:format(list<dyn>) string", cost=scan)
def _format(template: str, values: list[Any]) -> str:
    remaining = iter(values)
    return CLAUSE.sub(lambda clause: _clause(clause[2], int(clause[1] or 6), remaining), template)


def _clause(verb: str, precision: int, remaining: Iterator[Any]) -> str:
    """Format the next argument for one placeholder, such as ``%d``."""
    if verb == "%":
        return verb
    try:
        value = next(remaining)
    except StopIteration:
        raise ValueError("format has more clauses than arguments") from None
    name = TYPE_NAMES[type(value)]
    spend(1 + (len(value) // 10 if name in ("string", "bytes") else 0))
    if verb == "s":
        return _text(value)
    if verb in ("f", "e") and name == "double":
        return f"{value:.{precision}{verb}}" if math.isfinite(value) else _text(value)
    if (verb in ("d", "b", "o", "x", "X") and name in ("int", "uint")) or (verb, name) == ("b", "bool"):
        return format(int(value), verb)
    if verb in ("x", "X") and name in ("string", "bytes"):
        digits: str = (value.encode() if name == "string" else value).hex()
        return digits.upper() if verb == "X" else digits
    raise ValueError(f"error during formatting: the clause %{verb} cannot be used for the type {name}")


def _text(value: Any) -> str:
    """Format a value for the ``%s`` placeholder."""
    match TYPE_NAMES[type(value)]:
        case "list":
            return f"[{', '.join(map(_item_text, value))}]"
        case "map":
            return f"{{{', '.join(sorted(f'{_item_text(key)}:{_item_text(item)}' for key, item in value.items()))}}}"
        case "bytes":
            return str(value.decode())
        case "double":
            return double_text(value)
        case "timestamp":
            return timestamp_text(value)
        case "duration":
            return duration_text(value)
        case "type":
            return str(value.name)
        case "null":
            return "null"
        case "bool":
            return str(value).lower()
        case "string" | "int" | "uint":
            return str(value)
    raise ValueError(f"error during formatting: the clause %s cannot be used for the type {TYPE_NAMES[type(value)]}")


def _item_text(value: Any) -> str:
    """Format a value inside a list or map, as a CEL literal."""
    name = TYPE_NAMES[type(value)]
    spend(1 + (len(value) // 10 if name in ("string", "bytes") else 0))
    if name in ("string", "bytes"):
        prefix = "b" if name == "bytes" else ""
        return f'{prefix}"{_text(value).translate(QUOTED)}"'
    if name in ("timestamp", "duration"):
        return f'{name}("{_text(value)}")'
    return f"{value:.6f}" if name == "double" else _text(value)
