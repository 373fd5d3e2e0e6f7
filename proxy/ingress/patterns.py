"""Regular expressions of routes, with a time limit so that they cannot stall the server.

RE2 needs linear time, which is bounded before the match. Python's matcher, which gets the expressions that RE2 lacks
(``route_patterns.py``), takes years for some of them on a path of thirty characters. It checks for signals while it
runs, so a timer interrupts it. Setting the timer costs about 100 µs, so it is skipped where no path can be slow.
"""

import logging
import re
import signal
import threading
from collections.abc import Callable
from functools import lru_cache
from types import FrameType

from knarr.control.api.formats.patterns import PatternError
from knarr.control.api.networking.route_patterns import compile_route_pattern

log = logging.getLogger("knarr.proxy.ingress")

MATCH_S = 0.02
"""The CPU time limit of one match, in seconds. Reasonable expressions take microseconds."""
STEPS_MAX = 10**7
"""The same limit for RE2: the size of an expression times the length of the text."""
SHORT = 256
"""A path of this length takes a few milliseconds at most with two repetitions, unless they are nested."""
REPETITION = re.compile(r"[*+{]")
REPEATED_GROUP = re.compile(r"\)[*+{]")


class MatchTimeout(Exception):
    """A match takes too long. The request must be refused, because the next route may lack the restrictions."""


class Pattern:
    """A regular expression for a whole value. An invalid one matches nothing.

    With ``is_prefix`` it matches the beginning of a path, in upper or lower case, as in nginx.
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
        """The groups of the match, from group 1 on; none without a match. Raises MatchTimeout."""
        match = self.match(path)
        return [path[slice(*match.span(group + 1))] for group in range(len(match.groups()))] if match else []

    def match(self, path: str) -> re.Match[str] | None:
        """The match, or None. Raises MatchTimeout."""
        if self._match is None:
            return None
        if self._re2_size:
            if self._re2_size * len(path) > STEPS_MAX:
                raise MatchTimeout
            return self._match(path if path.isascii() else path.encode(errors="replace").decode())  # it needs UTF-8
        if (self._is_quick and len(path) <= SHORT) or threading.current_thread() is not threading.main_thread():
            return self._match(path)  # signals only reach the main thread
        before = signal.signal(signal.SIGVTALRM, _stop)
        try:
            signal.setitimer(signal.ITIMER_VIRTUAL, MATCH_S)
            match = self._match(path)
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        finally:
            signal.signal(signal.SIGVTALRM, before)
        return match


def _stop(_: int, __: FrameType | None) -> None:
    raise MatchTimeout


@lru_cache(maxsize=1024)
def compile_pattern(text: str, is_prefix: bool = False) -> Pattern:
    """The pattern, the same one for the same text."""
    return Pattern(text, is_prefix)
