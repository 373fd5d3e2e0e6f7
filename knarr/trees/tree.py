"""Accesses the files below a directory through file descriptors.

A path inside a tree is a tuple of names, such as ``("usr", "bin")``, and ``()`` is the root. Paths are opened one
component at a time, so no symbolic link leads out of the tree, even if a container creates it concurrently.
"""

import errno
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Self

from knarr.installation import portable
from knarr.linux import owner_records
from knarr.linux.compat import open_directory
from knarr.linux.constants import O_PATH
from knarr.linux.symlinks import LINKS_MAX, TooManyLinks, walk_path
from knarr.trees.entry import BadArchive

Rel = tuple[str, ...]

OPEN_FILE = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
_CACHED_FDS_MAX = 32
NOT_THERE = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)
"""The errors for a path that is missing, or that has a file or link in place of a directory."""


def split(path: str) -> Rel:
    """Split a path into its components, dropping empty components and ``.`` but keeping ``..``."""
    return tuple(name for name in path.split("/") if name not in ("", "."))


def resolve(path: Rel, readlink: Callable[[Rel], str | None], follow_last: bool = False) -> Rel:
    """Resolve symbolic links and ``..`` in a path, without ever leaving the root.

    ``readlink`` returns a link's target, or None if the path is not a link. The last component is only followed if
    ``follow_last`` is set. Raises BadArchive if there are too many links.
    """

    def step(directory: Rel, name: str, is_last: bool) -> Rel | str:
        if name in (".", ".."):
            return directory if name == "." else directory[:-1]
        rel = (*directory, name)
        target = readlink(rel) if follow_last or not is_last else None
        return rel if target is None else target

    text = "/".join(path)
    try:
        return walk_path(text, (), tuple, step)
    except TooManyLinks:
        raise BadArchive(f'"{text}" crosses more than {LINKS_MAX} symbolic links') from None


def _enter(parent: int, name: str) -> int:
    try:
        return open_directory(name, parent)
    except PermissionError:  # the user may still be allowed to pass through the directory, as with mode 0711
        if not portable.LINUX:
            raise
        return os.open(name, O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)


class Tree:
    """An open host directory whose files are accessed without following symbolic links. It must be closed."""

    def __init__(self, path: Path, dir_fd: int | None = None) -> None:
        """Open ``path``, which must not be a symbolic link. It may be relative to ``dir_fd``. Raises OSError."""
        self.path = path
        self.fd = open_directory(path, dir_fd)
        self._cached_fds: dict[Rel, int] = {}
        self._last: tuple[Rel, int] = (), self.fd

    def close(self) -> None:
        """Close the root's descriptor and the cached ones."""
        self.forget()
        os.close(self.fd)

    def cached_fd(self, rel: Rel) -> int:
        """Return a cached file descriptor for the directory ``rel``, which the caller must not close. Raises OSError.

        Call :meth:`forget` to clear the cache whenever a directory is removed or replaced.
        """
        if rel == self._last[0]:
            return self._last[1]
        self._last = (), self.fd  # its descriptor may be closed below
        depth = len(rel)
        fd = self.fd
        while depth and rel[:depth] not in self._cached_fds:
            depth -= 1
        if depth:  # in the order of use: the first is the oldest
            fd = self._cached_fds[rel[:depth]] = self._cached_fds.pop(rel[:depth])
        for end in range(depth + 1, len(rel) + 1):
            fd = self._cached_fds[rel[:end]] = _enter(fd, rel[end - 1])
            if len(self._cached_fds) > _CACHED_FDS_MAX:
                os.close(self._cached_fds.pop(next(iter(self._cached_fds))))
        self._last = rel, fd
        return fd

    def forget(self) -> None:
        """Close the cached directory descriptors."""
        self._last = (), self.fd
        while self._cached_fds:
            os.close(self._cached_fds.popitem()[1])

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    @contextmanager
    def directory(self, rel: Rel) -> Iterator[int]:
        """Open the directory ``rel`` and yield its file descriptor.

        Raises OSError if it is missing or not a directory.
        """
        fd = os.dup(self.fd)
        try:
            for name in rel:
                inner = _enter(fd, name)
                os.close(fd)
                fd = inner
            yield fd
        finally:
            os.close(fd)

    def lstat(self, rel: Rel) -> os.stat_result | None:
        """Return the lstat() result for ``rel``, or None if the file does not exist."""
        if not rel:
            return os.fstat(self.fd)
        try:
            with self.directory(rel[:-1]) as parent:
                return self.lstat_in(parent, rel)
        except OSError as err:
            if err.errno in NOT_THERE:
                return None
            raise

    def lstat_in(self, parent: int, rel: Rel) -> os.stat_result:
        """Like :meth:`lstat`, if the directory that contains ``rel`` is already open. Raises OSError."""
        return os.lstat(rel[-1], dir_fd=parent)

    def readlink(self, rel: Rel) -> str | None:
        """Return the target of the symbolic link ``rel``, or None if it is not a link."""
        if not rel:
            return None
        try:
            with self.directory(rel[:-1]) as parent:
                return owner_records.read_link(rel[-1], parent)
        except OSError as err:
            if err.errno in (errno.EINVAL, *NOT_THERE):
                return None
            raise

    def open(self, rel: Rel) -> int:
        """Open the regular file ``rel`` for reading. Raises OSError."""
        with self.directory(rel[:-1]) as parent:
            return os.open(rel[-1], OPEN_FILE, dir_fd=parent)

    def listdir(self, rel: Rel) -> list[str]:
        """The names in the directory ``rel``. Raises OSError."""
        with self.directory(rel) as fd:
            return os.listdir(fd)  # noqa: PTH208 (a descriptor is not a path)
