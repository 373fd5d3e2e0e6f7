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
"""The layers below, topmost first; or a function that returns them, and may block until they are unpacked."""


class Upper:
    """The directory ``target``, on top of ``lowers``. The caller closes it.

    Invariant: a path in ``_known_directories`` is a directory of this tree, not a link.
    """

    def __init__(self, target: Path, lowers: Below, implied_ns: int) -> None:
        """``implied_ns``: the modification time of directories that have no entry of their own."""
        self._open = ExitStack()
        self.tree = self._open.enter_context(Tree(target))
        self.inodes = 0
        self.has_replaced = False
        self._lowers = lowers
        self._implied_ns = implied_ns
        self.inexact, self.owner = _probe_file_defaults(self.tree.fd)
        """The defaults of new files: which bits of their mode must be set explicitly, and their owner. Not setting
        the others saves a quarter of the CPU time for a layer with many small files."""
        self.times = DirectoryTimes(target.parent)
        self._open.callback(self.times.close)
        self._known_directories: set[Rel] = {()}
        self._hidden: list[tuple[Rel, bool]] = []
        """Whiteouts to apply once the layers below are known; True: an opaque directory."""
        self._last = _ROOT
        """The parent directory of the last entry, as text and as a path. The next entry usually has the same one, which
        saves a fifth of the CPU time for a layer with many small files."""

    def close(self) -> None:
        """Close the trees."""
        self._open.close()

    def finish(self) -> None:
        """Apply the pending whiteouts, then the directories' times, which creating files has changed."""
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
        """This layer on top of those below."""
        return Stack([self.tree, *self._lower.trees])

    def at(self, rel: Rel) -> int:
        """A descriptor of the upper directory ``rel``. Its parents must exist and not be links."""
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
        """Whether ``rel`` and all its parents are directories of the upper tree.

        Then links in the layers below do not matter.
        """
        return ".." not in rel and self._maybe_at(rel) is not None

    def readlink(self, rel: Rel) -> str | None:
        """The target of the link at ``rel``, in this layer or one below; None if there is no link.

        Read the layers below only if this layer has nothing there: they may not be unpacked yet.
        """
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
        """Create an upper directory. ``hide``: replace a whiteout by it, and make it opaque to hide the same files."""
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
        """Record the mode of a directory.

        With the set-group-ID bit, new files in it inherit its group, and new directories also the bit. So from then on
        owner and mode are always set explicitly.
        """
        if mode & stat.S_ISGID:
            self.inexact = 0o7777
            self.owner = None

    def clear(self, rel: Rel) -> None:
        """Remove what an earlier entry of this layer has created at ``rel``."""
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
        """Create a directory where a file exists. False if that file is a directory, which stays."""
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
        """Hide what the layers below have at ``rel``, and keep what this layer has there."""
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

    Returns the mode bits that must be set explicitly, because the umask or an access control list may remove them, and
    the owner; None if the owner is not known in advance.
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
