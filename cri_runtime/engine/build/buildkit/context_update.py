"""Update a cached build context from the file list that a BuildKit client sends.

As in BuildKit, a file counts as unchanged if its path, mode, owner, size and modification time are the same.
"""

import os
import struct
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import IO

from knarr.cri_runtime.build.context_cache import CONTEXT_LIMITS, CachedContext
from knarr.cri_runtime.build.meter import Count, counted, uncounted
from knarr.cri_runtime.engine.build.buildkit.filesync import is_directory, is_special, parse_entry
from knarr.cri_runtime.images.layers.layer import CHUNK_BYTES, ChunkReader
from knarr.cri_runtime.images.layers.tree import Tree
from knarr.cri_runtime.images.layers.unpack import unpack
from knarr.cri_runtime.images.layers.validation import names_of
from knarr.protos.buildkit import buildkit_pb2 as bk

_LENGTH = struct.Struct("<I")
_BLOCK_BYTES = 4096


class ContextUpdate:
    """An incremental update of a cached build context.

    Call :meth:`select`, fetch the selected files as a tar archive, and pass the archive to :meth:`apply`. If
    ``trusts_listing`` is false, all files are fetched again. Methods do blocking I/O, and raise OSError or UnsafeLayer.
    """

    def __init__(self, context: CachedContext, trusts_listing: bool) -> None:
        self._context = context
        self._previous = context.listing() if trusts_listing else None
        self._listing = b""
        self._size_bytes = 0
        self._obsolete: list[bk.File] = []
        self._changed: set[bytes] = set()
        """The paths that are new, modified or removed."""

    def select(self, entries: Sequence[bytes]) -> Sequence[int]:
        """Compare the client's file list with the cached list, and return the indexes of the entries to fetch."""
        self._listing = b"".join([_LENGTH.pack(len(entry)) + entry for entry in entries])
        if self._listing == self._previous:
            return []
        if self._previous is None:
            self._size_bytes = sum(_disk_bytes(parse_entry(entry)) for entry in entries)
            return range(len(entries))
        outdated = dict.fromkeys(_split(self._previous))
        selected = set()
        directories: dict[bytes, int] = {}
        for index, entry in enumerate(entries):
            file = parse_entry(entry)
            self._size_bytes += _disk_bytes(file)
            if is_directory(file):
                directories[file.path] = index
            # A hard link must be created again if its target, which precedes it, is replaced.
            if entry in outdated and file.link not in self._changed:
                del outdated[entry]
            else:
                selected.add(index)
                self._changed.add(file.path)
        for file in map(parse_entry, outdated):
            self._changed.add(file.path)
            if not is_special(file) and not (is_directory(file) and file.path in directories):
                self._obsolete.append(file)
        # A change in a directory resets the directory's time, so its entry must be applied again.
        parents = {path.rpartition(b"/")[0] for path in self._changed}
        return sorted(selected | {directories[path] for path in parents & directories.keys()})

    def apply(self, archive: IO[bytes], count: Count = uncounted) -> None:
        """Delete the outdated files from the cached context, and unpack the archive of new files."""
        if self._listing == self._previous:
            return
        changed = None if self._previous is None else (names_of(os.fsdecode(path)) for path in self._changed)
        with self._context.updating(self._listing, self._size_bytes, changed):
            _remove(self._context.files, self._obsolete)
            archive.seek(0)
            reader = ChunkReader(counted(iter(partial(archive.read, CHUNK_BYTES), b""), count))
            unpack(reader, self._context.files, limits=CONTEXT_LIMITS, whiteouts=False)


def _disk_bytes(file: bk.File) -> int:
    return _BLOCK_BYTES if is_directory(file) else file.size + -file.size % _BLOCK_BYTES


def _split(listing: bytes) -> Iterator[bytes]:
    end = 0
    while end < len(listing):
        start = end + _LENGTH.size
        end = start + _LENGTH.unpack_from(listing, end)[0]
        yield listing[start:end]


def _remove(root: Path, files: Sequence[bk.File]) -> None:
    """Remove files and directories, which are listed parents first."""
    with Tree(root) as tree:
        for file in reversed(files):
            *parents, name = names_of(os.fsdecode(file.path))
            (os.rmdir if is_directory(file) else os.unlink)(name, dir_fd=tree.cached_fd(tuple(parents)))
