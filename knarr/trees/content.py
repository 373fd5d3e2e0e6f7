"""Reads and writes the content of regular files."""

import errno
import os
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from knarr.installation import portable
from knarr.linux.constants import SEEK_DATA, SEEK_HOLE
from knarr.storage.files import write_all
from knarr.trees.entry import CHUNK_BYTES, Entry


@dataclass(slots=True)
class FileContent:
    """The first ``size`` bytes of an open file."""

    name: str
    fd: int
    size: int
    may_shrink: bool = False
    """Whether a file that becomes shorter is padded with zeros. Otherwise, reading it raises OSError."""

    def __iter__(self) -> Iterator[bytes]:
        remaining = self.size
        while remaining:
            size = min(remaining, CHUNK_BYTES)
            chunk = os.read(self.fd, size)
            if not chunk and not self.may_shrink:
                raise OSError(f"{self.name} became shorter while it was read")
            remaining -= len(chunk) or size
            yield chunk or bytes(size)


def observed(
    content: Iterable[bytes | memoryview], observe: Callable[[bytes | memoryview], None]
) -> Iterator[bytes | memoryview]:
    """Yield the pieces of a file's content, and also pass each one to ``observe``."""
    for piece in content:
        observe(piece)
        yield piece


def write_content(fd: int, entry: Entry) -> None:
    """Write the content of an entry to an empty file, and keep its holes. Raises OSError."""
    if isinstance(entry.content, FileContent) and portable.LINUX:
        if entry.is_sparse:
            _copy_sparse(entry.content.fd, fd, entry.size)
        else:
            _copy_range(entry.content.fd, fd, 0, entry.size)
        return
    for chunk in entry.content:
        if entry.is_sparse and chunk == bytes(len(chunk)):
            os.ftruncate(fd, os.lseek(fd, len(chunk), os.SEEK_CUR))
        else:
            write_all(fd, chunk)


def _copy_range(source: int, target: int, start: int, end: int) -> None:
    while start < end and (count := os.sendfile(target, source, start, end - start)):
        start += count


def _copy_sparse(source: int, target: int, size: int) -> None:
    """Copy only those ranges of a file that hold data."""
    end = 0
    try:
        while (start := os.lseek(source, end, SEEK_DATA)) < size:
            end = min(os.lseek(source, start, SEEK_HOLE), size)
            os.lseek(target, start, os.SEEK_SET)
            _copy_range(source, target, start, end)
    except OSError as err:
        if err.errno != errno.ENXIO:  # no more data follows
            raise
    os.ftruncate(target, size)
