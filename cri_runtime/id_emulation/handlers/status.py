"""Handlers for the system calls that inspect a file, such as stat(2) and access(2).

The module also checks the permissions for chdir(2), chroot(2) and truncate(2).
"""

import ctypes
import errno
import os
import stat
import struct

from knarr.cri_runtime.id_emulation import memory
from knarr.cri_runtime.id_emulation.files import File, statx
from knarr.cri_runtime.id_emulation.handlers.arguments import AT_SYMLINK_NOFOLLOW, Changing, file_at
from knarr.cri_runtime.id_emulation.model import permissions
from knarr.cri_runtime.id_emulation.model.credentials import mask_of, require
from knarr.cri_runtime.id_emulation.model.permissions import EXECUTE, SEARCHES_ALL, WRITE
from knarr.cri_runtime.id_emulation.mounts import PROC
from knarr.cri_runtime.id_emulation.paths import INT, Caller
from knarr.cri_runtime.linux.ptrace import MACHINE
from knarr.linux.constants import AT_EMPTY_PATH
from knarr.linux.libc import check, prepared_syscall

AT_EACCESS, AT_NO_AUTOMOUNT, AT_STATX_SYNC_TYPE = 0x200, 0x800, 0x6000
_STAT_FLAGS = AT_SYMLINK_NOFOLLOW | AT_EMPTY_PATH | AT_NO_AUTOMOUNT | AT_STATX_SYNC_TYPE
_SYS_CHROOT = mask_of("SYS_CHROOT")

_OWNER = struct.Struct("=II")
_TIME_BYTES = 16
_STAT = (144, 28, 24, 72, 88) if MACHINE == "x86_64" else (128, 24, 16, 72, 88)
"""The size of ``struct stat``, followed by the offsets of ``st_uid``, ``st_mode``, ``st_atim`` and ``st_mtim``."""
_STATX = (256, 20, 28, 64, 112)
_MODE, _IDENTITY, _STATX_INODE, _STATX_DEVICE = map(struct.Struct, ("=H", "=QQ", "=Q", "=II"))
_STAT64 = struct.Struct("<Q4x5IQ4xqIQ6IQ" if MACHINE == "x86_64" else "<Q4x5IQ8xqI4xQ6IQ")
"""The layout of ``struct stat64`` that 32-bit programs use on this CPU architecture."""

_fstat = prepared_syscall("fstat")
_buffer = ctypes.create_string_buffer(256)
_bytes = memoryview(_buffer).cast("B")


def fstatat(thread: Caller, dirfd: int, path: int, result: int, flags: int, *_: int) -> int:
    require(not flags & INT & ~_STAT_FLAGS, errno.EINVAL)
    file = file_at(thread, dirfd, path, flags)
    check(_fstat(file.fd, _buffer), "fstat")
    if identity := file.identity:
        _IDENTITY.pack_into(_buffer, 0, *identity)
    return _report(thread, file, result, *_STAT)


def extended_stat(thread: Caller, dirfd: int, path: int, flags: int, mask: int, result: int, *_: int) -> int:
    require(not flags & INT & ~_STAT_FLAGS, errno.EINVAL)
    file = file_at(thread, dirfd, path, flags)
    check(statx(file.fd, b"", AT_EMPTY_PATH | flags & AT_STATX_SYNC_TYPE, mask & INT, _buffer), "statx")
    if identity := file.identity:
        _STATX_INODE.pack_into(_buffer, 32, identity[1])
        _STATX_DEVICE.pack_into(_buffer, 136, os.major(identity[0]), os.minor(identity[0]))
    return _report(thread, file, result, *_STATX)


def _report(
    thread: Caller, file: File, address: int, size: int, owner: int, mode: int, accessed: int, modified: int
) -> int:
    record = file.record
    _OWNER.pack_into(_buffer, owner, *record.owner)
    if record.mode is not None:
        _MODE.pack_into(_buffer, mode, file.mode)
    if record.is_in_time:
        _bytes[accessed : accessed + _TIME_BYTES] = _bytes[modified : modified + _TIME_BYTES]
    memory.write(thread.tid, address, _bytes[:size])
    return 0


def fstatat64(thread: Caller, dirfd: int, path: int, result: int, flags: int, *_: int) -> int:
    file = file_at(thread, dirfd, path, flags)
    st = file.st
    times_ns = st.st_mtime_ns if file.record.is_in_time else st.st_atime_ns, st.st_mtime_ns, st.st_ctime_ns
    times = [part & INT for time_ns in times_ns for part in divmod(time_ns, 10**9)]
    identity = st.st_dev, st.st_ino & INT, file.mode, st.st_nlink, *file.record.owner, st.st_rdev
    memory.write(
        thread.tid, result, _STAT64.pack(*identity, st.st_size, st.st_blksize, st.st_blocks, *times, st.st_ino)
    )
    return 0


def faccessat(thread: Caller, dirfd: int, path: int, requested: int, flags: int, *_: int) -> None:
    who = thread.credentials if flags & AT_EACCESS else thread.credentials.for_access()
    if not who.effective & permissions.DAC_OVERRIDE and requested & INT <= 0o7:
        file = file_at(thread, dirfd, path, flags, who)
        permissions.check_access(who, file, requested & INT)


def look_up(thread: Caller, dirfd: int, path: int, flags: int = 0) -> None:
    """Handle a system call that only looks up a path, such as readlink(2).

    The thread needs permission to enter each directory in the path, but needs no permission for the file itself.
    """
    if not thread.credentials.effective & SEARCHES_ALL:
        file = file_at(thread, dirfd, path, flags)
        if stat.S_ISLNK(file.mode) and file.kind == PROC and (process := file.process()):
            is_own = process.identity.pid == thread.identity.pid
            require(is_own or permissions.may_inspect(thread.credentials, process.credentials), errno.EACCES)


def add_watch(thread: Caller, dirfd: int, path: int, flags: int) -> None:
    """Handle inotify_add_watch(2)."""
    if not thread.credentials.effective & SEARCHES_ALL:
        permissions.check_access(thread.credentials, file_at(thread, dirfd, path, flags), permissions.READ)


def chdir(thread: Caller, dirfd: int, path: int) -> None:
    if not thread.credentials.effective & SEARCHES_ALL:
        directory = file_at(thread, dirfd, path)
        require(stat.S_ISDIR(directory.mode), errno.ENOTDIR)
        permissions.check_access(thread.credentials, directory, EXECUTE)


def chroot(thread: Caller, dirfd: int, path: int) -> None:
    chdir(thread, dirfd, path)
    if not thread.credentials.effective & _SYS_CHROOT:
        require(stat.S_ISDIR(file_at(thread, dirfd, path).mode), errno.ENOTDIR)
        raise OSError(errno.EPERM, os.strerror(errno.EPERM))


def truncate(thread: Caller, dirfd: int, path: int) -> None:
    if not thread.credentials.effective & permissions.DAC_OVERRIDE:
        file = file_at(thread, dirfd, path)
        if stat.S_ISREG(file.mode):
            with Changing(file):
                permissions.check_access(thread.credentials, file, WRITE)
