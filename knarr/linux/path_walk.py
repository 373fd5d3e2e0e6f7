"""Resolves a path as openat2(2) does, for kernels that lack that call, such as gVisor. Only ``paths.py`` uses it.

The kernel only ever opens a single name, and never follows a link. ".." returns to a directory that is still open, so
a concurrent rename cannot lead out of the root either. A link in /proc is treated like any other link.
"""

import errno
import os
import stat

from knarr.linux.constants import AT_FDCWD, O_PATH, RESOLVE_BENEATH, RESOLVE_IN_ROOT, RESOLVE_NO_SYMLINKS

_LINKS_MAX = 40


def open_path(dirfd: int, path: str, flags: int, mode: int, resolve: int) -> int:
    """Open a path. ``resolve`` must confine it to ``dirfd``, or forbid links. Raises OSError."""
    if not path:
        raise _error(errno.ENOENT, path)
    is_confined = resolve & (RESOLVE_IN_ROOT | RESOLVE_BENEATH)
    if not (is_confined or resolve & RESOLVE_NO_SYMLINKS):
        raise _error(errno.ENOSYS, path)
    start = "/" if path.startswith("/") and not is_confined else "."
    directories = [os.open(start, O_PATH, dir_fd=None if dirfd == AT_FDCWD else dirfd)]
    follows_last = not (flags & os.O_NOFOLLOW or (flags & os.O_CREAT and flags & os.O_EXCL))
    pending = _reversed_names(path)
    links = 0
    try:
        while True:
            name = pending.pop()
            if name == "/" or (name == ".." and is_confined):
                if resolve & RESOLVE_BENEATH and (name == "/" or len(directories) == 1):
                    raise _error(errno.EXDEV, path)
                for _ in directories[1:] if name == "/" else directories[1:][-1:]:
                    os.close(directories.pop())
                name = "."
            elif (pending or follows_last) and _is_link(name, directories[-1]):
                if resolve & RESOLVE_NO_SYMLINKS or (links := links + 1) > _LINKS_MAX:
                    raise _error(errno.ELOOP, path)
                pending += _reversed_names(os.readlink(name, dir_fd=directories[-1]))
                continue
            if not pending and name != "." and flags & os.O_DIRECTORY:
                pending.append(".")  # with this flag, gVisor would follow a link despite O_NOFOLLOW
            if not pending:
                return os.open(name, flags | os.O_NOFOLLOW, mode, dir_fd=directories[-1])
            if name != ".":
                directories.append(os.open(name, O_PATH | os.O_NOFOLLOW | os.O_DIRECTORY, dir_fd=directories[-1]))
    except OSError as err:
        raise _error(err.errno or errno.EIO, path) from None
    finally:
        for fd in directories:
            os.close(fd)


def _reversed_names(path: str) -> list[str]:
    """Split a path. A leading slash becomes the name "/", and a trailing one becomes "."."""
    first, *others = path.split("/")
    return [*(name or "." for name in reversed(others)), first or "/"]


def _is_link(name: str, directory: int) -> bool:
    try:
        return stat.S_ISLNK(os.lstat(name, dir_fd=directory).st_mode)
    except FileNotFoundError:
        return False


def _error(code: int, path: str) -> OSError:
    return OSError(code, os.strerror(code), path)
