"""Walk a directory tree of an image or a context."""

import os
from collections.abc import Iterator

from knarr.cri_runtime.images.layers.tree import Rel, Stack, StackEntry, Tree, is_whiteout

_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_OPEN_MAX = 32
"""How many directories a walk keeps open at most."""


def walk(stack: Stack, top: Rel) -> Iterator[tuple[Rel, StackEntry, int]]:
    """Yield (relative path, entry, directory fd) for everything under ``top``, sorted with parents first.

    The fd refers to the entry's parent directory, or is -1. It is valid only until the next entry is yielded.
    """
    if len(stack.trees) > 1:
        yield from ((rel, entry, -1) for rel, entry in _walk_merged(stack, top, ()))
        return
    yield from _walk_tree(stack.trees[0], top)


def _walk_merged(stack: Stack, top: Rel, below: Rel) -> Iterator[tuple[Rel, StackEntry]]:
    pending = [iter([(*below, name) for name in stack.listdir((*top, *below))])]
    while pending:
        rel = next(pending[-1], None)
        if rel is None:
            pending.pop()
            continue
        entry = stack.lookup((*top, *rel))
        if entry is not None:
            yield rel, entry
            if entry.is_dir:
                pending.append(iter([(*rel, name) for name in stack.listdir((*top, *rel))]))


def _walk_tree(tree: Tree, top: Rel) -> Iterator[tuple[Rel, StackEntry, int]]:
    """Walk a single directory tree, keeping a limited number of parent directories open for fast lookups."""
    directories = [_OpenDirectory(tree, top, ())]
    try:
        while directories:
            directory = directories[-1]
            name = next(directory.names, None)
            if name is None:
                directories.pop().close()
                continue
            fd = directory.open()
            entry = StackEntry(os.stat(name, dir_fd=fd, follow_symlinks=False), tree)
            if is_whiteout(entry.st):
                continue
            rel = (*directory.below, name)
            yield rel, entry, fd
            if entry.is_dir:
                directories.append(_OpenDirectory(tree, top, rel, fd))
                if len(directories) > _OPEN_MAX:
                    directories[-1 - _OPEN_MAX].close()
    finally:
        for directory in directories:
            directory.close()


class _OpenDirectory:
    """A directory on the current path of a walk, with the names that are still to visit."""

    def __init__(self, tree: Tree, top: Rel, below: Rel, parent: int = -1) -> None:
        self._tree = tree
        self._place = (*top, *below)
        self.below = below
        self._fd = -1 if parent < 0 else os.open(below[-1], _DIRECTORY, dir_fd=parent)
        self.names = iter(sorted(os.listdir(self.open())))  # noqa: PTH208 (a descriptor is not a path)

    def open(self) -> int:
        """Return a descriptor of the directory, and open it again if it was closed."""
        if self._fd < 0:
            with self._tree.directory(self._place) as fd:
                self._fd = os.dup(fd)
        return self._fd

    def close(self) -> None:
        """Close the descriptor until it is needed again. Idempotent."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1
