"""Selects and formats the entries of a container's log for a request. Pure."""

from dataclasses import dataclass, field

from control.api.formats import times
from knarr.crilog import parse


@dataclass(frozen=True)
class Query:
    """Which part of a log to return, and how; see stream.proto LogRequest."""

    follow: bool = False
    timestamps: bool = False
    since_ns: int = 0
    tail_lines: int | None = None
    limit_bytes: int = 0
    stream: str = ""
    """``stdout`` or ``stderr``: only this output; empty: both."""


def stamp_ns(stamp: str) -> int:
    """An entry's time in nanoseconds since the epoch; 0 if it cannot be parsed."""
    try:
        seconds, nanos = times.parse_rfc3339(stamp)
    except times.TimeError:
        return 0
    return seconds * 1_000_000_000 + nanos


@dataclass
class Position:
    """How far a client has read a log: the time of the last entry, in nanoseconds since the epoch."""

    time_ns: int = 0


@dataclass
class Assembler:
    """Turns log entries into output text: filters by time, joins partial entries, adds timestamps, limits the size."""

    query: Query
    sent: int = 0
    done: bool = False
    stamp: str = ""
    """The time of the last entry whose text was returned."""
    _open: dict[str, bool] = field(default_factory=dict)

    def text(self, line: bytes) -> bytes:
        """The text for one log line (without newline)."""
        entry = parse(line)
        if entry is None or self.done or self.query.stream not in ("", entry.stream):
            return b""
        if self.query.since_ns and stamp_ns(entry.stamp) < self.query.since_ns:
            return b""
        self.stamp = entry.stamp
        is_continuation = self._open.get(entry.stream, False)
        self._open[entry.stream] = entry.partial
        head = f"{entry.stamp} ".encode() if self.query.timestamps and not is_continuation else b""
        return self._limited(head + entry.text)

    def _limited(self, text: bytes) -> bytes:
        if self.query.limit_bytes:
            text = text[: self.query.limit_bytes - self.sent]
            self.done = self.sent + len(text) >= self.query.limit_bytes
        self.sent += len(text)
        return text
