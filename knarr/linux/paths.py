"""Opens paths inside an image's root directory with openat2(2), so that symlinks cannot escape it."""

import ctypes
import errno
import os
import stat

from knarr.linux.constants import AT_FDCWD, O_PATH, RESOLVE_IN_ROOT, RESOLVE_NO_MAGICLINKS, RESOLVE_NO_SYMLINKS
from knarr.linux.libc import syscall
lazy from knarr.linux import path_walk

_SAFE = RESOLVE_IN_ROOT | RESOLVE_NO_MAGICLINKS


class _OpenHow(ctypes.Structure):
    _fields_ = [("flags", ctypes.c_uint64), ("mode", ctypes.c_uint64), ("resolve", ctypes.c_uint64)]


class Held:
    """A context manager that closes a file descriptor at the end of the block."""

    def __init__(self, fd: int) -> None:
        self.fd = fd

    def __enter__(self) -> int:
        return self.fd

    def __exit__(self, *_: object) -> None:
        os.close(self.fd)


def openat2(dirfd: int, path: str, flags: int, mode: int = 0, resolve: int = _SAFE) -> int:
    """Open a path with openat2(2). By default, ``/``, ``..`` and symlinks cannot escape ``dirfd``. Raises OSError."""
    how = _OpenHow(flags | os.O_CLOEXEC, mode, resolve)
    while True:
        try:
            return syscall("openat2", dirfd, os.fsencode(path), ctypes.byref(how), ctypes.sizeof(how), subject=path)
        except BlockingIOError:  # EAGAIN: a rename raced with ".." (see openat2(2)); retry
            continue
        except OSError as err:
            if err.errno != errno.ENOSYS:
                raise
        return path_walk.open_path(dirfd, path, flags, mode, resolve)


def open_plain(path: str) -> int:
    """Open an absolute, already resolved path with O_PATH. Raises OSError, with ELOOP if it now contains a symlink."""
    return openat2(AT_FDCWD, path, O_PATH, resolve=RESOLVE_NO_SYMLINKS)


def ensure(root: int, path: str, mode: int = 0o755, is_file: bool = False) -> int:
    """Open ``path`` inside ``root`` with O_PATH, creating it and its parents if needed. Raises OSError.

    The last component is created as a file if ``is_file`` is set, and otherwise as a directory. For a dangling symlink,
    its target is created, also inside ``root``.
    """
    try:
        return openat2(root, path, O_PATH)
    except FileNotFoundError:
        pass
    parent_path, name = os.path.split(path.rstrip("/"))
    parent = ensure(root, parent_path or "/", mode)
    try:
        return _create(root, parent, parent_path, name, mode, is_file)
    finally:
        os.close(parent)


def _create(root: int, parent: int, parent_path: str, name: str, mode: int, is_file: bool) -> int:
    try:
        if is_file:
            os.close(os.open(name, os.O_CREAT | os.O_EXCL | os.O_WRONLY | os.O_CLOEXEC, 0o644, dir_fd=parent))
        else:
            os.mkdir(name, mode, dir_fd=parent)
    except FileExistsError:
        if not stat.S_ISLNK(os.stat(name, dir_fd=parent, follow_symlinks=False).st_mode):
            return openat2(root, os.path.join(parent_path, name), O_PATH)
        return ensure(root, _follow(parent, parent_path, name), mode, is_file)
    return os.open(name, O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=parent)


def _follow(parent: int, parent_path: str, name: str) -> str:
    """Return the target of the dangling link ``name`` as a path from the root. Rejects a link to itself."""
    target = os.path.normpath(os.path.join("/", parent_path, os.readlink(name, dir_fd=parent)))
    if target == os.path.normpath(os.path.join("/", parent_path, name)):
        raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), target)
    return target
