"""Reads and writes the content of regular files."""

import os
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from knarr.installation import portable
from knarr.linux.holes import copy_data
from knarr.storage.files import write_all
from knarr.trees.bulk_sync import write_ahead
from knarr.trees.entry import CHUNK_BYTES, Entry, SparseContent

_HUGE_BYTES = 32 << 20


@dataclass(slots=True)
class FileContent:
    """The first ``size`` bytes of an open file."""

    name: str
    fd: int
    size: int
    may_shrink: bool = False
    """Whether a file that becomes shorter is padded with zeros. Otherwise, reading it raises OSError."""

    def __iter__(self) -> Iterator[bytes]:
        return self.read(self.size)

    def read(self, remaining: int) -> Iterator[bytes]:
        """Yield that many bytes from the file's current position."""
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
    content = entry.content
    if isinstance(content, FileContent) and portable.LINUX:
        copy_data(content.fd, fd, entry.size, entry.is_sparse)
        return
    for piece in content.pieces if isinstance(content, SparseContent) else content:
        if isinstance(piece, int):
            os.ftruncate(fd, os.lseek(fd, piece, os.SEEK_CUR))
        elif entry.is_sparse and piece == bytes(len(piece)):
            os.ftruncate(fd, os.lseek(fd, len(piece), os.SEEK_CUR))
        else:
            write_all(fd, piece)
            if entry.size >= _HUGE_BYTES and portable.LINUX:
                write_ahead(fd, os.lseek(fd, 0, os.SEEK_CUR), len(piece))
