"""User-supplied regular expressions, with RE2's syntax and semantics, as in Kubernetes.

RE2 never backtracks: a search takes at most the size of the compiled pattern times the length of the text. Nothing can
interrupt its C code, so this module bounds both before it calls the library.
"""

from functools import lru_cache
from typing import Any

from knarr.concurrency.cpu_budget import ITEMS_IN_LOOP, check_budget

LENGTH_MAX, UNICODE_CLASSES_MAX = 1 << 16, 200
"""The maximum length of a pattern, and number of ``\\p`` classes in it. Each class expands to hundreds of ranges."""
STEPS_IN_LOOP, STEPS_MAX = 10**6, 2 * 10**9
"""The search costs above which a match is moved off the event loop, or is refused altogether.

The cost is the pattern's size times the text's length, and one unit takes at most about five nanoseconds.
"""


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
    return compiled.search(text) is not None


@lru_cache(maxsize=512)
def _compile(pattern: str) -> Any:
    """Return the compiled pattern, or an error message."""
    check_budget(items=100)
    import re2

    if len(pattern) > LENGTH_MAX or pattern.lower().count("\\p") > UNICODE_CLASSES_MAX:
        return f"pattern too large: at most {LENGTH_MAX} characters and {UNICODE_CLASSES_MAX} Unicode classes"
    options = re2.Options()
    options.log_errors = False
    try:
        return re2.compile(pattern, options)
    except re2.error as err:
        return err.args[0].decode(errors="replace")
