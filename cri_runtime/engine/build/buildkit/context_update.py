"""Update a cached build context from the file list that a BuildKit client sends.

As in BuildKit, a file counts as unchanged if its path, mode, owner, size and modification time are the same.
"""

import os
from collections.abc import Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import IO

from knarr.cri_runtime.build.context_cache import CONTEXT_LIMITS, CachedContext
from knarr.cri_runtime.build.meter import Count, counted, uncounted
from knarr.cri_runtime.engine.build.buildkit.filesync import is_directory, is_special
from knarr.cri_runtime.engine.build.buildkit.listing import difference, files_of, selected_files
from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.unpack import unpack
from knarr.protos.buildkit import buildkit_pb2 as bk
from knarr.trees.chunks import ChunkReader
from knarr.trees.entry import CHUNK_BYTES, BadArchive
from knarr.trees.tree import Rel, Tree
from knarr.trees.validation import names_of

_BLOCK_BYTES = 4096
_SHARED_MIN = 0.9
"""Another context is taken over only if this build needs at least this fraction of its bytes."""


class ContextUpdate:
    """An incremental update of a cached build context.

    Call :meth:`select`, fetch the selected files as a tar archive, and pass the archive to :meth:`apply`. If
    ``trusts_listing`` is false, all files are fetched again. Methods do blocking I/O, and raise OSError or UnsafeLayer.
    """

    def __init__(self, context: CachedContext, trusts_listing: bool) -> None:
        self._context = context
        self._trusts_listing = trusts_listing
        self._previous = context.listing() if trusts_listing else None
        self._listing = b""
        self._obsolete: list[tuple[bytes, bool]] = []
        """The paths to remove, parents first, and whether each one is a directory."""
        self._changed: set[bytes] = set()
        """The paths that are new, modified or removed."""

    def select(self, listing: bytes) -> Iterable[tuple[int, bk.File]]:
        """Compare the client's listing with the cached one, and return the entries to fetch with their indexes."""
        self._listing = listing
        if self._previous is None and self._trusts_listing:
            # After an edit of .dockerignore or of a COPY, most of the files are in the previous selection's context.
            self._context.take_over(partial(_has_most_of, listing))
            self._previous = self._context.listing()
        if self._listing == self._previous:
            return []
        if self._previous is None or not self._compare(self._previous):
            self._previous = None
            self._obsolete.clear()
            return enumerate(files_of(listing))
        # A change in a directory resets the directory's time, so its entry must be applied again.
        parents = {path.rpartition(b"/")[0] for path in self._changed}
        is_selected = bytes(file.path in self._changed or file.path in parents for file in files_of(listing))
        return selected_files(listing, is_selected)

    def _compare(self, previous: bytes) -> bool:
        """Find the changed paths, and those that must be removed first. Return whether an update is possible.

        It is not if a directory has lost an extended attribute, because unpacking only adds attributes.
        """
        self._changed.clear()  # a transfer that starts again selects again
        self._obsolete.clear()
        directories = {}
        for file in difference(self._listing, previous):
            self._changed.add(file.path)
            if is_directory(file):
                directories[file.path] = tuple(file.xattrs)
        for file in difference(previous, self._listing):
            self._changed.add(file.path)
            if is_directory(file) and file.path in directories:
                if any(name not in directories[file.path] for name in file.xattrs):
                    return False
            elif not is_special(file):
                self._obsolete.append((file.path, is_directory(file)))
        # A hard link must be created again if its target is replaced.
        self._changed.update(file.path for file in files_of(self._listing) if file.link in self._changed)
        return True

    def apply(self, archive: IO[bytes], count: Count = uncounted) -> None:
        """Delete the outdated files from the cached context, and unpack the archive of new files."""
        if self._listing == self._previous:
            return
        changed = None if self._previous is None else (_names(path) for path in self._changed)
        with self._context.updating(self._listing, _disk_bytes(files_of(self._listing)), changed):
            _remove(self._context.files, self._obsolete)
            archive.seek(0)
            reader = ChunkReader(counted(iter(partial(archive.read, CHUNK_BYTES), b""), count))
            unpack(reader, self._context.files, limits=CONTEXT_LIMITS, whiteouts=False, records_owners=False)


def _names(path: bytes) -> Rel:
    try:
        return names_of(os.fsdecode(path))
    except BadArchive as err:
        raise UnsafeLayer(str(err)) from None


def _has_most_of(listing: bytes, other: bytes) -> bool:
    return _disk_bytes(difference(other, listing)) <= (1 - _SHARED_MIN) * _disk_bytes(files_of(other))


def _disk_bytes(files: Iterable[bk.File]) -> int:
    return sum(_BLOCK_BYTES if is_directory(file) else file.size + -file.size % _BLOCK_BYTES for file in files)


def _remove(root: Path, obsolete: Sequence[tuple[bytes, bool]]) -> None:
    with Tree(root) as tree:
        for path, was_directory in reversed(obsolete):
            *parents, name = _names(path)
            (os.rmdir if was_directory else os.unlink)(name, dir_fd=tree.cached_fd(tuple(parents)))
