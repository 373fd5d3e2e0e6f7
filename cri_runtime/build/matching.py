"""Match file names against the wildcards in the sources of COPY and ADD.

The rules are those of Go's ``filepath.Match``. Unlike in a shell, only ``^`` negates a class of characters.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Sequence
from functools import lru_cache

_CHAR = r"\\.|[^\\\]-]"
_RANGE = re.compile(rf"({_CHAR})(?:-({_CHAR}))?", re.DOTALL)
_TOKEN = re.compile(rf"\[\^?+(?:(?:{_CHAR})(?:-(?:{_CHAR}))?)++\]|\\?.", re.DOTALL)


def has_glob(text: str) -> bool:
    """Whether ``text`` has a wildcard that is not escaped."""
    return any(token in ("*", "?", "[") for token in re.findall(r"\\?.", text))


def is_malformed(pattern: str) -> bool:
    """Return whether a pattern has a reversed range, or an incomplete class or escape.

    Docker refuses such a pattern, but :func:`matches_name` accepts it.
    """
    tokens = _TOKEN.findall(pattern)
    ranges = [pair for token in tokens if token.startswith("[") for pair in _RANGE.findall(token[1:-1])]
    return "[" in tokens or "\\" in tokens or any(last and first[-1] > last[-1] for first, last in ranges)


def matches_name(pattern: str, name: str) -> bool:
    """Whether one component of a path matches one component of a pattern."""
    return _compile(pattern).fullmatch(name) is not None


def join_with_stars(parts: Sequence[str]) -> str:
    """Join regular expressions with the equivalent of the glob wildcard ``*``.

    Atomic groups prevent exponential backtracking. This is safe because matching each middle part as early as possible
    never loses a match.
    """
    if len(parts) == 1:
        return parts[0]
    return parts[0] + "".join(f"(?>.*?{part})" for part in parts[1:-1]) + ".*" + parts[-1]


@lru_cache(512)
def _compile(pattern: str) -> re.Pattern[str]:
    parts = [""]
    for token in _TOKEN.findall(pattern):
        if token == "*":
            parts.append("")
        elif token.startswith("[") and token != "[":
            parts[-1] += _translate_class(token[1:-1])
        else:
            parts[-1] += "." if token == "?" else re.escape(token[-1])
    return re.compile(join_with_stars(parts), re.DOTALL)


def _translate_class(body: str) -> str:
    ranges = "/"  # no name has a slash, so this only keeps the class from being empty
    for first, last in _RANGE.findall(body.removeprefix("^")):
        low = first[-1]
        high = (last or first)[-1]
        if low <= high:
            ranges += f"{re.escape(low)}-{re.escape(high)}"
    return f"[^{ranges}]" if body.startswith("^") else f"[{ranges}]"
