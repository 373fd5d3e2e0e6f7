"""Filters and formats the entries of CRI log files, as crictl and docker do. Pure, except for the clock."""

import re
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime

from ctl.lib.errors import CtlError
from knarr.crilog import Entry, parse
from knarr.units import duration_s


def parse_line(line: bytes) -> Entry:
    """Parse one line. Raises CtlError if it is malformed."""
    if (entry := parse(line.rstrip(b"\n"))) is None:
        raise CtlError(f"not a CRI log line: {line[:80]!r}")
    return entry


def seconds_of(entry: Entry) -> float:
    """The time of an entry since the epoch, to microseconds."""
    return datetime.fromisoformat(entry.stamp).timestamp()


def parse_since(text: str) -> float:
    """``--since`` as seconds since the epoch. It may be such a number, a duration before now (``42m``, ``1h30m``), or a
    time.

    A time without a zone is local. Raises CtlError.
    """
    if not text:
        return 0.0
    if re.fullmatch(r"\d+(\.\d+)?", text):
        return float(text)
    with suppress(ValueError):
        return time.time() - duration_s(text)
    try:
        parsed = datetime.fromisoformat(text.replace("Z", "+00:00"))
    except ValueError:
        raise CtlError(f'"{text}" is neither a time (2026-01-31T12:00:00Z) nor a duration (42m)') from None
    return parsed.timestamp()


@dataclass
class Printer:
    """Filters log entries by start time and stream, and formats them with optional timestamps, up to a byte limit."""

    since: float = 0.0
    stream: str = ""
    timestamps: bool = False
    bytes_left: int = -1  # -1 means no limit
    _at_line_start: bool = True

    def render(self, entries: Iterable[Entry]) -> Iterator[tuple[str, bytes]]:
        """(stream, bytes) to write, in order."""
        return ((entry.stream, text) for entry in entries if (text := self._text(entry)))

    def _text(self, entry: Entry) -> bytes:
        if (self.stream and entry.stream != self.stream) or (self.since and seconds_of(entry) < self.since):
            return b""
        prefix = f"{entry.stamp} ".encode() if self.timestamps and self._at_line_start else b""
        self._at_line_start = not entry.partial
        text = prefix + entry.text
        if self.bytes_left >= 0:
            text = text[: self.bytes_left]
            self.bytes_left -= len(text)
        return text
