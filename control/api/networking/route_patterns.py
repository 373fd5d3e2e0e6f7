"""Compile the regular expressions in Ingresses and Gateway routes.

Expressions normally use RE2. However, ingress-nginx also allows lookaround and backreferences, which RE2 lacks. Such
expressions are compiled with Python's ``re``, unless they contain syntax that Python would misinterpret.

This module is pure (it does no I/O).
"""

import re
import warnings
from typing import Any

from knarr.formats.patterns import PatternError, regex

EXPRESSION = re.compile(r"[()\[\]*+?{}|^$\\]")
"""Matches the characters that have a special meaning in a regular expression, apart from the dot."""
_MISREAD = re.compile(r"\[:\^?[a-z]+:\]|\{,")
"""Matches the syntax that Python's ``re`` interprets differently from RE2, namely POSIX classes and ``{,3}``."""


def compile_route_pattern(text: str, ignores_case: bool = False) -> Any:
    """Compile an expression with RE2, falling back to Python's ``re``. Raises PatternError if it is invalid."""
    try:
        return regex(f"(?i){text}" if ignores_case else text)
    except PatternError as refusal:
        if misread := _MISREAD.search(text):
            raise PatternError(f"{refusal}, and {misread[0]} needs RE2's syntax in the whole expression") from None
        try:
            with warnings.catch_warnings(action="error"):  # for sets whose meaning will change
                return re.compile(text, re.ASCII | (re.IGNORECASE if ignores_case else 0))
        except re.error, OverflowError, RecursionError, Warning:
            raise refusal from None
