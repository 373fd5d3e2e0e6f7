"""Walks a directory tree of any depth, without following symbolic links."""

import os
import stat
from collections.abc import Callable, Iterator
from pathlib import Path

from knarr.linux.compat import open_directory
from knarr.trees.tree import NOT_THERE, Rel, Tree

_OPEN_MAX = 32
"""How many directories a walk keeps open at most."""

Enters = Callable[[Rel, os.stat_result], bool]
"""Decides whether a walk visits the contents of a directory."""


def walk(
    tree: Tree, top: Rel = (), enters: Enters | None = None, on_denied: Callable[[Rel], None] | None = None
) -> Iterator[tuple[Rel, os.stat_result, int]]:
    """Yield the path, status and open parent directory of everything below ``top``, sorted with parents first.

    The descriptor is valid only until the next file is yielded. Files that vanish during the walk are skipped. If
    ``on_denied`` is given, it is called for each path that the user may not read, and the walk goes on. Raises OSError.
    """
    directories = [_OpenDirectory(tree, top)]
    try:
        while directories:
            directory = directories[-1]
            name = next(directory.names, None)
            if name is None:
                directories.pop().close()
                continue
            rel = (*directory.rel, name)
            try:
                fd = directory.open()
                st = tree.lstat_in(fd, rel)
                yield rel, st, fd
                if stat.S_ISDIR(st.st_mode) and (enters is None or enters(rel, st)):
                    directories.append(_OpenDirectory(tree, rel, fd))
                    if len(directories) > _OPEN_MAX:
                        directories[-1 - _OPEN_MAX].close()
            except OSError as err:
                if on_denied and isinstance(err, PermissionError):
                    on_denied(rel)
                elif err.errno not in NOT_THERE:
                    err.filename = str(tree.path.joinpath(*rel))
                    raise
    finally:
        for directory in directories:
            directory.close()


def list_tree(top: Path) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the relative path and the status of everything below ``top``. Raises OSError."""
    with Tree(top.resolve()) as tree:
        for rel, st, _ in walk(tree):
            yield "/".join(rel), st


class _OpenDirectory:
    """A directory on the current path of a walk, with the names that are still to visit."""

    def __init__(self, tree: Tree, rel: Rel, parent: int = -1) -> None:
        self._tree = tree
        self.rel = rel
        self._fd = -1 if parent < 0 else open_directory(rel[-1], parent)
        try:
            self.names = iter(sorted(os.listdir(self.open())))  # noqa: PTH208 (a descriptor is not a path)
        except OSError:
            self.close()
            raise

    def open(self) -> int:
        """Return a descriptor of the directory, and open it again if it was closed."""
        if self._fd < 0:
            with self._tree.directory(self.rel) as fd:
                self._fd = os.dup(fd)
        return self._fd

    def close(self) -> None:
        """Close the descriptor until it is needed again. It is not an error if it is already closed."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1
