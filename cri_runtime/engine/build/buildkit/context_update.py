"""Update a cached build context from the file list that a BuildKit client sends.

As in BuildKit, a file counts as unchanged if its path, mode, owner, size and modification time are the same.
"""

from collections.abc import Iterable
from functools import partial
from typing import IO

from knarr.cri_runtime.build.context_cache import CachedContext
from knarr.cri_runtime.build.context_changes import ContextChanges
from knarr.cri_runtime.build.meter import Count, uncounted
from knarr.cri_runtime.engine.build.buildkit.filesync import is_directory, is_special
from knarr.cri_runtime.engine.build.buildkit.listing import difference, files_of, selected_files
from knarr.protos.buildkit import buildkit_pb2 as bk

_BLOCK_BYTES = 4096
_SHARED_MIN = 0.9
"""The fraction of another cached context's bytes that a build must need in order to take over that context's files."""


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
        self._removed: set[bytes] = set()

    def select(self, listing: bytes) -> Iterable[tuple[int, bk.File]]:
        """Compare the client's listing with the cached one, and return the entries to fetch with their indexes."""
        self._listing = listing
        if self._previous is None and self._trusts_listing:
            # After an edit of .dockerignore or of a COPY, most of the files are in the previous selection's context.
            self._context.take_over(partial(_has_most_of, listing))
            self._previous = self._context.listing()
        if self._listing == self._previous:
            return []
        if self._previous is None:
            return enumerate(files_of(listing))
        changed = {file.path for file in difference(listing, self._previous) if not is_special(file)}
        self._removed = {file.path for file in difference(self._previous, listing)} - changed
        is_selected = bytearray()
        for file in files_of(listing):
            # A hard link must be created again if its target is replaced.
            is_selected.append(file.path in changed or file.link in changed)
            if file.path in self._removed and not is_special(file):  # it was only out of order
                self._removed.remove(file.path)
        return selected_files(listing, is_selected)

    def apply(self, archive: IO[bytes], count: Count = uncounted) -> None:
        """Delete the outdated files from the cached context, and unpack the archive of new files."""
        if self._listing != self._previous:
            removed = None if self._previous is None else sorted(self._removed)
            size_bytes = _disk_bytes(files_of(self._listing))
            self._context.update(ContextChanges(archive, removed, self._listing, size_bytes), count)


def _has_most_of(listing: bytes, other: bytes) -> bool:
    return _disk_bytes(difference(other, listing)) <= (1 - _SHARED_MIN) * _disk_bytes(files_of(other))


def _disk_bytes(files: Iterable[bk.File]) -> int:
    return sum(_BLOCK_BYTES if is_directory(file) else file.size + -file.size % _BLOCK_BYTES for file in files)
