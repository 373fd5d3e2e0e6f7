"""Regular expressions of routes, with a time limit so that they cannot stall the server.

Users write these expressions, and some take years on a path of thirty characters. Python's matcher checks for signals
while it runs, so a timer interrupts a match that takes too long. Setting the timer costs about 100 µs, more than a
typical match, so it is skipped where no path can be slow.
"""

import logging
import re
import signal
import threading
from collections.abc import Callable
from functools import lru_cache
from types import FrameType
from typing import Any

log = logging.getLogger("proxy.ingress")

MATCH_S = 0.02
"""The CPU time limit of one match, in seconds. Reasonable expressions take microseconds."""
SHORT = 256
"""A path of this length takes a few milliseconds at most with two repetitions, unless they are nested."""
REPETITION, REPEATED_GROUP = re.compile(r"[*+{]"), re.compile(r"\)[*+{]")


class MatchTimeout(Exception):
    """A match took too long."""


class Pattern:
    """A regular expression for a whole value. An invalid one matches nothing.

    With ``is_prefix`` it matches the beginning of a path, in upper or lower case, as in nginx.
    """

    def __init__(self, text: str, is_prefix: bool = False) -> None:
        self.text = text
        self._is_quick = len(REPETITION.findall(text)) <= 2 and not REPEATED_GROUP.search(text)
        self._match: Callable[[str], re.Match[str] | None] | None = None
        try:
            self._match = re.compile(text, re.IGNORECASE).match if is_prefix else re.compile(text).fullmatch
        except (re.error, OverflowError, RecursionError) as err:
            log.warning("invalid regular expression: it matches no request", extra={"path": text, "cause": str(err)})

    def match(self, path: str) -> re.Match[str] | None:
        """The match, or None; also when it takes too long."""
        if self._match is None:
            return None
        if (self._is_quick and len(path) <= SHORT) or threading.current_thread() is not threading.main_thread():
            return self._match(path)  # signals only reach the main thread
        before = signal.signal(signal.SIGVTALRM, _stop)
        try:
            signal.setitimer(signal.ITIMER_VIRTUAL, MATCH_S)
            match = self._match(path)
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        except MatchTimeout:
            log.warning("regular expression takes too long: request refused", extra={"path": self.text})
            return None
        finally:
            signal.signal(signal.SIGVTALRM, before)
        return match


def _stop(_: int, __: FrameType | None) -> Any:
    raise MatchTimeout


@lru_cache(maxsize=1024)
def compile_pattern(text: str, is_prefix: bool = False) -> Pattern:
    """The pattern, the same one for the same text."""
    return Pattern(text, is_prefix)
