"""Decodes the arguments that several system calls have. The functions raise OSError."""

import errno
import os
import stat

from knarr.cri_runtime.syscalls import memory
from knarr.cri_runtime.syscalls.files import File, Place
from knarr.cri_runtime.syscalls.model.credentials import Credentials, require
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.cri_runtime.syscalls.walk import CWD, INT
from knarr.linux.constants import AT_EMPTY_PATH

AT_SYMLINK_NOFOLLOW = 0x100
DESCRIPTOR = 1 << 64
"""A placeholder for a handler's path argument, used for calls such as fchmod(2) that take a descriptor and no path."""


def signed(register: int) -> int:
    """Convert the unsigned contents of a register to a signed C ``int``."""
    return (register + 2**31) % 2**32 - 2**31


def path_at(thread: Thread, dirfd: int, address: int, flags: int) -> bytes | None:
    """Return the path in a call such as fstatat(2), or None if the call refers to the descriptor ``dirfd`` itself."""
    if address == DESCRIPTOR:
        require(dirfd & INT != CWD, errno.EBADF)
        return None
    if flags & AT_EMPTY_PATH:
        return (address and memory.read_string(thread.tid, address)) or None
    return memory.read_string(thread.tid, address)


def file_named(thread: Thread, dirfd: int, path: bytes | None, flags: int, who: Credentials | None = None) -> File:
    """Return the file that a result of :func:`path_at` refers to."""
    if path is None:
        return thread.paths.descriptor(thread, dirfd, who)
    return thread.paths.find(thread, dirfd, path, not flags & AT_SYMLINK_NOFOLLOW, who)


def file_at(thread: Thread, dirfd: int, address: int, flags: int = 0, who: Credentials | None = None) -> File:
    """Return the file that the arguments of a call such as fstatat(2) refer to."""
    return file_named(thread, dirfd, path_at(thread, dirfd, address, flags), flags, who)


def opened_file_at(thread: Thread, dirfd: int, address: int, flags: int) -> File:
    """Like :func:`file_at`, but fail with EBADF for a descriptor that was opened with O_PATH, as fchmod(2) does."""
    file = file_at(thread, dirfd, address, flags)
    require(not (address == DESCRIPTOR and is_only_path(thread, dirfd)), errno.EBADF)
    return file


def is_only_path(thread: Thread, fd: int) -> bool:
    """Return whether a descriptor was opened with O_PATH, in which case its link in /proc has no permission bits."""
    return not stat.S_IMODE(os.lstat(f"/proc/{thread.tid}/fd/{fd & INT}").st_mode)


def place_at(thread: Thread, dirfd: int, address: int) -> Place:
    """Return the directory entry that the arguments of a call such as unlinkat(2) refer to."""
    return thread.paths.locate(thread, dirfd, memory.read_string(thread.tid, address))
