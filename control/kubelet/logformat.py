"""Container logs in CRI format: ``<RFC 3339 time> <stdout|stderr> <P|F> <content>\\n``. Pure."""

from collections.abc import Callable
from dataclasses import dataclass, field

from control.api import times

BLOCK = 64 << 10


@dataclass(frozen=True)
class Entry:
    """One entry of a log file. ``partial``: the line continues in the next entry of the same stream."""

    stamp: str
    stream: str
    partial: bool
    content: bytes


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


def parse(line: bytes) -> Entry | None:
    """One line without its newline; None if it is not in CRI format."""
    parts = line.split(b" ", 3)
    if len(parts) < 3 or parts[1] not in (b"stdout", b"stderr"):
        return None
    content = parts[3] if len(parts) == 4 else b""
    tags = parts[2].split(b":")
    return Entry(parts[0].decode(errors="replace"), parts[1].decode(), tags[0] == b"P", content)


def stamp_ns(stamp: str) -> int:
    """An entry's time in nanoseconds since the epoch; 0 if it cannot be parsed."""
    try:
        seconds, nanos = times.parse_rfc3339(stamp)
    except times.TimeError:
        return 0
    return seconds * 1_000_000_000 + nanos


@dataclass
class Place:
    """How far somebody has read a log: the time of the last entry, in nanoseconds since the epoch."""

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
        goes_on = self._open.get(entry.stream, False)
        self._open[entry.stream] = entry.partial
        head = f"{entry.stamp} ".encode() if self.query.timestamps and not goes_on else b""
        return self._limited(head + entry.content + (b"" if entry.partial else b"\n"))

    def _limited(self, text: bytes) -> bytes:
        if self.query.limit_bytes:
            text = text[: self.query.limit_bytes - self.sent]
            self.done = self.sent + len(text) >= self.query.limit_bytes
        self.sent += len(text)
        return text


def tail_offset(read: Callable[[int, int], bytes], size: int, lines: int) -> int:
    """The offset at which the last ``lines`` complete lines of a file begin.

    Reads blocks from the end of the file with ``read(offset, length)``. A line that was written in parts counts once:
    only entries with tag F end a line.
    """
    if lines <= 0:
        return size
    ends: list[int] = []  # offsets just after the newline of an F entry, newest first
    position, tail = size, b""
    while position > 0:
        length = min(BLOCK, position)
        position -= length
        block = read(position, length) + tail
        pieces = block.split(b"\n")
        tail = pieces[0]
        offset = position + len(pieces[0]) + 1
        offsets: list[int] = []
        for piece in pieces[1:]:
            if piece and offset < size:
                entry = parse(piece)
                if entry is not None and not entry.partial:
                    offsets.append(offset + len(piece) + 1)
            offset += len(piece) + 1
        ends += reversed(offsets)
        if len(ends) > lines:
            return ends[lines]
    first = parse(tail)
    if first is not None and not first.partial:
        ends.append(len(tail) + 1)
    return ends[lines] if len(ends) > lines else 0
