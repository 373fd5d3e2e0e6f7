"""Lines of container logs in CRI's format: ``<RFC 3339 time> <stdout|stderr> <P|F> <content>\\n``. Pure."""

from collections.abc import Callable
from dataclasses import dataclass

BLOCK = 64 << 10


@dataclass(frozen=True)
class Entry:
    """One entry of a log file. ``partial``: the line continues in the next entry of the same stream."""

    stamp: str
    stream: str
    partial: bool
    content: bytes

    @property
    def text(self) -> bytes:
        """The bytes that the container wrote."""
        return self.content if self.partial else self.content + b"\n"


def parse(line: bytes) -> Entry | None:
    """One line without its newline; None if it is not in CRI format."""
    parts = line.split(b" ", 3)
    if len(parts) < 3 or parts[1] not in (b"stdout", b"stderr"):
        return None
    content = parts[3] if len(parts) == 4 else b""
    tags = parts[2].split(b":")
    return Entry(parts[0].decode(errors="replace"), parts[1].decode(), tags[0] == b"P", content)


def tail_offset(read: Callable[[int, int], bytes], size: int, lines: int, parts: bool = False) -> int:
    """The offset at which the last ``lines`` complete lines of a file begin.

    Reads blocks from the end of the file with ``read(offset, length)``. A line that was written in parts counts once:
    only entries with tag F end a line. With ``parts`` each entry counts, as in docker.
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
