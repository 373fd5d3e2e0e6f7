"""The directory into which a layer is unpacked, as the top of a stack of layers.

It resolves the paths of entries in the image, also through the links of the layers below, and applies whiteouts. It
reads the layers below only where it must: for a parent directory that the layer does not contain itself, and at the end
for its whiteouts.
"""

import errno
import os
import stat
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import cached_property
from pathlib import Path

from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.directory_times import DirectoryTimes
from knarr.cri_runtime.images.layers.tree import (
    OPAQUE_XATTR,
    Rel,
    Stack,
    StackEntry,
    Tree,
    check_depth,
    is_whiteout,
    resolve,
)
from knarr.cri_runtime.images.layers.validation import hidden_name, names_of
from knarr.linux.constants import O_TMPFILE
from knarr.linux.trees import remove_tree

OPAQUE_MARKER = ".wh..wh..opq"
_AUFS_PREFIX = ".wh..wh."
_ROOT: tuple[str, Rel] = ("", ())
_KNOWN_DIRECTORIES_MAX = 1024
_WHITEOUTS_MAX = 4096

Below = Sequence[Path] | Callable[[], Sequence[Path]]
"""The lower layers' directories (topmost first), or a function that waits for them and then returns them."""


class Upper:
    """The directory into which a layer is unpacked, on top of its lower layers. The caller must close it."""

    def __init__(self, target: Path, lowers: Below, implied_ns: int) -> None:
        """Open ``target``. Directories without their own tar entry get the modification time ``implied_ns``."""
        self._open = ExitStack()
        self.tree = self._open.enter_context(Tree(target))
        self.inodes = 0
        self.has_replaced = False
        self._lowers = lowers
        self._implied_ns = implied_ns
        self.inexact, self.owner = _probe_file_defaults(self.tree.fd)
        """The mode bits that need an explicit chmod on new files, and the default owner of new files.

        Skipping unnecessary chmod and chown calls saves a quarter of the CPU time for a layer with many small files.
        """
        self.times = DirectoryTimes(target.parent)
        self._open.callback(self.times.close)
        # Invariant: each of these paths is a real directory in this layer, never a symbolic link.
        self._known_directories: set[Rel] = {()}
        self._hidden: list[tuple[Rel, bool]] = []
        """The pending whiteouts, as pairs of a path and whether it is an opaque directory."""
        self._last = _ROOT
        """A cache of the previous tar entry's parent directory, as text and as a resolved path.

        Consecutive entries usually share a parent, so this saves a fifth of the CPU time for many small files.
        """

    def close(self) -> None:
        """Close all open directories and temporary files."""
        self._open.close()

    def finish(self) -> None:
        """Apply the pending whiteouts, and then set the directories' modification times."""
        if self._hidden:
            _ = self._lower  # the first access applies them
        self.times.apply(self._maybe_at)

    # --- paths

    def place(self, path: str) -> Rel:
        """Return the canonical path of the entry ``path``, creating its parent directory if necessary.

        () is the root. Raises UnsafeLayer.
        """
        head, _, name = path.rpartition("/")
        if head == self._last[0] and name and name[0] != "." and len(name) < 64 and "\0" not in name:
            return (*self._last[1], name)
        names = names_of(path)
        if not names:
            return ()
        parent = self.directory(names[:-1], path)
        self._last = (head, parent) if names == (*parent, name) else _ROOT
        return (*parent, names[-1])

    # --- the layers below

    @cached_property
    def _lower(self) -> Stack:
        """The layers below. The first access may block until they are unpacked, and applies the pending whiteouts."""
        paths = self._lowers() if callable(self._lowers) else self._lowers
        stack = self.__dict__["_lower"] = Stack([self._open.enter_context(Tree(path)) for path in paths])
        self._apply_hidden()
        return stack

    def _apply_hidden(self) -> None:
        hidden, self._hidden = self._hidden, []
        for rel, opaque in hidden:
            if self._maybe_at(rel if opaque else rel[:-1]) is not None:  # a later entry may have replaced the directory
                (self._make_opaque if opaque else self._whiteout)(rel)

    @cached_property
    def stack(self) -> Stack:
        """The merged view of this layer and its lower layers."""
        return Stack([self.tree, *self._lower.trees])

    def at(self, rel: Rel) -> int:
        """Return a cached file descriptor for this layer's directory ``rel``, whose path must contain no symbolic
        links.
        """
        return self.tree.cached_fd(rel)

    def _maybe_at(self, rel: Rel) -> int | None:
        try:
            return self.tree.cached_fd(rel)
        except OSError as err:
            if err.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
                return None  # a later entry replaced it
            raise

    def directory(self, path: Rel, entry_name: str) -> Rel:
        """The canonical path of an entry's parent directory, which is created in the upper tree if necessary."""
        if path in self._known_directories:
            return path
        if self.is_known_directory(path):
            self.note(path)
            return path
        resolved = resolve(path, self.readlink, follow_last=True)
        check_depth(resolved)
        for depth in range(1, len(resolved) + 1):
            if resolved[:depth] not in self._known_directories:
                self._ensure(resolved[:depth], entry_name)
        return resolved

    def note(self, rel: Rel) -> None:
        """Remember that ``rel`` is a directory of the upper tree, not a link."""
        if len(self._known_directories) >= _KNOWN_DIRECTORIES_MAX:
            self._known_directories = {()}
        self._known_directories.add(rel)

    def is_known_directory(self, rel: Rel) -> bool:
        """Return whether ``rel`` and all its parents are real directories in this layer."""
        return ".." not in rel and self._maybe_at(rel) is not None

    def readlink(self, rel: Rel) -> str | None:
        """Return the target of the symbolic link ``rel`` in the merged layers, or None if it is not a link."""
        # Check this layer first, because the lower layers may not be unpacked yet.
        present = self.tree.lstat(rel)
        if present is not None and not is_whiteout(present):
            return self.tree.readlink(rel) if stat.S_ISLNK(present.st_mode) else None
        return self.stack.readlink(rel)

    def _ensure(self, rel: Rel, entry_name: str) -> None:
        present = self.tree.lstat(rel)
        if present is None or is_whiteout(present):
            below = self._lower.lookup(rel) if present is None else None
            present = self.tree.lstat(rel)  # accessing the layers below may have applied a whiteout here
            self.mkdir(rel, 0o755, hide=present is not None)
            if below is not None and below.is_dir and present is None:
                self._copy_attributes(below, rel)
            else:
                self.times.keep(rel, self._implied_ns)
        elif not stat.S_ISDIR(present.st_mode):
            raise UnsafeLayer(f'"{entry_name}": "{"/".join(rel)}" is not a directory')
        self.note(rel)

    def mkdir(self, rel: Rel, mode: int, hide: bool) -> None:
        """Create a directory in this layer.

        If ``hide`` is set, the directory replaces a whiteout and is made opaque.
        """
        parent = self.at(rel[:-1])
        if hide:
            os.unlink(rel[-1], dir_fd=parent)
        os.mkdir(rel[-1], mode & 0o777, dir_fd=parent)
        self.inodes += 1
        if mode & self.inexact:
            os.chmod(rel[-1], mode & 0o7777, dir_fd=parent)
        if hide:
            self._set_opaque(rel)

    def _copy_attributes(self, below: StackEntry, rel: Rel) -> None:
        with self.tree.directory(rel) as fd:
            os.fchown(fd, below.st.st_uid, below.st.st_gid)
            os.fchmod(fd, stat.S_IMODE(below.st.st_mode))
        self.track_setgid(below.st.st_mode)
        self.times.keep(rel, self._implied_ns or below.st.st_mtime_ns)

    def track_setgid(self, mode: int) -> None:
        """Stop relying on the default owner and mode of new files if a directory's ``mode`` has the setgid bit.

        Files in such a directory inherit its group, and subdirectories also inherit the bit.
        """
        if mode & stat.S_ISGID:
            self.inexact = 0o7777
            self.owner = None

    def clear(self, rel: Rel) -> None:
        """Remove any file or directory that an earlier entry of this layer created at ``rel``."""
        self.has_replaced = True
        parent = self.at(rel[:-1])
        present = os.stat(rel[-1], dir_fd=parent, follow_symlinks=False)
        if not stat.S_ISDIR(present.st_mode):
            os.unlink(rel[-1], dir_fd=parent)
            return
        self.tree.forget()
        remove_tree(Path(f"/proc/self/fd/{self.at(rel[:-1])}", rel[-1]))
        self._known_directories = {()}
        self._last = _ROOT

    def replace_with_directory(self, rel: Rel, mode: int) -> bool:
        """Replace the file at ``rel`` with a directory. Return False if ``rel`` already is a directory."""
        present = self.tree.lstat(rel)
        if present is not None and stat.S_ISDIR(present.st_mode):
            return False
        hide = present is not None and is_whiteout(present)
        if not hide:
            self.clear(rel)
        self.mkdir(rel, mode, hide)
        return True

    # --- whiteouts

    def hide(self, rel: Rel, path: str) -> None:
        """Apply the whiteout ``path`` at ``rel``, deferred until the lower layers are known. Raises UnsafeLayer."""
        *parent, name = rel
        opaque = name == OPAQUE_MARKER
        if not opaque and name.startswith(_AUFS_PREFIX):
            return  # metadata of aufs, a file system that is no longer used
        hidden = tuple(parent) if opaque else (*parent, hidden_name(path, name))
        self._hidden.append((hidden, opaque))
        if "_lower" in self.__dict__:
            self._apply_hidden()
        elif len(self._hidden) > _WHITEOUTS_MAX:
            _ = self._lower

    def _make_opaque(self, rel: Rel) -> None:
        below = self._lower.lookup(rel)
        if below is None or not below.is_dir:
            return
        if rel:
            self._set_opaque(rel)
            return
        for name in self._lower.listdir(()):  # overlayfs merges roots whatever their attributes
            self._whiteout((name,))

    def _set_opaque(self, rel: Rel) -> None:
        with self.tree.directory(rel) as fd:
            os.setxattr(fd, OPAQUE_XATTR, b"y")

    def _whiteout(self, rel: Rel) -> None:
        """Hide the lower layers' files at ``rel``, without removing this layer's own files."""
        if self._lower.lookup(rel) is None:
            return
        present = self.tree.lstat(rel)
        if present is None:
            os.mknod(rel[-1], stat.S_IFCHR, os.makedev(0, 0), dir_fd=self.at(rel[:-1]))
            self.inodes += 1
        elif stat.S_ISDIR(present.st_mode):
            self._set_opaque(rel)


def _probe_file_defaults(dir_fd: int) -> tuple[int, tuple[int, int] | None]:
    """Determine the default mode and owner of a new file in the open directory ``dir_fd``.

    Return the mode bits that need an explicit chmod, because the umask or an ACL may clear them, and the owner's (uid,
    gid). The owner is None if it cannot be predicted.
    """
    if os.fstat(dir_fd).st_mode & stat.S_ISGID:
        return 0o7777, None
    try:
        fd = os.open(".", O_TMPFILE | os.O_WRONLY | os.O_CLOEXEC, 0o777, dir_fd=dir_fd)
    except OSError:  # the file system does not support O_TMPFILE
        return 0o7777, None
    try:
        st = os.fstat(fd)
    finally:
        os.close(fd)
    return 0o7000 | 0o777 & ~st.st_mode, (st.st_uid, st.st_gid)
