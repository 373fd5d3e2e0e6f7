"""Pack a directory as a tar stream, without the files that .dockerignore excludes."""

import errno
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from knarr.cri_runtime.build.context.ignore import Ignore
from knarr.cri_runtime.build.errors import BuildError
from knarr.formats import magic
from knarr.trees.entry import Entry
from knarr.trees.keep import Keep, is_user_xattr
from knarr.trees.pack import pack
from knarr.trees.read import Reader
from knarr.trees.tree import Rel, Tree, split
from knarr.trees.walk import walk

CONTEXT_KEEPS = Keep(map_owner=lambda uid, gid: (0, 0), xattrs=is_user_xattr)
_TAR_MAGIC_AT = 257
_COMPRESSED = (magic.GZIP, magic.BZIP2, magic.XZ, *magic.ZSTD)
HEAD_BYTES = _TAR_MAGIC_AT + 5


def is_archive(head: bytes) -> bool:
    """Return whether ``head``, the first bytes of a file, looks like a plain or compressed tar archive."""
    return head[_TAR_MAGIC_AT:HEAD_BYTES] == b"ustar" or head.startswith(_COMPRESSED)


OnDenied = Callable[[str], None]
"""A callback that receives the name of each file or directory that the user may not read.

If the callback does not raise, the file or the directory's contents are left out of the build context.
"""


def tar_directory(context: Path, ignore: Ignore, on_denied: OnDenied | None = None) -> Iterator[bytes]:
    """Yield a tar archive of the directory in chunks. Entries are sorted and owned by root. Raises BuildError."""
    reader = Reader(CONTEXT_KEEPS)
    with open_context(context, ignore, on_denied) as files:
        yield from pack(entry for file in files for entry in files.read(reader, file))


class ContextFile(NamedTuple):
    """A file in a build context. The descriptor of its directory, ``parent``, is valid until the next file is read."""

    name: str
    st: os.stat_result
    parent: int


class ContextFiles:
    """The files of a directory that belong to its build context."""

    def __init__(self, tree: Tree, ignore: Ignore, on_denied: OnDenied | None) -> None:
        self._tree = tree
        self._ignore = ignore
        self._on_denied = on_denied

    def __iter__(self) -> Iterator[ContextFile]:
        """Yield the files in sorted order. An excluded directory is yielded only as the parent of another file."""
        excluded: list[tuple[Rel, os.stat_result]] = []
        for rel, st, parent in walk(self._tree, enters=self._is_needed, on_denied=self._deny):
            while excluded and len(excluded[-1][0]) >= len(rel):
                excluded.pop()
            name = "/".join(rel)
            if self._ignore.excludes(name):
                excluded.append((rel, st))
                continue
            while excluded:
                above, status = excluded.pop(0)
                with self._tree.directory(above[:-1]) as fd:
                    yield ContextFile("/".join(above), status, fd)
            yield ContextFile(name, st, parent)

    def read(self, reader: Reader, file: ContextFile) -> Iterator[Entry]:
        """Yield the tar entry for a file, or nothing if the file is omitted or no longer exists."""
        try:
            yield from reader.read(file.name.rpartition("/")[2], file.name, file.st, file.parent)
        except PermissionError:
            self._deny(split(file.name))

    def _is_needed(self, rel: Rel, *_: object) -> bool:
        return not self._ignore.prunes("/".join(rel))

    def _deny(self, rel: Rel) -> None:
        if not self._is_needed(rel):
            return
        if self._on_denied is None:
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(self._tree.path.joinpath(*rel)))
        self._on_denied("/".join(rel))


@contextmanager
def open_context(context: Path, ignore: Ignore, on_denied: OnDenied | None) -> Iterator[ContextFiles]:
    """Open a directory as a build context. An OSError in the block is raised as BuildError."""
    try:
        with Tree(context.resolve()) as tree:
            yield ContextFiles(tree, ignore, on_denied)
    except OSError as err:
        raise BuildError(0, f"cannot send the build context: {err}") from err
