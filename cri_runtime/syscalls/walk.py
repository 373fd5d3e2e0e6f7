"""Resolves the path in a thread's system call, and checks that the thread may enter each directory on the way.

The process that handles the call can access files outside the container. To keep a symbolic link from leading there, it
follows links itself, relative to the thread's root directory. See path_resolution(7).
"""

import errno
import os
import stat
from collections.abc import Callable

from knarr.cri_runtime.syscalls.files import PROC, File, Place
from knarr.cri_runtime.syscalls.model import permissions
from knarr.cri_runtime.syscalls.model.permissions import EXECUTE, Protections
from knarr.linux import procfs
from knarr.linux.symlinks import LINKS_MAX, walk_path

INT = 0xFFFFFFFF
"""The mask that extracts a C ``int`` argument from a 64-bit register, whose upper half may contain garbage."""
CWD = -100 & INT
"""The value of AT_FDCWD, which makes a path relative to the working directory."""
_OPEN_DIRECTORY = stat.S_IFDIR | 0o111
_TYPE_AND_SEARCH = 0o170111


def _read_protections() -> Protections:
    try:
        return Protections(*(int(procfs.read("", f"sys/fs/protected_{name}")) for name in Protections.NAMES))
    except OSError:
        # Older kernels let only the host's root read these settings. Assume the values that systemd sets.
        return Protections(hardlinks=1, symlinks=1, regular=1, fifos=1)


PROTECTIONS = _read_protections()


class Walk:
    """The resolution of one path. ``root`` returns the thread's root directory."""

    __slots__ = ("_follows", "_has_slash", "_place", "_root", "links")

    def __init__(self, root: Callable[[], File]) -> None:
        self._root = root
        self.links = 0
        """How many links have been followed."""

    def run(self, start: File, path: bytes, follows: bool) -> Place:
        """Return the entry that ``path`` leads to. Raises OSError with the error for the thread's system call."""
        self._follows = follows
        self._has_slash = path.endswith(b"/")
        walk_path(path, start, self._root, self._step)
        return self._place

    def _step(self, directory: File, name: bytes, is_last: bool) -> File | bytes:
        if directory.mode & _TYPE_AND_SEARCH != _OPEN_DIRECTORY:
            if not stat.S_ISDIR(directory.mode):
                raise OSError(errno.ENOTDIR, "not a directory")
            permissions.check_access(directory.who, directory, EXECUTE)
        stays = name == b"." or (name == b".." and self._is_root(directory))
        file = directory if stays else directory.child(name)
        if file and stat.S_ISLNK(file.mode) and (self._follows or not is_last):
            self.links += 1
            if self.links > LINKS_MAX:
                raise OSError(errno.ELOOP, "too many links")
            if is_last:
                permissions.check_following(directory.who, directory, file, PROTECTIONS)
            if file.kind != PROC or directory.is_top_of_proc:
                target = file.read_link()
                self._has_slash |= is_last and target.endswith(b"/")
                return target
            file = directory.jump(name)
        if is_last:
            self._place = Place(directory, name, file, self._has_slash)
        elif file is None:
            raise OSError(errno.ENOENT, "no such directory")
        return file or directory

    def _is_root(self, directory: File) -> bool:
        root = self._root()
        return os.path.samestat(directory.st, root.st) and directory.is_in_mount_of(root)
