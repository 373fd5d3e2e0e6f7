"""Read a container's log from its rotated files."""

import os
from collections.abc import Iterator
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import BinaryIO

from knarr.crilog import parse, tail_offset


class LogReader:
    """Reads the complete lines of a log, also while it is rotated. Older files are ``path.1`` and so on."""

    def __init__(self, path: Path) -> None:
        """Raises FileNotFoundError."""
        self._path = path
        self._file: BinaryIO = path.open("rb")

    def close(self) -> None:
        """Close the file."""
        self._file.close()

    def seek_tail(self, lines: int, parts: bool = False) -> None:
        """Seek to the last ``lines`` lines of all files together; a negative number means all. ``parts``: each part of
        a line counts."""
        for number in count(1):
            seen = self._seek_tail(lines, parts) if lines >= 0 else 0
            if 0 <= lines <= seen or not self._switch_to(self._rotated_path(number)):
                return
            lines -= seen if lines >= 0 else 0

    def _seek_tail(self, lines: int, parts: bool) -> int:
        """Seek to the last ``lines`` lines of this file. Returns how many it has."""
        fd = self._file.fileno()
        start = tail_offset(lambda offset, length: os.pread(fd, length, offset), os.fstat(fd).st_size, lines, parts)
        self._file.seek(0)
        entries = (parse(line[:-1]) for line in self._complete_lines())
        count = lines if start else sum(parts or not entry.partial for entry in entries if entry)
        self._file.seek(start)
        return count

    def lines(self) -> Iterator[bytes]:
        """The complete lines since the last call."""
        yield from self._complete_lines()
        for path in self._newer_files():
            yield from self._complete_lines()  # lines that were written before the rotation
            if self._switch_to(path):
                yield from self._complete_lines()

    def _complete_lines(self) -> Iterator[bytes]:
        """Yield the complete lines up to the current end of the file. Without this limit, a fast writer could keep the
        reader here forever."""
        remaining = os.fstat(self._file.fileno()).st_size - self._file.tell()
        while remaining > 0 and (line := self._file.readline()):
            if not line.endswith(b"\n"):  # the runtime is still writing it
                self._file.seek(-len(line), os.SEEK_CUR)
                return
            remaining -= len(line)
            yield line

    def _rotated_path(self, number: int) -> Path:
        return self._path.with_name(f"{self._path.name}.{number}")

    def _newer_files(self) -> list[Path]:
        """The files that are newer than the current one, the oldest first."""
        paths = [self._path]
        while paths[-1].exists() and not self._is_at(paths[-1]):
            paths.append(self._rotated_path(len(paths)))
        return paths[-2::-1]

    def _is_at(self, path: Path) -> bool:
        with suppress(FileNotFoundError):
            return os.path.samestat(os.fstat(self._file.fileno()), path.stat())
        return False

    def _switch_to(self, path: Path) -> bool:
        """Continue at the beginning of another file, if it exists."""
        try:
            file = path.open("rb")
        except FileNotFoundError:
            return False
        self._file.close()
        self._file = file
        return True
