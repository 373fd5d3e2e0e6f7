"""User-supplied regular expressions, with RE2's syntax and semantics, as in Go.

RE2 never backtracks: a search takes at most the size of the compiled pattern times the length of the text. Nothing can
interrupt its C code, so this module bounds both before it calls the library. The library is loaded only
when it is needed, because that takes several milliseconds.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from typing import Any

lazy import re2

from knarr.concurrency.cpu_budget import ITEMS_IN_LOOP, check_budget
from knarr.formats.text import to_unicode

LENGTH_MAX, UNICODE_CLASSES_MAX = 1 << 16, 200
"""The maximum length of a pattern, and number of ``\\p`` classes in it. Each class expands to hundreds of ranges."""
STEPS_IN_LOOP, STEPS_MAX = 10**6, 2 * 10**9
"""The search costs above which a match is moved off the event loop, or is refused altogether.

The cost is the pattern's size times the text's length, and one unit takes at most about five nanoseconds.
"""
_SET_BYTES_MAX = 256 << 20
_PLAIN = re.compile(r"[\w/:-]*")


class PatternError(ValueError):
    """The pattern is invalid, or too costly."""


def regex(pattern: str) -> Any:
    """Compile an RE2 pattern into an object that works like ``re.Pattern``. Raises PatternError if it is invalid."""
    compiled = _compile(pattern)
    if isinstance(compiled, str):
        raise PatternError(compiled)
    return compiled


def has_match(compiled: Any, text: str) -> bool:
    """Whether a part of ``text`` matches. Raises PatternError if the search could take many seconds."""
    steps = compiled.programsize * len(text)
    if steps > STEPS_MAX:
        raise PatternError(f"a string of {len(text)} characters is too long for such a large pattern")
    check_budget(items=ITEMS_IN_LOOP * steps // STEPS_IN_LOOP)
    return compiled.search(to_unicode(text).encode()) is not None


def search(pattern: str, text: str) -> bool:
    """Whether a pattern matches a part of ``text``, as with Go's ``regexp.MatchString``. Raises PatternError."""
    return pattern in text if _PLAIN.fullmatch(pattern) else has_match(regex(pattern), text)


def fullmatch(pattern: str, text: str) -> bool:
    """Whether a pattern matches all of ``text``. Raises PatternError."""
    if _PLAIN.fullmatch(pattern):
        return pattern == text
    return search(pattern, text) and regex(pattern).fullmatch(to_unicode(text).encode()) is not None


def compile_set(expressions: Iterable[str]) -> Callable[[str], Sequence[int]]:
    """Return a function that lists the indexes of the expressions that match a whole text, in ascending order.

    It reads the text once, however many expressions there are. Raises PatternError.
    """
    options = re2.Options()
    options.log_errors = False
    options.max_mem = _SET_BYTES_MAX
    combined = re2.Set.FullMatchSet(options)
    try:
        for expression in expressions:
            combined.Add(to_unicode(expression))
        combined.Compile()
    except re2.error:
        raise PatternError("the patterns are too large") from None
    return lambda text: sorted(combined.Match(to_unicode(text)) or ())


@lru_cache(maxsize=512)
def _compile(pattern: str) -> Any:
    """Return the compiled pattern, or an error message."""
    check_budget(items=100)
    if len(pattern) > LENGTH_MAX or pattern.lower().count("\\p") > UNICODE_CLASSES_MAX:
        return f"pattern too large: at most {LENGTH_MAX} characters and {UNICODE_CLASSES_MAX} Unicode classes"
    if "\\C" in re.findall(r"(?s)\\Q.*?(?:\\E|\Z)|\\.", pattern):  # RE2 would match a single byte
        return "invalid escape sequence: \\C"
    options = re2.Options()
    options.log_errors = False
    try:
        return re2.compile(to_unicode(pattern), options)
    except re2.error as err:
        return err.args[0].decode(errors="replace")
