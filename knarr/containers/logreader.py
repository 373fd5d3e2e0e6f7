"""Reads a container's current and rotated log files as a single stream, even during a rotation.

The reader opens all files at the start, so it can still read a file that a later rotation deletes. At the end of the
newest file, it checks whether the log was rotated, and opens any newer files. The caller supplies the naming scheme,
because the runtime numbers rotated files as Docker does, while the kubelet adds a timestamp and compresses them.
"""

import gzip
import io
import os
import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import chain, pairwise
from pathlib import Path
from typing import BinaryIO, Self, cast

from knarr.containers.crilog import BLOCK, line_ends, line_ns, tail_offset

RotatedFiles = Callable[[str, Iterable[str]], list[str]]
"""A function that takes a log's file name and a directory listing, and returns the rotated files, oldest first."""
OPEN_ATTEMPTS = 5
"""The maximum number of attempts to open all log files without a rotation happening in between."""


def numbered_files(log: str, names: Iterable[str]) -> list[str]:
    """Select the rotated files (``log.1``, ``log.2`` and so on) from ``names``, oldest first."""
    suffixes = [name.removeprefix(f"{log}.") for name in names if name.startswith(f"{log}.")]
    return [f"{log}.{number}" for number in sorted(filter(str.isdecimal, suffixes), key=int, reverse=True)]


class LogReader:
    """Reads complete lines, file after file. Every call may block on the disk."""

    def __init__(self, path: Path, rotated_files: RotatedFiles = numbered_files) -> None:
        """Open the log at its oldest line. Raises FileNotFoundError."""
        self._path = path
        self._rotated_files = rotated_files
        self._files = deque(self._open_files())  # oldest first; the first one is being read
        self._last_line = b""
        if not self._files:
            self._files.append(path.open("rb"))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Close all files."""
        self._drop(len(self._files))

    def skip_files_before(self, time_ns: int) -> None:
        """Skip the files whose entries are all older than ``time_ns``. Call this before reading or seeking."""
        if time_ns:
            self._drop(sum(0 < _first_ns(newer) <= time_ns for _, newer in pairwise(self._files)))

    def seek_tail(self, lines: int, parts: bool = False) -> None:
        """Seek to the last ``lines`` lines, or do nothing if ``lines`` is negative.

        If ``parts`` is set, each entry of a split line counts as a line.
        """
        if lines < 0:
            return
        for index in reversed(range(len(self._files))):
            lines -= _seek_tail(self._files[index], lines, parts)
            if not lines:
                self._drop(index)
                return

    def lines(self) -> Iterator[bytes]:
        """Yield the complete lines since the last call, with their newlines."""
        return chain.from_iterable(self.batches())

    def batches(self) -> Iterator[list[bytes]]:
        """Like :meth:`lines`, but yield lists that hold about ``BLOCK`` bytes and are never empty."""
        yield from self._read_open_files()
        if self._is_rotated():
            self._files.extend(self._open_newer_files())
            yield from self._read_open_files()  # begins with the lines that were written just before the rotation

    def _read_open_files(self) -> Iterator[list[bytes]]:
        while True:
            is_current = self._is_current()  # checked before reading, so that the file's last lines are not lost
            for lines in _read_batches(self._files[0]):
                self._last_line = lines[-1]
                yield lines
            if is_current:
                return
            self._drop(1)

    def _is_current(self) -> bool:
        """Whether the file being read may still grow. containerd creates the next file before it switches to it."""
        return len(self._files) == 1 or (len(self._files) == 2 and not os.fstat(self._files[1].fileno()).st_size)

    def _is_rotated(self) -> bool:
        return self._path.exists() and not _is_at(self._files[-1], self._path)

    def _open_newer_files(self) -> list[BinaryIO]:
        """Open the files that follow the newest open one. A slow reader may have missed several rotations."""
        files = self._open_files()
        known = [index for index, file in enumerate(files) if _is_same_file(file, self._files[-1])]
        if known:
            newer = files[known[0] + 1 :]
        else:  # it was removed or compressed, and so were all older files
            last_ns = line_ns(self._last_line)
            newer = [file for file in files if not _is_compressed(file) or 0 < last_ns < _first_ns(file)]
        _close(file for file in files if file not in newer)
        return newer

    def _open_files(self) -> list[BinaryIO]:
        """Open all files of the log, oldest first."""
        files: list[BinaryIO] = []
        for _ in range(OPEN_ATTEMPTS):
            _close(files)
            files = []
            paths = self._paths()
            # Newest first: a concurrent rotation then makes a file appear twice, instead of hiding it.
            for path in reversed(paths):
                with suppress(FileNotFoundError):
                    file = cast(BinaryIO, gzip.open(path)) if path.suffix == ".gz" else path.open("rb")  # noqa: SIM115
                    if any(_is_same_file(file, other) for other in files):
                        file.close()
                    else:
                        files.insert(0, file)
            if paths == self._paths() and len(files) == len(paths) and all(map(_is_at, files, paths, strict=False)):
                break
        return files

    def _paths(self) -> list[Path]:
        """The paths of the log's files, oldest first. During a rotation, the log's own path is briefly missing."""
        try:
            names = [path.name for path in self._path.parent.iterdir()]
        except FileNotFoundError:
            return []
        current = [self._path] if self._path.name in names else []
        return [*map(self._path.with_name, self._rotated_files(self._path.name, names)), *current]

    def _drop(self, count: int) -> None:
        for _ in range(count):
            self._files.popleft().close()


def _read_batches(file: BinaryIO) -> Iterator[list[bytes]]:
    """Yield batches of the complete lines up to the current end of the file.

    Later lines are left out, because a fast writer could otherwise keep the reader busy forever.
    """
    remaining = sys.maxsize if _is_compressed(file) else os.fstat(file.fileno()).st_size - file.tell()
    while remaining > 0 and (data := file.read(min(BLOCK, remaining))):
        if not data.endswith(b"\n"):
            data += file.readline()
        remaining -= len(data)
        lines = io.BytesIO(data).readlines()  # splitlines() would also split at carriage returns
        if not data.endswith(b"\n"):  # the runtime is still writing the last line
            file.seek(-len(lines.pop()), os.SEEK_CUR)
            remaining = 0
        if lines:
            yield lines


def _seek_tail(file: BinaryIO, lines: int, parts: bool) -> int:
    """Seek to the last ``lines`` lines of one file. Returns how many lines follow, at most ``lines``."""
    fd = file.fileno()
    is_compressed = _is_compressed(file)
    if not is_compressed and (
        offset := tail_offset(lambda at, length: os.pread(fd, length, at), os.fstat(fd).st_size, lines, parts)
    ):
        file.seek(offset)
        return lines
    count = sum(len(line_ends(b"".join(batch), parts)) for batch in _read_batches(file))
    file.seek(0)
    for _ in range(count - lines):
        while (line := file.readline()) and not line_ends(line, parts):
            pass
    return min(count, lines)


def _first_ns(file: BinaryIO) -> int:
    """Return the time of the file's first entry, or 0 if there is none, and rewind the file."""
    line = file.readline()
    file.seek(0)
    return line_ns(line)


def _is_compressed(file: BinaryIO) -> bool:
    return isinstance(file, gzip.GzipFile)


def _is_same_file(file: BinaryIO, other: BinaryIO) -> bool:
    return os.path.sameopenfile(file.fileno(), other.fileno())


def _is_at(file: BinaryIO, path: Path) -> bool:
    with suppress(FileNotFoundError):
        return os.path.samestat(os.fstat(file.fileno()), path.stat())
    return False


def _close(files: Iterable[BinaryIO]) -> None:
    for file in files:
        file.close()
