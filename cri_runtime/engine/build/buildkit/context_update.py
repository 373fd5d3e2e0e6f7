"""Update a cached build context from the file list that a BuildKit client sends.

As in BuildKit, a file counts as unchanged if its path, mode, owner, size and modification time are the same.
"""

import os
import struct
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import IO, BinaryIO, cast

from knarr.cri_runtime.build.context_cache import CONTEXT_LIMITS, CachedContext
from knarr.cri_runtime.engine.build.buildkit.filesync import is_directory, is_special, parse_entry
from knarr.cri_runtime.images.layers.layer import LayerReader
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

    def select(self, entries: Sequence[bytes]) -> list[int]:
        """Compare the client's file list with the cached list, and return the indexes of the entries to fetch."""
        self._listing = b"".join([_LENGTH.pack(len(entry)) + entry for entry in entries])
        if self._listing == self._previous:
            return []
        previous = dict.fromkeys(_split(self._previous or b""))
        selected = []
        directories = set()
        for index, entry in enumerate(entries):
            file = parse_entry(entry)
            self._size_bytes += _BLOCK_BYTES if is_directory(file) else file.size + -file.size % _BLOCK_BYTES
            if is_directory(file):
                directories.add(file.path)
            # Directories and links are always selected, because the update may reset a directory's time or replace a
            # link's target. They have no content to transfer.
            if entry in previous and not (file.link or is_directory(file)):
                del previous[entry]
            else:
                selected.append(index)
        self._obsolete = [
            file
            for file in map(parse_entry, previous)
            if not is_special(file) and not (is_directory(file) and file.path in directories)
        ]
        return selected

    def apply(self, archive: IO[bytes]) -> None:
        """Delete the outdated files from the cached context, and unpack the archive of new files."""
        if self._listing == self._previous:
            return
        with self._context.updating(self._listing, self._size_bytes, from_scratch=self._previous is None):
            _remove(self._context.files, self._obsolete)
            archive.seek(0)
            with LayerReader(cast(BinaryIO, archive)) as reader:
                unpack(reader, self._context.files, limits=CONTEXT_LIMITS, whiteouts=False)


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
