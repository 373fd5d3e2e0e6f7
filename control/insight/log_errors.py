"""Picks the line of a log that best explains a failure.

The error is rarely the last line, because stack frames, hints and messages about the shutdown follow it. So the log is
read backwards until an error appears, or until it is clear that the program was still working normally.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Sequence
from itertools import groupby
from typing import NamedTuple

from knarr.control.insight.log_lines import Rank, classify, clean

LINES_READ = 50
LINES_READ_MAX = 2000
"""How many lines are read to find the error above a long stack trace. Java prints up to 1,024 frames."""
LINES_SHOWN = 10
LINE_MAX = 200
QUOTE_MAX = 300
SURVIVED_LINES = 10
"""If more ordinary messages than this follow an error, the program is assumed to have survived it."""
_SHUTDOWN = re.compile(r"shut|stop|clos(ing|ed)|exit|terminat", re.IGNORECASE)
_HEADING = re.compile(r":$|aborted!$|validation errors? for \w+$|during initialization of [\w ]+$|\*\*\*$")
"""Matches an error whose message continues on the following lines."""


class Quote(NamedTuple):
    """A message from a log. ``position`` is the index of its first line, or -1 if the log is empty."""

    text: str = ""
    position: int = -1
    rank: Rank = Rank.DETAIL

    @property
    def is_error(self) -> bool:
        """Whether the message reports a failure. If not, it is merely the last thing that the program printed."""
        return self.rank >= Rank.COMPLAINT


def find_error(log: Sequence[str]) -> Quote:
    """Return the message that best explains why a program has failed, or its last message if it reports no error."""
    best = _search(log)
    text = best.text
    if best.is_error and _HEADING.search(text):
        following = dict.fromkeys(clean(line).strip() for line in log[best.position + 1 :][:3])
        text = " ".join([text, *(line for line in following if _continues_message(line))])
    text = " ".join(text.split())
    if len(text) > QUOTE_MAX:  # a chain of errors ends with its root cause
        text = f"{text[: QUOTE_MAX // 2]} ... {text[-QUOTE_MAX // 2 :]}"
    return best._replace(text=text)


def _search(log: Sequence[str]) -> Quote:
    """Search a log backwards for the line that best explains a failure, stopping where the program ran normally."""
    best = Quote()
    messages = 0
    ordinary = 0
    for position in reversed(range(len(log))[-LINES_READ_MAX:]):
        rank, text = classify(log[position])
        if text and _is_better(rank, best):
            best = Quote(text, position, rank)
        if rank is not Rank.DETAIL:
            messages += 1
        if rank in (Rank.ROUTINE, Rank.PLAIN) and not _SHUTDOWN.search(text):
            ordinary += 1
            if ordinary > SURVIVED_LINES or (best.is_error and rank is Rank.ROUTINE):
                break
        if rank is Rank.ERROR or messages >= LINES_READ:
            break
    return best


def _is_better(rank: Rank, later: Quote) -> bool:
    """Return whether a line of the given rank explains a failure better than ``later``, the best line so far."""
    if later.rank is Rank.DETAIL:
        return rank > Rank.DETAIL or not later.text
    return rank > max(later.rank, Rank.PLAIN)


def _continues_message(line: str) -> bool:
    rank, _ = classify(line)
    return rank > Rank.ROUTINE and not re.match(r"at |\d+: ", line)


def mentions_errors(log: Sequence[str]) -> bool:
    """Return whether the log of a program that is still running ends with a clear error."""
    return find_error(log).rank is Rank.ERROR


def describe_error(log: Sequence[str]) -> str:
    """Return a sentence that quotes the error in a log, or an empty string if the log is empty."""
    quote = find_error(log)
    is_last = not any(line.strip() for line in log[quote.position + 1 :])
    label = "Error in the log" if quote.is_error else "Last message in the log"
    return f"{'Last log line' if is_last else label}: {quote.text}" if quote.text else ""


def tail(log: Sequence[str]) -> list[str]:
    """The last lines of a log, shortened, and without repetitions and control characters."""
    groups = groupby(line for line in map(clean, log[-LINES_READ:]) if line)
    lines = [line for line, _ in groups][-LINES_SHOWN:]
    return [line if len(line) <= LINE_MAX else line[: LINE_MAX - 3] + "..." for line in lines]
