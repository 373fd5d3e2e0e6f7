"""Turns a Docker log stream with timestamps into whole lines. This module is pure (it does no I/O)."""

import re

PART_BYTES = 16 << 10
"""The size of the parts into which the engine splits a long line. It puts a timestamp before each of them."""
HEADER_BYTES = 8
_STAMP = rb"\d{4}-\d\d-\d\dT[\d:.]+Z "
_TTY_ENTRY = re.compile(rb"%b(?:[^\n]{%d}(?=%b)|[^\n]*\n)" % (_STAMP, PART_BYTES, _STAMP))


def split_frames(data: bytes) -> tuple[list[tuple[int, bytes]], bytes]:
    """Return the stream number and payload of each complete frame of a multiplexed log, and the remaining data."""
    frames = []
    start = 0
    while (end := start + HEADER_BYTES + int.from_bytes(data[start + 4 : start + HEADER_BYTES])) <= len(data):
        frames.append((data[start], data[start + HEADER_BYTES : end]))
        start = end
    return frames, data[start:]


class LineReader:
    """Parses one response of the engine. The log of a container with a TTY is not multiplexed."""

    def __init__(self, is_multiplexed: bool) -> None:
        self.entry_count = 0
        """The number of entries so far, which is what the engine's ``tail`` parameter limits."""
        self.last_stamp = ""
        self._is_multiplexed = is_multiplexed
        self._rest = b""
        self._unfinished: dict[int, bytes] = {}

    def feed(self, data: bytes) -> list[bytes]:
        """Add received data, and return the lines that are now complete. Each begins with one timestamp."""
        self._rest += data
        lines = []
        for stream, entry in self._take_frames() if self._is_multiplexed else self._take_tty_entries():
            stamp, _, text = entry.partition(b" ")
            self.entry_count += 1
            self.last_stamp = stamp.decode(errors="replace")
            line = self._unfinished.pop(stream, stamp + b" ") + text
            if len(text) == PART_BYTES and not text.endswith(b"\n"):
                self._unfinished[stream] = line
            else:  # the last line of a run may lack its newline
                lines.append(line.removesuffix(b"\n") + b"\n")
        return lines

    def finish(self) -> list[bytes]:
        """Return the lines that were still incomplete at the end of the response."""
        lines = self.feed(b"\n") if self._rest and not self._is_multiplexed else []
        return lines + [line + b"\n" for line in self._unfinished.values()]

    def _take_frames(self) -> list[tuple[int, bytes]]:
        frames, self._rest = split_frames(self._rest)
        return frames

    def _take_tty_entries(self) -> list[tuple[int, bytes]]:
        whole, newline, self._rest = self._rest.rpartition(b"\n")
        return [(0, entry) for entry in _TTY_ENTRY.findall(whole + newline)]
