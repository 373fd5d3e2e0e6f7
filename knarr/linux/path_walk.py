"""Emulates openat2(2) for kernels that lack it, such as gVisor. Only ``paths.py`` uses this module.

The path is opened one component at a time, and this module resolves symbolic links itself. For "..", it returns to the
parent directory's descriptor, which it has kept open, so a concurrent rename cannot lead outside the root directory.
The magic links in /proc are treated as ordinary symbolic links.
"""

import errno
import os
import stat

from knarr.linux.constants import AT_FDCWD, O_PATH, RESOLVE_BENEATH, RESOLVE_IN_ROOT, RESOLVE_NO_SYMLINKS
from knarr.linux.symlinks import walk_path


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

    def root() -> int:
        if resolve & RESOLVE_BENEATH:
            raise _error(errno.EXDEV, path)
        while len(directories) > 1:
            os.close(directories.pop())
        return directories[0]

    def step(directory: int, name: str, is_last: bool) -> int | str:
        if name == ".." and is_confined:
            if len(directories) > 1:
                os.close(directories.pop())
            elif resolve & RESOLVE_BENEATH:
                raise _error(errno.EXDEV, path)
            name = "."
        elif (follows_last or not is_last) and _is_link(name, directory):
            if resolve & RESOLVE_NO_SYMLINKS:
                raise _error(errno.ELOOP, path)
            return _spell_out_slash(os.readlink(name, dir_fd=directory))
        # With O_DIRECTORY, gVisor would follow a link despite O_NOFOLLOW, so "name/." is opened instead of "name".
        if name != "." and (not is_last or flags & os.O_DIRECTORY):
            directories.append(os.open(name, O_PATH | os.O_NOFOLLOW | os.O_DIRECTORY, dir_fd=directory))
            name = "."
        return os.open(name, flags | os.O_NOFOLLOW, mode, dir_fd=directories[-1]) if is_last else directories[-1]

    try:
        return walk_path(_spell_out_slash(path), root() if path.startswith("/") else directories[0], root, step)
    except OSError as err:
        raise _error(err.errno or errno.EIO, path) from None
    finally:
        for fd in directories:
            os.close(fd)


def _spell_out_slash(path: str) -> str:
    """Append "." to a trailing slash, so that the name before it must be a directory."""
    return f"{path}." if path.endswith("/") else path


def _is_link(name: str, directory: int) -> bool:
    try:
        return stat.S_ISLNK(os.lstat(name, dir_fd=directory).st_mode)
    except FileNotFoundError:
        return False


def _error(code: int, path: str) -> OSError:
    return OSError(code, os.strerror(code), path)
