"""Unpacks a client's files as a build context, or applies its changes to the files of an earlier build."""

import os
import stat
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from knarr.cri_runtime.build.meter import Count, counted
from knarr.cri_runtime.images.content.cleanup import clear
from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.unpack import Limits, unpack
from knarr.linux import owner_records
from knarr.linux.directories import remove_tree
from knarr.trees.chunks import ChunkReader
from knarr.trees.entry import DIRECTORY, BadArchive, Entry
from knarr.trees.keep import is_user_xattr
from knarr.trees.read import read_xattrs
from knarr.trees.tar_reader import chunks_of, read_tar
from knarr.trees.tree import Rel, Tree
from knarr.trees.validation import names_of

_LIMITS = Limits(free_bytes=1 << 42)
"""The limits for unpacking a build context. They are very high, because the files are the user's own."""


@dataclass(frozen=True)
class ContextChanges:
    """The changes that a client sends to update a cached build context."""

    archive: IO[bytes]
    """A tar archive of the new and the modified files."""
    removed: Iterable[bytes] | None
    """The paths to remove, or None if the archive replaces the whole context."""
    listing: bytes | bytearray
    """The client's list of all its files, which is used to detect changes in the next build."""
    size_bytes: int
    """The approximate disk space of all files."""


def unpack_context(files: ChunkReader | Iterable[Entry], root: Path) -> None:
    """Unpack a tar stream or its entries into a context's directory. Blocks. Raises UnsafeLayer, OSError."""
    unpack(files, root, limits=_LIMITS, whiteouts=False, records_owners=False)


def apply_changes(root: Path, changes: ContextChanges, count: Count) -> list[str] | None:
    """Apply ``changes`` under ``root``, and return the changed paths, or None if all files were replaced.

    Does blocking I/O. Raises UnsafeLayer, OSError.
    """
    changes.archive.seek(0)
    archive = ChunkReader(counted(chunks_of(changes.archive), count))
    if changes.removed is None:
        clear(root)
        unpack_context(archive, root)
        return None
    with Tree(root) as tree:
        editor = _Editor(tree)
        for path in changes.removed:
            editor.remove(os.fsdecode(path))
        unpack_context(editor.prepare(read_tar(archive)), root)
        editor.restore_times()
    return editor.changed


class _Editor:
    """Edits a cached build context in place, so that the result is the same as if it were unpacked from scratch."""

    def __init__(self, tree: Tree) -> None:
        self._tree = tree
        self.changed: list[str] = []
        self._times_ns: dict[Rel, int] = {}
        """The modification time that each directory must have after its contents have changed."""

    def remove(self, path: str) -> None:
        """Remove a file or a directory, unless it was already removed together with its parent."""
        rel = self._note(path)
        if rel and (present := self._tree.lstat(rel)):
            with self._tree.directory(rel[:-1]) as parent:
                if stat.S_ISDIR(present.st_mode):
                    remove_tree(Path(rel[-1]), parent)
                else:
                    os.unlink(rel[-1], dir_fd=parent)

    def prepare(self, entries: Iterable[Entry]) -> Iterator[Entry]:
        """Yield the entries, after recording each path and clearing the user xattrs of existing directories."""
        for entry in entries:
            rel = self._note(entry.name)
            if entry.type == DIRECTORY:
                self._times_ns[rel] = max(entry.mtime_ns, 0)
                if self._is_directory(rel):
                    with self._tree.directory(rel) as fd:
                        # Unpacking never removes extended attributes, so remove them here. The owner record is removed
                        # too, because it stores the directory's previous mode.
                        for name in read_xattrs(fd, lambda name: is_user_xattr(name) or name == owner_records.XATTR):
                            os.removexattr(fd, name)
            yield entry

    def restore_times(self) -> None:
        """Restore the modification times of the directories whose contents were changed."""
        for rel in filter(self._is_directory, self._times_ns):
            with self._tree.directory(rel) as fd:
                os.utime(fd, ns=(self._times_ns[rel], self._times_ns[rel]))

    def _note(self, path: str) -> Rel:
        """Record that a path is about to change, and return its components."""
        try:
            rel = names_of(path)
        except BadArchive as err:
            raise UnsafeLayer(str(err)) from None
        self.changed.append("/".join(rel))
        if rel[:-1] not in self._times_ns and (parent := self._tree.lstat(rel[:-1])):
            self._times_ns[rel[:-1]] = parent.st_mtime_ns
        return rel

    def _is_directory(self, rel: Rel) -> bool:
        present = self._tree.lstat(rel)
        return present is not None and stat.S_ISDIR(present.st_mode)
