"""Helpers that the handlers of file-related system calls share. The functions raise OSError."""

import errno
import os
import stat

from knarr.cri_runtime.id_emulation import memory, paths
from knarr.cri_runtime.id_emulation.files import File
from knarr.cri_runtime.id_emulation.model.credentials import Credentials, require
from knarr.cri_runtime.id_emulation.paths import Caller
from knarr.linux.constants import AT_EMPTY_PATH

AT_SYMLINK_NOFOLLOW = 0x100
DESCRIPTOR = 1 << 64
"""A placeholder for a handler's path argument, used for calls such as fchmod(2) that take a descriptor and no path."""


def file_at(thread: Caller, dirfd: int, address: int, flags: int = 0, who: Credentials | None = None) -> File:
    """Return the file that the arguments of a call such as fstatat(2) refer to."""
    if address == DESCRIPTOR:
        require(dirfd & paths.INT != paths.CWD, errno.EBADF)
    elif address or not flags & AT_EMPTY_PATH:
        path = memory.read_string(thread.tid, address)
        if path or not flags & AT_EMPTY_PATH:
            return thread.find(dirfd, path, not flags & AT_SYMLINK_NOFOLLOW, who)
    return thread.descriptor(dirfd, who)


def opened_file_at(thread: Caller, dirfd: int, address: int, flags: int) -> File:
    """Like :func:`file_at`, but fail with EBADF for a descriptor that was opened with O_PATH, as fchmod(2) does."""
    file = file_at(thread, dirfd, address, flags)
    # The link in /proc/PID/fd has no permission bits if the descriptor was opened with O_PATH.
    if address == DESCRIPTOR:
        require(stat.S_IMODE(os.lstat(f"/proc/{thread.tid}/fd/{dirfd & paths.INT}").st_mode), errno.EBADF)
    return file


def place_at(thread: Caller, dirfd: int, address: int) -> paths.Place:
    """Return the directory entry that the arguments of a call such as unlinkat(2) refer to."""
    return thread.locate(dirfd, memory.read_string(thread.tid, address))


class Changing:
    """A context manager that wraps the permission checks for changing a file.

    If a check fails and the file is on a read-only mount, the error is replaced with EROFS, as in the kernel.
    """

    __slots__ = ("_file",)

    def __init__(self, file: File) -> None:
        self._file = file

    def __enter__(self) -> None:
        pass

    def __exit__(self, _: object, err: BaseException | None, __: object) -> None:
        if isinstance(err, PermissionError):
            require(not self._file.is_readonly, errno.EROFS)
