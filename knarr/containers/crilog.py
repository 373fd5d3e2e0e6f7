"""Parses and formats container logs in CRI's format: ``<RFC 3339 time> <stdout|stderr> <P|F> <content>\\n``.

The kubelet, the Docker engine and ``ctl cri logs`` share this module and ``logreader.py``.

The timestamps in a log need not be in order, because the host's clock can be set back. A binary search for a time
could therefore miss entries. Instead, a time filter checks the oldest and the newest entry of each batch of lines.

This module is pure (it does no I/O).
"""

import math
import re
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime

BLOCK = 64 << 10
STREAMS = ("stdout", "stderr")
_UNSORTABLE = re.compile(rb"\n(?!.{29}Z |\Z)")
"""Finds a line whose timestamp is not in UTC with nine decimals, as knarr writes it. containerd's format varies."""
_ENTRY = re.compile(rb"^[^ \n]* std(?:out|err) .*\n", re.MULTILINE)
_FINAL_ENTRY = re.compile(rb"^[^ \n]* std(?:out|err) (?!P[ :\n]).*\n", re.MULTILINE)


@dataclass(slots=True)
class Entry:
    """One entry of a log file. If ``partial`` is set, the line continues in the next entry of the same stream."""

    stamp: str
    stream: str
    partial: bool
    content: bytes

    @property
    def text(self) -> bytes:
        """The bytes that the container wrote."""
        return self.content if self.partial else self.content + b"\n"


def parse(line: bytes) -> Entry | None:
    """Parse a CRI log line, with or without its newline.

    Return None if the line has fewer than three fields, or if its stream is neither stdout nor stderr. The other fields
    are not validated.
    """
    parts = line.removesuffix(b"\n").split(b" ", 3)
    if len(parts) < 3 or parts[1] not in (b"stdout", b"stderr"):
        return None
    content = parts[3] if len(parts) == 4 else b""
    tags = parts[2].split(b":")
    return Entry(parts[0].decode(errors="replace"), parts[1].decode(), tags[0] == b"P", content)


def stamp_ns(stamp: str) -> int:
    """Convert a timestamp to nanoseconds since the epoch. Return 0 if it cannot be parsed."""
    try:
        seconds = int(datetime.fromisoformat(stamp).replace(microsecond=0).timestamp())
    except ValueError:
        return 0
    fraction = re.search(r"\.(\d{1,9})", stamp)  # datetime keeps only microseconds
    return seconds * 10**9 + (int(fraction[1].ljust(9, "0")) if fraction else 0)


def line_ns(line: bytes) -> int:
    """Return the time of a log line in nanoseconds since the epoch, or 0 if the line is malformed."""
    return stamp_ns(entry.stamp) if (entry := parse(line)) else 0


def _time_range(lines: Sequence[bytes]) -> tuple[int, float]:
    """Return a lower and an upper bound for the times of some log lines, by comparing the lines as text."""
    if _UNSORTABLE.search(b"\n" + b"".join(lines)):
        return 0, math.inf
    return line_ns(min(lines)), line_ns(max(lines)) or math.inf


@dataclass
class Formatter:
    """Filters the entries of one log and turns them into output. Pass it the entries in order."""

    streams: Collection[str] = STREAMS
    since_ns: int = 0
    until_ns: int = 0
    """If this is set, the output ends before the first entry with a later time."""
    is_contiguous: bool = False
    """Stop applying ``since_ns`` after the first match, as Docker does. Kubernetes applies it to every entry."""
    timestamps: bool = False
    prefix: str = ""
    """Text between the timestamp and the content."""
    prefix_parts: bool = False
    """Repeat timestamp and prefix before each part of a long line, as Docker does. Kubernetes prints them once."""
    bytes_left: int | None = None
    """The number of bytes that may still be output, or None for no limit."""
    last_stamp: str = field(default="", init=False)
    """The time of the last entry that passed the filters."""
    _is_past_until: bool = field(default=False, init=False)
    _is_in_line: dict[str, bool] = field(default_factory=dict, init=False)

    @property
    def is_done(self) -> bool:
        """Whether the output has reached its size limit or ``until_ns``."""
        return self.bytes_left == 0 or self._is_past_until

    def format(self, entry: Entry | None) -> bytes:
        """Return the output for an entry, or empty bytes if the entry is None or is filtered out."""
        return self._render(entry) if entry and self._check_time(entry) else b""

    def format_lines(self, lines: Sequence[bytes]) -> Iterator[tuple[str, bytes]]:
        """Yield the stream and the output of each line that passes the filters. ``lines`` must not be empty."""
        convert: Callable[[Entry], bytes] = self._render
        if self.since_ns or self.until_ns:
            oldest_ns, newest_ns = _time_range(lines)
            if newest_ns < self.since_ns:
                return
            if oldest_ns < self.since_ns or newest_ns > (self.until_ns or math.inf):
                convert = self.format
            elif self.is_contiguous:
                self.since_ns = 0
        for line in lines:
            if (entry := parse(line)) and (text := convert(entry)):
                yield entry.stream, text

    def _render(self, entry: Entry) -> bytes:
        """Return the output for an entry that has passed the time filters."""
        if self.is_done or entry.stream not in self.streams:
            return b""
        text = entry.text
        if (self.timestamps or self.prefix) and (self.prefix_parts or not self._is_in_line.get(entry.stream)):
            text = ((f"{entry.stamp} " if self.timestamps else "") + self.prefix).encode() + text
        self.last_stamp = entry.stamp
        self._is_in_line[entry.stream] = entry.partial
        if self.bytes_left is not None:
            text = text[: self.bytes_left]
            self.bytes_left -= len(text)
        return text

    def _check_time(self, entry: Entry) -> bool:
        """Return whether an entry is in the requested period, and record whether it begins or ends the output."""
        if not (self.since_ns or self.until_ns):
            return True
        at_ns = stamp_ns(entry.stamp)
        if at_ns < self.since_ns:
            return False
        if self.is_contiguous:
            self.since_ns = 0
        if at_ns > (self.until_ns or math.inf):
            self._is_past_until = True
        return not self._is_past_until


def line_ends(data: bytes, parts: bool) -> list[int]:
    """Return the offset after each entry in ``data`` that ends a line of output, or after every entry if ``parts``."""
    return [match.end() for match in (_ENTRY if parts else _FINAL_ENTRY).finditer(data)]


def tail_offset(read: Callable[[int, int], bytes], size: int, lines: int, parts: bool = False) -> int:
    """Return the offset at which the last ``lines`` complete lines of a log file begin.

    The file is read backward in blocks with ``read(offset, length)``. A long line that was split into several entries
    counts as one line. If ``parts`` is set, each entry counts as a line, as in Docker.
    """
    if lines <= 0:
        return size
    position = size
    rest = b""  # the end of an entry that may begin in an earlier block
    while position > 0:
        length = min(BLOCK, position)
        position -= length
        block = read(position, length) + rest
        start = block.find(b"\n") + 1 if position else 0
        rest = block[:start]
        ends = line_ends(block[start:], parts)
        if len(ends) > lines:
            return position + start + ends[-lines - 1]
        lines -= len(ends)
    return 0
