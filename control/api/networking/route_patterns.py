"""The dialect of the regular expressions in Ingresses and routes. Pure.

It is RE2, as for custom resources. ingress-nginx has PCRE, so an expression with lookaround or backreferences, which
RE2 lacks, goes to Python's matcher, unless that would misread a part of it.
"""

import re
import warnings
from typing import Any

from knarr.control.api.formats.patterns import PatternError, regex

_MISREAD = re.compile(r"\[:\^?[a-z]+:\]|\{,")
"""Python takes a POSIX class for a set of characters, and ``{,3}`` for a repetition."""


def compile_route_pattern(text: str, ignores_case: bool = False) -> Any:
    """Return a pattern of RE2, or else a ``re.Pattern``. Raises PatternError."""
    try:
        return regex(f"(?i){text}" if ignores_case else text)
    except PatternError as refusal:
        if misread := _MISREAD.search(text):
            raise PatternError(f"{refusal}, and {misread[0]} needs RE2's syntax in the whole expression") from None
        try:
            with warnings.catch_warnings(action="error"):  # for sets whose meaning will change
                return re.compile(text, re.ASCII | (re.IGNORECASE if ignores_case else 0))
        except (re.error, OverflowError, RecursionError, Warning):
            raise refusal from None
