"""Reads the files of a rotated log as one: the compressed files, the last rotated one, and the current one."""

import gzip
import os
from collections import deque
from collections.abc import Iterable
from itertools import pairwise
from pathlib import Path
from typing import BinaryIO, cast

from control.kubelet.logs.logformat import stamp_ns
from control.kubelet.logs.rotation_plan import rotated_files
from knarr.crilog import BLOCK, parse, tail_offset

OPEN_TRIES = 5
"""How often to list the files if one is compressed or removed before it can be opened."""


class LogChain:
    """Reads complete lines, file after file. Every call may block on the disk."""

    def __init__(self, path: Path, tail_lines: int | None = None, since_ns: int = 0) -> None:
        """Open the log at the start of its last ``tail_lines`` lines, or at the first file that may have entries of
        ``since_ns`` or later. Raises FileNotFoundError."""
        self._path = path
        self._newest = self._open_newest()  # first, so that a rotation in between loses no file
        self._files = deque([*self._older(), self._newest])
        self._rest = b""
        self._last_ns = 0
        if since_ns:
            self._drop(sum(0 < _first_ns(after) <= since_ns for _, after in pairwise(list(self._files))))
        if tail_lines is not None:
            self._seek_tail(tail_lines)

    def close(self) -> None:
        """Close all files."""
        self._drop(len(self._files))

    def is_rotated(self) -> bool:
        """True if the log was rotated since the newest open file was opened."""
        try:
            current = self._path.stat()
        except FileNotFoundError:
            return False
        return not _is_same_file(self._newest, current)

    def advance(self) -> None:
        """Open the files that follow the newest open one, which has been read to its end."""
        fresh, last = self._open_newest(), os.fstat(self._newest.fileno())
        older = self._older(fresh)
        # A slow reader may have missed several rotations.
        later = [file for file in older if not _is_same_file(file, last) and 0 < self._last_ns < _first_ns(file)]
        _close(file for file in older if file not in later)
        self._drop(len(self._files))
        self._files.extend([*later, fresh])
        self._newest, self._rest = fresh, b""

    def read(self) -> list[bytes] | None:
        """The next complete lines, without their newlines; None at the current end of the log."""
        while True:
            if block := self._files[0].read(BLOCK):
                *lines, self._rest = (self._rest + block).split(b"\n")
                if lines and (entry := parse(lines[-1])) is not None:
                    self._last_ns = stamp_ns(entry.stamp)
                return lines
            if len(self._files) == 1:
                return None
            self._drop(1)
            self._rest = b""

    def _open_newest(self) -> BinaryIO:
        """Open the file that the container writes to. During a rotation, that is briefly the last rotated file."""
        try:
            return self._path.open("rb")
        except FileNotFoundError:
            names = [entry.name for entry in self._path.parent.iterdir()] if self._path.parent.exists() else []
            plain = [name for name in rotated_files(self._path.name, names) if not name.endswith(".gz")]
            if not plain:
                raise
            return self._path.with_name(plain[-1]).open("rb")

    def _older(self, newest: BinaryIO | None = None) -> list[BinaryIO]:
        """Open the rotated files, oldest first, except the one that is already open as ``newest``."""
        current = os.fstat((newest or self._newest).fileno())
        for _ in range(OPEN_TRIES):
            opened: list[BinaryIO] = []
            try:
                names = [entry.name for entry in self._path.parent.iterdir()]
                for name in rotated_files(self._path.name, names):
                    opened.append(_open(self._path.with_name(name)))
            except FileNotFoundError:
                _close(opened)
                continue
            _close(file for file in opened if _is_same_file(file, current))
            return [file for file in opened if not file.closed]
        return []

    def _drop(self, count: int) -> None:
        for _ in range(count):
            self._files.popleft().close()

    def _seek_tail(self, lines: int) -> None:
        """Seek to the start of the last ``lines`` complete lines, and close the files before it."""
        files = list(self._files)
        for index in range(len(files) - 1, -1, -1):
            available = _skip_to_tail(files[index], lines)
            if available >= lines or not index:
                self._drop(index)
                return
            lines -= available


def _close(files: Iterable[BinaryIO]) -> None:
    for file in files:
        file.close()


def _open(path: Path) -> BinaryIO:
    return cast(BinaryIO, gzip.open(path, "rb")) if path.suffix == ".gz" else path.open("rb")


def _is_same_file(file: BinaryIO, other: os.stat_result) -> bool:
    info = os.fstat(file.fileno())
    return (info.st_dev, info.st_ino) == (other.st_dev, other.st_ino)


def _first_ns(file: BinaryIO) -> int:
    """The time of the first entry, 0 if there is none. Rewinds the file."""
    entry = parse(file.readline().rstrip(b"\n"))
    file.seek(0)
    return stamp_ns(entry.stamp) if entry is not None else 0


def _skip_to_tail(file: BinaryIO, lines: int) -> int:
    """Seek to the start of the last ``lines`` lines; returns how many lines follow, at most ``lines``."""
    if isinstance(file, gzip.GzipFile):
        count = _count(file)
    else:
        size = os.fstat(file.fileno()).st_size
        if offset := tail_offset(lambda at, length: os.pread(file.fileno(), length, at), size, lines):
            file.seek(offset)
            return lines
        return min(_count(file), lines)
    for _ in range(count - lines):
        while (line := file.readline()) and not _ends_line(line):
            pass
    return min(count, lines)


def _count(file: BinaryIO) -> int:
    """The number of complete lines of output in the file. Rewinds the file."""
    count = sum(map(_ends_line, file))
    file.seek(0)
    return count


def _ends_line(line: bytes) -> bool:
    entry = parse(line.rstrip(b"\n"))
    return entry is not None and not entry.partial
