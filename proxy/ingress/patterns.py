"""Matches the regular expressions of HTTP routes with a time limit, so that they cannot stall the server.

RE2 runs in linear time, so its cost is checked before each match. Expressions that RE2 does not support use Python's
``re`` (see ``route_patterns.py``), which can take exponential time, so a timer signal interrupts it. Setting the timer
costs about 100 µs, so it is skipped for simple expressions and short paths.
"""

import logging
import re
import signal
import threading
from collections.abc import Callable
from functools import lru_cache
from types import FrameType

from knarr.control.api.networking.route_patterns import compile_route_pattern
from knarr.formats.patterns import PatternError
from knarr.formats.text import to_unicode

log = logging.getLogger("knarr.proxy.ingress")

MATCH_TIMEOUT_S = 0.02
"""The CPU time limit of one match, in seconds. Reasonable expressions take microseconds."""
STEPS_MAX = 10**7
"""The maximum cost of one RE2 match, estimated as the compiled expression's size times the text's length."""
UNTIMED_LENGTH_MAX = 256
"""The longest path that is matched against a simple regular expression without a timeout.

With at most two repetitions that are not nested, such a match takes no more than a few milliseconds.
"""
REPETITION = re.compile(r"[*+{]")
REPEATED_GROUP = re.compile(r"\)[*+{]")


class MatchTimeout(Exception):
    """Matching took too long. The request must be refused, because the next route might be less restricted."""


class Pattern:
    """A route's regular expression, which must match the whole text. An invalid expression matches nothing.

    If ``is_prefix`` is true, it only has to match the start of the text and ignores case, as in nginx.
    """

    def __init__(self, text: str, is_prefix: bool = False) -> None:
        self.text = text
        self._is_quick = len(REPETITION.findall(text)) <= 2 and not REPEATED_GROUP.search(text)
        self._match: Callable[[str], re.Match[str] | None] | None = None
        try:
            compiled = compile_route_pattern(text, ignores_case=is_prefix)
        except PatternError as err:
            log.warning("invalid regular expression: it matches no request", extra={"path": text, "cause": str(err)})
        else:
            self._match = compiled.match if is_prefix else compiled.fullmatch
            self._re2_size: int = getattr(compiled, "programsize", 0)

    def groups(self, path: str) -> list[str]:
        """Return the groups captured from ``path``, or an empty list if it does not match. Raises MatchTimeout."""
        match = self.match(path)
        return [path[slice(*match.span(group + 1))] for group in range(len(match.groups()))] if match else []

    def match(self, path: str) -> re.Match[str] | None:
        """Match ``path`` against the expression. Raises MatchTimeout if that takes too long."""
        if self._match is None:
            return None
        if self._re2_size:
            if self._re2_size * len(path) > STEPS_MAX:
                raise MatchTimeout
            return self._match(to_unicode(path))
        if (
            self._is_quick and len(path) <= UNTIMED_LENGTH_MAX
        ) or threading.current_thread() is not threading.main_thread():
            return self._match(path)  # signals only reach the main thread
        before = signal.signal(signal.SIGVTALRM, _stop)
        try:
            signal.setitimer(signal.ITIMER_VIRTUAL, MATCH_TIMEOUT_S)
            match = self._match(path)
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        finally:
            signal.signal(signal.SIGVTALRM, before)
        return match


def _stop(_: int, __: FrameType | None) -> None:
    raise MatchTimeout


@lru_cache(maxsize=1024)
def compile_pattern(text: str, is_prefix: bool = False) -> Pattern:
    """Compile a route's regular expression, and cache the result."""
    return Pattern(text, is_prefix)
