"""Emulates openat2(2) for kernels that lack it, such as gVisor. Only ``paths.py`` uses this module.

The path is opened one component at a time, and this module resolves symbolic links itself. For "..", it returns to the
parent directory's descriptor, which it has kept open, so a concurrent rename cannot lead outside the root directory.
The magic links in /proc are treated as ordinary symbolic links.
"""

import errno
import os
import stat

from knarr.linux.constants import AT_FDCWD, O_PATH, RESOLVE_BENEATH, RESOLVE_IN_ROOT, RESOLVE_NO_SYMLINKS

_LINKS_MAX = 40


def open_path(dirfd: int, path: str, flags: int, mode: int, resolve: int) -> int:
    """Open a path as openat2(2) would. Raises OSError.

    ``resolve`` must include RESOLVE_IN_ROOT, RESOLVE_BENEATH or RESOLVE_NO_SYMLINKS.
    """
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
                # Open "name/." instead, because with O_DIRECTORY, gVisor would follow a link despite O_NOFOLLOW.
                pending.append(".")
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
    """Return the components of a path in reverse order. A leading slash becomes "/", and a trailing one becomes "."."""
    first, *others = path.split("/")
    return [*(name or "." for name in reversed(others)), first or "/"]


def _is_link(name: str, directory: int) -> bool:
    try:
        return stat.S_ISLNK(os.lstat(name, dir_fd=directory).st_mode)
    except FileNotFoundError:
        return False


def _error(code: int, path: str) -> OSError:
    return OSError(code, os.strerror(code), path)
