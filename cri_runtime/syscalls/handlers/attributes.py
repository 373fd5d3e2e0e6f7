"""Handlers for the system calls that change a file's mode, owner, size or times, or use its extended attributes."""

import errno
import os
import stat
import struct
import time

from knarr.cri_runtime.syscalls import memory
from knarr.cri_runtime.syscalls.files import Changing, File
from knarr.cri_runtime.syscalls.handlers.arguments import AT_SYMLINK_NOFOLLOW, DESCRIPTOR, file_at, opened_file_at
from knarr.cri_runtime.syscalls.model import permissions
from knarr.cri_runtime.syscalls.model.credentials import require
from knarr.cri_runtime.syscalls.model.permissions import READ, WRITE
from knarr.cri_runtime.syscalls.results import Result
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.cri_runtime.syscalls.walk import CWD, INT
from knarr.linux import owner_records
from knarr.linux.constants import AT_EMPTY_PATH, AT_FDCWD, MS_RDONLY
from knarr.linux.layer_formats import layer_format

UTIME_NOW, UTIME_OMIT = (1 << 30) - 1, (1 << 30) - 2
TIMESPECS, TIMEVALS, SECONDS = ("=4q", 1), ("=4q", 1000), ("=2q", 0)
"""The memory layouts of the two timestamps that utimensat(2), utimes(2) and utime(2) take.

Each layout is a pair of a ``struct`` format and the unit of the fractional seconds, in nanoseconds. The unit is 0 if
the timestamps are whole seconds.
"""
TIMESPECS_32, TIMEVALS_32, SECONDS_32 = ("=4i", 1), ("=4i", 1000), ("=2i", 0)
_FLAGS = AT_SYMLINK_NOFOLLOW | AT_EMPTY_PATH
_USES_ALL_XATTRS = permissions.DAC_OVERRIDE | permissions.FOWNER | permissions.SETFCAP
_HIDDEN = owner_records.PREFIX.encode()


def fchmodat(thread: Thread, dirfd: int, path: int, mode: int, flags: int, *_: int) -> Result:
    require(not flags & INT & ~_FLAGS, errno.EINVAL)
    file = opened_file_at(thread, dirfd, path, flags)
    require(not stat.S_ISLNK(file.mode), errno.ENOTSUP)
    if not file.keeps_owner:
        return thread.files.forward(thread, "fchmodat", AT_FDCWD, file.writable(), mode & 0o7777)
    with Changing(file):
        mode = permissions.new_mode(thread.credentials, file, mode & 0o7777)
    file.writable().set_mode(mode)
    _note_change(thread, file)
    return 0


def fchownat(thread: Thread, dirfd: int, path: int, uid: int, gid: int, flags: int, *_: int) -> int:
    require(not flags & INT & ~_FLAGS, errno.EINVAL)
    file = opened_file_at(thread, dirfd, path, flags)
    if not file.keeps_owner:  # no owner can be stored for this file, so report success and change nothing
        require(not file.mount_flags & MS_RDONLY, errno.EROFS)
        return 0
    with Changing(file):
        owner, mode = permissions.new_owner(thread.credentials, file, uid & INT, gid & INT)
    file = file.writable()
    # Call chown(2) without changing either ID, for its side effects: the kernel copies the file to the writable layer
    # and removes the file's capabilities.
    os.chown(file.path, -1, -1)
    file.drop_privileges()
    if owner != file.record.owner or file.record.is_open:
        file.set_owner(owner)
    if file.mode & stat.S_ISGID and not stat.S_ISDIR(file.mode):
        file.set_mode(mode)
    _note_change(thread, file)
    return 0


def _note_change(thread: Thread, file: File) -> None:
    if file.is_passable:
        thread.paths.forget_directories()


def truncate(thread: Thread, path: int, length: int, *_: int) -> Result:
    if thread.may_skip(permissions.DAC_OVERRIDE):
        return None
    file = file_at(thread, CWD, path)
    require(stat.S_ISREG(file.mode), errno.EISDIR if stat.S_ISDIR(file.mode) else errno.EINVAL)
    with Changing(file):
        permissions.check_access(thread.credentials, file, WRITE)
    file = file.writable(is_emptied=not length)
    file.drop_privileges()
    return thread.files.forward(thread, "truncate", file, length)


def set_times(thread: Thread, dirfd: int, path: int, address: int, flags: int, layout: tuple[str, int]) -> Result:
    """Handle utimensat(2) and its predecessors."""
    times = _read_times(thread, address, *layout) if address else [(0, UTIME_NOW)] * 2
    fractions = {fraction for _, fraction in times}
    if fractions == {UTIME_OMIT}:
        return 0
    require(path or dirfd & INT != CWD, errno.EFAULT)
    require(not flags & INT & ~(_FLAGS if path else 0), errno.EINVAL)
    file = opened_file_at(thread, dirfd, path or DESCRIPTOR, flags)
    require(all(0 <= fraction < 10**9 for fraction in fractions - {UTIME_NOW, UTIME_OMIT}), errno.EINVAL)
    with Changing(file):
        permissions.check_new_times(thread.credentials, file, fractions == {UTIME_NOW})
    if file.st.st_atime_ns < owner_records.FIRST_TIME_NS or not file.record.is_in_time:
        packed = struct.pack(TIMESPECS[0], *times[0], *times[1])
        flags = AT_SYMLINK_NOFOLLOW if stat.S_ISLNK(file.mode) else 0
        return thread.files.forward(thread, "utimensat", AT_FDCWD, file.writable(), packed, flags)
    seconds, fraction = times[1]
    modified = {UTIME_NOW: time.time_ns(), UTIME_OMIT: file.st.st_mtime_ns}.get(fraction, seconds * 10**9 + fraction)
    # Do not change the access time, because that timestamp encodes this file's emulated owner.
    os.utime(file.writable().path, ns=(file.st.st_atime_ns, modified))
    return 0


def _read_times(thread: Thread, address: int, layout: str, unit_ns: int) -> list[tuple[int, int]]:
    """Read the access time and the modification time from the thread's memory, as pairs of seconds and nanoseconds."""
    numbers = struct.unpack(layout, memory.read(thread.tid, address, struct.calcsize(layout)))
    if not unit_ns:
        return [(seconds, 0) for seconds in numbers]
    return [(numbers[0], numbers[1] * unit_ns), (numbers[2], numbers[3] * unit_ns)]


def use_xattr(thread: Thread, call: str, dirfd: int, path: int, flags: int, address: int, *more: int) -> Result:
    """Handle "getxattr", "setxattr" or "removexattr", or one of their variants such as fgetxattr(2)."""
    is_reading = call == "getxattr"
    name = memory.read_string(thread.tid, address)
    require(not name.startswith(_HIDDEN), errno.ENODATA if is_reading else errno.EPERM)
    if thread.may_skip(_USES_ALL_XATTRS):
        if not is_reading:
            thread.paths.forget_directories()
        return None
    file = opened_file_at(thread, dirfd, path, flags)
    if is_reading:
        permissions.check_xattr(thread.credentials, file, name, READ)
    else:
        with Changing(file):
            permissions.check_xattr(thread.credentials, file, name, WRITE)
        _note_change(thread, file)  # setting an ACL can change the mode
    return thread.files.use_xattr(file, call, name, more[:3])


def list_xattrs(thread: Thread, dirfd: int, path: int, flags: int, address: int, size: int) -> int:
    file = opened_file_at(thread, dirfd, path, flags)
    shown = {layer_format().capability_xattr: "security.capability"}
    names = [os.fsencode(shown.get(name, name)) for name in os.listxattr(file.path)]
    text = b"".join(name + b"\0" for name in names if not name.startswith(_HIDDEN))
    if size and text:
        require(len(text) <= size, errno.ERANGE)
        memory.write(thread.tid, address, text)
    return len(text)
