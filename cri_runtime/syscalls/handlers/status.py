"""Handlers for the system calls that inspect a file, such as stat(2) and access(2), or that enter a directory."""

import ctypes
import errno
import os
import stat
import struct

from knarr.cri_runtime.linux.ptrace import IS_X86, MACHINE
from knarr.cri_runtime.syscalls import memory
from knarr.cri_runtime.syscalls.files import OWNED, PROC, File
from knarr.cri_runtime.syscalls.handlers.arguments import AT_SYMLINK_NOFOLLOW, DESCRIPTOR, file_at, file_named, path_at
from knarr.cri_runtime.syscalls.model import permissions
from knarr.cri_runtime.syscalls.model.credentials import mask_of, require
from knarr.cri_runtime.syscalls.model.permissions import DAC_OVERRIDE, EXECUTE, READ, WRITE
from knarr.cri_runtime.syscalls.results import Result
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.cri_runtime.syscalls.walk import CWD, INT
from knarr.linux.constants import AT_EMPTY_PATH, AT_FDCWD, MS_NOEXEC, MS_RDONLY
from knarr.linux.libc import check, prepared_syscall
from knarr.linux.owner_records import Record

IN_DONT_FOLLOW = 0x2000000
AT_EACCESS, AT_NO_AUTOMOUNT, AT_STATX_SYNC_TYPE = 0x200, 0x800, 0x6000
_STAT_FLAGS = AT_SYMLINK_NOFOLLOW | AT_EMPTY_PATH | AT_NO_AUTOMOUNT | AT_STATX_SYNC_TYPE
_SYS_CHROOT = mask_of("SYS_CHROOT")

_OWNER = struct.Struct("=II")
_TIME_BYTES = 16
_STAT = (144, 28, 24, 72, 88) if MACHINE == "x86_64" else (128, 24, 16, 72, 88)
"""The size of ``struct stat``, followed by the offsets of ``st_uid``, ``st_mode``, ``st_atim`` and ``st_mtim``."""
_WHOLE_STAT = struct.Struct("=3Q3I4xQ9q24x" if IS_X86 else "=2Q4IQ8xqi4x7q8x")
_STATX = (256, 20, 28, 64, 112)
_MODE, _STATX_INODE, _STATX_DEVICE = map(struct.Struct, ("=H", "=Q", "=II"))
_STAT_SUMMARY = struct.Struct("=QQ8xII72xqq" if MACHINE == "x86_64" else "=QQI4xI76xqq")
_STATX_SUMMARY = struct.Struct("=20xI4xH2xQ56xqI28xII")
"""The fields of the two structures that ``Paths.peek`` needs."""
_STATX_BASIC_STATS = 0x7FF
_STAT64 = struct.Struct("<Q4x5IQ4xqIQ6IQ" if MACHINE == "x86_64" else "<Q4x5IQ8xqI4xQ6IQ")
"""The layout of ``struct stat64`` that 32-bit programs use on this CPU architecture."""

_fstatat, _statx = prepared_syscall("newfstatat"), prepared_syscall("statx")
_buffer = ctypes.create_string_buffer(256)
_bytes = memoryview(_buffer).cast("B")


def fstatat(thread: Thread, dirfd: int, address: int, result: int, flags: int, *_: int) -> int:
    if flags & INT & ~_STAT_FLAGS:
        return -errno.EINVAL
    path = path_at(thread, dirfd, address, flags)
    if thread.is_native and (record := thread.paths.peek(thread, dirfd, path, _peek)):
        memory.write(thread.tid, result, _with_record(record, *_STAT))
    else:
        file = file_named(thread, dirfd, path, flags)
        memory.write(thread.tid, result, file.known_status or _encode_status(file))
    return 0


def _peek(path: bytes, flags: int) -> tuple[int, ...] | None:
    return None if _fstatat(AT_FDCWD, path, _buffer, flags) else _STAT_SUMMARY.unpack_from(_buffer)


def _encode_status(file: File) -> bytes:
    """Return a file's ``struct stat``. The lookup has already read its status, so this needs no system call."""
    st, record = file.st, file.record
    device, inode = file.identity or (st.st_dev, st.st_ino)
    first, second = (st.st_nlink, file.mode) if IS_X86 else (file.mode, st.st_nlink)
    modified = divmod(st.st_mtime_ns, 10**9)
    accessed = modified if record.is_in_time else divmod(st.st_atime_ns, 10**9)
    sizes = st.st_rdev, st.st_size, st.st_blksize, st.st_blocks
    status = _WHOLE_STAT.pack(
        device, inode, first, second, *record.owner, *sizes, *accessed, *modified, *divmod(st.st_ctime_ns, 10**9)
    )
    file.note_status(status)
    return status


def extended_stat(thread: Thread, dirfd: int, address: int, flags: int, mask: int, result: int, *_: int) -> int:
    require(not flags & INT & ~_STAT_FLAGS, errno.EINVAL)
    options = AT_NO_AUTOMOUNT | flags & AT_STATX_SYNC_TYPE

    def peek(path: bytes, lookup: int) -> tuple[int, ...] | None:
        if _statx(AT_FDCWD, path, lookup | options, mask & INT | _STATX_BASIC_STATS, _buffer):
            return None
        uid, mode, inode, seconds, nanoseconds, major, minor = _STATX_SUMMARY.unpack_from(_buffer)
        return os.makedev(major, minor), inode, mode, uid, seconds, nanoseconds

    path = path_at(thread, dirfd, address, flags)
    if not (record := thread.paths.peek(thread, dirfd, path, peek)):
        file = file_named(thread, dirfd, path, flags)
        directory, name, lookup = file.for_stat()
        check(_statx(directory, name, lookup | options, mask & INT, _buffer), "statx")
        if identity := file.identity:
            _STATX_INODE.pack_into(_buffer, 32, identity[1])
            _STATX_DEVICE.pack_into(_buffer, 136, os.major(identity[0]), os.minor(identity[0]))
        record = file.record
    memory.write(thread.tid, result, _with_record(record, *_STATX))
    return 0


def _with_record(record: Record, size: int, owner: int, mode: int, accessed: int, modified: int) -> memoryview:
    """Apply a file's owner record to the structure in the buffer, and return that structure."""
    _OWNER.pack_into(_buffer, owner, *record.owner)
    if record.mode is not None:
        _MODE.pack_into(_buffer, mode, record.mode_of(_MODE.unpack_from(_buffer, mode)[0]))
    if record.is_in_time:
        _bytes[accessed : accessed + _TIME_BYTES] = _bytes[modified : modified + _TIME_BYTES]
    return _bytes[:size]


def fstatat64(thread: Thread, dirfd: int, path: int, result: int, flags: int, *_: int) -> int:
    file = file_at(thread, dirfd, path, flags)
    st = file.st
    times_ns = st.st_mtime_ns if file.record.is_in_time else st.st_atime_ns, st.st_mtime_ns, st.st_ctime_ns
    times = [part & INT for time_ns in times_ns for part in divmod(time_ns, 10**9)]
    identity = st.st_dev, st.st_ino & INT, file.mode, st.st_nlink, *file.record.owner, st.st_rdev
    memory.write(
        thread.tid, result, _STAT64.pack(*identity, st.st_size, st.st_blksize, st.st_blocks, *times, st.st_ino)
    )
    return 0


def faccessat(thread: Thread, dirfd: int, path: int, requested: int, flags: int, *_: int) -> Result:
    who = thread.credentials if flags & AT_EACCESS else thread.credentials.for_access()
    if thread.is_native and who.effective & DAC_OVERRIDE:
        return None
    requested &= INT
    require(requested <= 0o7 and not flags & INT & ~(AT_EACCESS | AT_SYMLINK_NOFOLLOW | AT_EMPTY_PATH), errno.EINVAL)
    file = file_at(thread, dirfd, path, flags, who)
    kind = stat.S_IFMT(file.mode)
    require(not (requested & EXECUTE and kind == stat.S_IFREG and file.mount_flags & MS_NOEXEC), errno.EACCES)
    permissions.check_access(who, file, requested)
    if requested & WRITE and kind in (stat.S_IFREG, stat.S_IFDIR):
        require(not file.mount_flags & MS_RDONLY, errno.EROFS)
    is_emulated = file.keeps_owner and file.kind != OWNED
    require(is_emulated or not requested or os.access(file.path, requested), errno.EACCES)
    return 0


def readlinkat(thread: Thread, dirfd: int, address: int, result: int, size: int, *_: int) -> Result:
    if thread.may_skip(DAC_OVERRIDE):
        return None
    require(0 < size & INT < 2**31, errno.EINVAL)
    path = memory.read_string(thread.tid, address)
    file = thread.paths.find(thread, dirfd, path, False) if path else thread.paths.descriptor(thread, dirfd)
    if not stat.S_ISLNK(file.mode):  # realpath(3) gets this result for most directories, so avoid an exception
        return -errno.EINVAL if path else -errno.ENOENT
    if file.kind == PROC and (process := thread.relative(file.process_id())):
        file.check_inspection(process)
    return thread.files.report_link(file, result, size & INT)


def statfs(thread: Thread, dirfd: int, path: int, result: int) -> Result:
    return None if thread.may_skip(DAC_OVERRIDE) else thread.files.report_usage(file_at(thread, dirfd, path), result)


def add_watch(thread: Thread, fd: int, path: int, mask: int, *_: int) -> Result:
    """Handle inotify_add_watch(2)."""
    if thread.may_skip(DAC_OVERRIDE):
        return None
    file = file_at(thread, CWD, path, AT_SYMLINK_NOFOLLOW if mask & IN_DONT_FOLLOW else 0)
    permissions.check_access(thread.credentials, file, READ)
    return thread.files.watch(file, fd, mask)


def chdir(thread: Thread, dirfd: int, path: int) -> Result:
    if thread.may_skip(DAC_OVERRIDE):
        return None
    directory = _entered(thread, dirfd, path)
    directory.note_entered()
    return None if path == DESCRIPTOR else thread.files.forward(thread, "chdir", directory)


def chroot(thread: Thread, path: int, *_: int) -> Result:
    directory = _entered(thread, CWD, path)
    require(thread.credentials.effective & _SYS_CHROOT)
    return thread.paths.change_root(directory)


def _entered(thread: Thread, dirfd: int, path: int) -> File:
    directory = file_at(thread, dirfd, path)
    require(stat.S_ISDIR(directory.mode), errno.ENOTDIR)
    permissions.check_access(thread.credentials, directory, EXECUTE)
    return directory
