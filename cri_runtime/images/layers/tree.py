"""Reads unpacked layers through file descriptors, either singly or merged the way overlayfs merges them.

A path inside an image is a tuple of names, such as ``("usr", "bin")``, and ``()`` is the root. Paths are opened one
component at a time, so a symbolic link in an image cannot escape its layer.
"""

import errno
import os
import stat
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.linux.privileges import PRIVILEGES

Rel = tuple[str, ...]

OPAQUE_XATTR = f"{PRIVILEGES.overlay_marks}opaque"
SYMLINKS_MAX = 40
"""How many symbolic links one path may cross. The kernel has the same limit."""
DEPTH_MAX = 256
"""The maximum directory depth. It is far more than images need, but low enough for recursive functions."""
_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_CACHED_FDS_MAX = 32
_BLOCKED = (errno.ENOTDIR, errno.ELOOP)


def split(path: str) -> Rel:
    """Split a path into its components, dropping empty components and ``.`` but keeping ``..``."""
    return tuple(name for name in path.split("/") if name not in ("", "."))


def is_whiteout(st: os.stat_result) -> bool:
    """Whether the file is a whiteout, which overlayfs shows as a deleted file: a character device 0/0."""
    return stat.S_ISCHR(st.st_mode) and st.st_rdev == 0


def resolve(path: Rel, readlink: Callable[[Rel], str | None], follow_last: bool = False) -> Rel:
    """Resolve symbolic links and ``..`` in an image path, without ever leaving the image's root.

    ``readlink`` returns a link's target, or None if the path is not a link. The last component is only followed if
    ``follow_last`` is set. Raises UnsafeLayer if there are too many links.
    """
    resolved: list[str] = []
    todo = list(reversed(path))
    links = 0
    while todo:
        name = todo.pop()
        if name == "..":
            del resolved[-1:]
            continue
        candidate = (*resolved, name)
        target = readlink(candidate) if todo or follow_last else None
        if target is None:
            resolved.append(name)
            continue
        links += 1
        if links > SYMLINKS_MAX:
            raise UnsafeLayer(f'"{"/".join(path)}" crosses more than {SYMLINKS_MAX} symbolic links')
        if target.startswith("/"):
            resolved.clear()
        todo.extend(reversed(split(target)))
    return tuple(resolved)


def check_depth(rel: Rel) -> None:
    """Raise UnsafeLayer for a directory that is nested deeper than DEPTH_MAX."""
    if len(rel) > DEPTH_MAX:
        prefix = "/".join(rel[:4])
        raise UnsafeLayer(f'"/{prefix}/..." has directories nested more than {DEPTH_MAX} deep')


class Tree:
    """An open host directory whose files are accessed without following symbolic links. It must be closed."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.fd = os.open(path, _DIRECTORY)
        self._cached_fds: dict[Rel, int] = {}

    def close(self) -> None:
        """Close the root's descriptor and the cached ones."""
        self.forget()
        os.close(self.fd)

    def cached_fd(self, rel: Rel) -> int:
        """Return a cached file descriptor for the directory ``rel``, which the caller must not close. Raises OSError.

        Call :meth:`forget` to clear the cache whenever a directory is removed or replaced.
        """
        depth = len(rel)
        fd = self.fd
        while depth and rel[:depth] not in self._cached_fds:
            depth -= 1
        if depth:  # in the order of use: the first is the oldest
            fd = self._cached_fds[rel[:depth]] = self._cached_fds.pop(rel[:depth])
        for end in range(depth + 1, len(rel) + 1):
            fd = self._cached_fds[rel[:end]] = os.open(rel[end - 1], _DIRECTORY, dir_fd=fd)
            if len(self._cached_fds) > _CACHED_FDS_MAX:
                os.close(self._cached_fds.pop(next(iter(self._cached_fds))))
        return fd

    def forget(self) -> None:
        """Close the cached directory descriptors."""
        while self._cached_fds:
            os.close(self._cached_fds.popitem()[1])

    def __enter__(self) -> "Tree":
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
                inner = os.open(name, _DIRECTORY, dir_fd=fd)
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
                return os.stat(rel[-1], dir_fd=parent, follow_symlinks=False)
        except OSError as err:
            if err.errno == errno.ENOENT or err.errno in _BLOCKED:
                return None
            raise

    def readlink(self, rel: Rel) -> str | None:
        """Return the target of the symbolic link ``rel``, or None if it is not a link."""
        if not rel:
            return None
        try:
            with self.directory(rel[:-1]) as parent:
                return os.readlink(rel[-1], dir_fd=parent)
        except OSError as err:
            if err.errno in (errno.ENOENT, errno.EINVAL, *_BLOCKED):
                return None
            raise

    def open(self, rel: Rel) -> int:
        """Open the regular file ``rel`` for reading. Raises OSError."""
        with self.directory(rel[:-1]) as parent:
            return os.open(rel[-1], os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=parent)

    def listdir(self, rel: Rel) -> list[str]:
        """The names in the directory ``rel``. Raises OSError, and UnsafeLayer past DEPTH_MAX."""
        check_depth(rel)
        with self.directory(rel) as fd:
            return os.listdir(fd)  # noqa: PTH208 (a descriptor is not a path)


class StackEntry(NamedTuple):
    """A file in a stack of layers, with its stat result and the layer that contains it."""

    st: os.stat_result
    tree: Tree

    @property
    def is_dir(self) -> bool:
        return stat.S_ISDIR(self.st.st_mode)

    @property
    def is_link(self) -> bool:
        return stat.S_ISLNK(self.st.st_mode)


class Stack:
    """A merged view of layer directories (topmost first) that follows the rules of overlayfs.

    Except in :meth:`resolve`, the symbolic links in path arguments must already be resolved.
    """

    def __init__(self, trees: Sequence[Tree]) -> None:
        self.trees = tuple(trees)

    def lookup(self, rel: Rel) -> StackEntry | None:
        """Return the visible file at ``rel``, or None. The parents of ``rel`` must not be symbolic links."""
        for tree in self._candidates(rel):
            st = tree.lstat(rel)
            if st is not None:
                return None if is_whiteout(st) else StackEntry(st, tree)
        return None

    def readlink(self, rel: Rel) -> str | None:
        """Return the target of the symbolic link ``rel``, or None if it is not a link."""
        entry = self.lookup(rel)
        return entry.tree.readlink(rel) if entry and entry.is_link else None

    def resolve(self, path: Rel, follow_last: bool = False) -> Rel:
        """The canonical path of ``path``. Raises UnsafeLayer."""
        return resolve(path, self.readlink, follow_last)

    def listdir(self, rel: Rel) -> list[str]:
        """The sorted names in the merged directory ``rel``."""
        is_visible: dict[str, bool] = {}
        for tree in self.narrow(rel).trees:
            with tree.directory(rel) as fd:
                for name in tree.listdir(rel):
                    if name not in is_visible:
                        is_visible[name] = not is_whiteout(os.lstat(name, dir_fd=fd))
        return sorted(name for name in is_visible if is_visible[name])

    def narrow(self, rel: Rel) -> "Stack":
        """Return only the layers that contribute to the directory ``rel``. Below it, they show the same files."""
        trees = self._candidates((*rel, ""))
        return Stack([tree for tree in trees if (st := tree.lstat(rel)) and stat.S_ISDIR(st.st_mode)])

    def _candidates(self, rel: Rel) -> Iterator[Tree]:
        """Yield the layers to search for ``rel``, topmost first, stopping at a layer that hides the lower layers."""
        for tree in self.trees:
            yield tree
            if self._hides(tree, rel):
                return

    @staticmethod
    def _hides(tree: Tree, rel: Rel) -> bool:
        """Whether a parent of ``rel`` in ``tree`` is opaque or not a directory, which hides the trees below."""
        fd = os.dup(tree.fd)
        try:
            for name in rel[:-1]:
                inner = os.open(name, _DIRECTORY, dir_fd=fd)
                os.close(fd)
                fd = inner
                if has_opaque_mark(fd):
                    return True
        except OSError as err:
            if err.errno != errno.ENOENT and err.errno not in _BLOCKED:
                raise
            return err.errno in _BLOCKED
        finally:
            os.close(fd)
        return False


def has_opaque_mark(fd: int) -> bool:
    """Whether an open directory hides the content of the same directory in the trees below."""
    try:
        return os.getxattr(fd, OPAQUE_XATTR) == b"y"
    except OSError:
        return False
