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
    return _walk_merged(stack, top, ())


def _walk_merged(stack: Stack, top: Rel, below: Rel) -> Iterator[tuple[Rel, StackEntry, int]]:
    """Walk the directory ``top + below``. Large directories usually come from one layer, which needs no merging."""
    place = (*top, *below)
    stack = stack.narrow(place)
    if len(stack.trees) == 1:
        yield from (found for found in walk_tree(stack.trees[0], top, below) if not is_whiteout(found[1].st))
        return
    for name in stack.listdir(place):
        if entry := stack.lookup((*place, name)):
            yield (*below, name), entry, -1
            if entry.is_dir:
                yield from _walk_merged(stack, top, (*below, name))


def walk_tree(tree: Tree, top: Rel = (), below: Rel = ()) -> Iterator[tuple[Rel, StackEntry, int]]:
    """Like :func:`walk`, for the directory ``top + below`` of a single tree. Its whiteouts are included."""
    directories = [_OpenDirectory(tree, top, below)]
    try:
        while directories:
            directory = directories[-1]
            name = next(directory.names, None)
            if name is None:
                directories.pop().close()
                continue
            fd = directory.open()
            try:
                entry = StackEntry(os.lstat(name, dir_fd=fd), tree)
            except FileNotFoundError:  # the tree belongs to a running container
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


def open_file(place: Rel, entry: StackEntry, directory_fd: int) -> int:
    """Open a file that a walk has just found at the full path ``place``. The caller closes it. Raises OSError."""
    if directory_fd < 0:
        return entry.tree.open(place)
    return os.open(place[-1], os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=directory_fd)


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
