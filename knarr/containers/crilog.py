"""Parses and formats container logs in CRI's format: ``<RFC 3339 time> <stdout|stderr> <P|F> <content>\\n``.

The kubelet, the Docker engine and ``ctl cri logs`` share this module and ``logreader.py``.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from datetime import datetime

BLOCK = 64 << 10
STREAMS = ("stdout", "stderr")


@dataclass(frozen=True)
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


@dataclass
class Formatter:
    """Filters the entries of one log and turns them into output. Pass it the entries in order."""

    streams: Collection[str] = STREAMS
    since_ns: int = 0
    until_ns: int = 0
    timestamps: bool = False
    prefix: str = ""
    """Text between the timestamp and the content."""
    prefix_parts: bool = False
    """Repeat timestamp and prefix before each part of a long line, as Docker does. Kubernetes prints them once."""
    bytes_left: int | None = None
    """The number of bytes that may still be output, or None for no limit."""
    last_stamp: str = field(default="", init=False)
    """The time of the last entry that passed the filters."""
    _is_in_line: dict[str, bool] = field(default_factory=dict, init=False)

    @property
    def is_done(self) -> bool:
        """Whether the output has reached its size limit."""
        return self.bytes_left == 0

    def format(self, entry: Entry | None) -> bytes:
        """Return the output for an entry, or empty bytes if the entry is None or is filtered out."""
        if entry is None or self.is_done or not self._selects(entry):
            return b""
        text = entry.text
        if self.prefix_parts or not self._is_in_line.get(entry.stream):
            text = ((f"{entry.stamp} " if self.timestamps else "") + self.prefix).encode() + text
        self.last_stamp = entry.stamp
        self._is_in_line[entry.stream] = entry.partial
        if self.bytes_left is not None:
            text = text[: self.bytes_left]
            self.bytes_left -= len(text)
        return text

    def _selects(self, entry: Entry) -> bool:
        if entry.stream not in self.streams:
            return False
        if not (self.since_ns or self.until_ns):
            return True
        at_ns = stamp_ns(entry.stamp)
        return self.since_ns <= at_ns <= (self.until_ns or at_ns)


def tail_offset(read: Callable[[int, int], bytes], size: int, lines: int, parts: bool = False) -> int:
    """Return the offset at which the last ``lines`` complete lines of a log file begin.

    The file is read backward in blocks with ``read(offset, length)``. A long line that was split into several entries
    counts as one line. If ``parts`` is set, each entry counts as a line, as in Docker.
    """
    if lines <= 0:
        return size
    ends: list[int] = []  # offsets just after the newline of an F entry, newest first
    position = size
    tail = b""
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
                if entry is not None and (parts or not entry.partial):
                    offsets.append(offset + len(piece) + 1)
            offset += len(piece) + 1
        ends += reversed(offsets)
        if len(ends) > lines:
            return ends[lines]
    first = parse(tail)
    if first is not None and (parts or not first.partial):
        ends.append(len(tail) + 1)
    return ends[lines] if len(ends) > lines else 0
