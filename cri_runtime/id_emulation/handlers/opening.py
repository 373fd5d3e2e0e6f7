"""Handlers for the system calls that open or execute a file."""

import errno
import os
import stat
import struct
from contextlib import suppress

from knarr.cri_runtime.id_emulation import memory, paths
from knarr.cri_runtime.id_emulation.descriptors import NewDescriptor, require_free_descriptor
from knarr.cri_runtime.id_emulation.files import File
from knarr.cri_runtime.id_emulation.handlers import processes
from knarr.cri_runtime.id_emulation.handlers.arguments import Changing, file_at
from knarr.cri_runtime.id_emulation.handlers.entries import plan_creation
from knarr.cri_runtime.id_emulation.model import permissions
from knarr.cri_runtime.id_emulation.model.credentials import Program, require
from knarr.cri_runtime.id_emulation.model.permissions import DAC_OVERRIDE, EXECUTE, FOWNER, READ, WRITE
from knarr.cri_runtime.id_emulation.mounts import PROC
from knarr.cri_runtime.id_emulation.paths import INT, Caller, Place
from knarr.linux import procfs
from knarr.linux.constants import O_PATH, RESOLVE_IN_ROOT
from knarr.linux.owner_records import CAPABILITIES
from knarr.linux.paths import Held, openat2

O_NOATIME, _O_TMPFILE = 0o1000000, 0o20000000
_ACCESS_MODE = 0o3
_REQUIRED_PERMISSIONS = (READ, WRITE, READ | WRITE, READ | WRITE)
"""The permissions that open(2) requires, indexed by the access mode in its flags."""
_OPENS_ALL = DAC_OVERRIDE | FOWNER
_OPEN_HOW = struct.Struct("=3Q")
_SET_IDS = stat.S_ISUID | stat.S_ISGID


def openat(thread: Caller, dirfd: int, address: int, flags: int, mode: int, *_: int) -> NewDescriptor | None:
    return _open(thread, dirfd, memory.read_string(thread.tid, address), flags & INT, mode)


def open_restricted(thread: Caller, dirfd: int, address: int, how: int, *_: int) -> NewDescriptor | None:
    """Handle openat2(2)."""
    flags, mode, resolve = _OPEN_HOW.unpack(memory.read(thread.tid, how, _OPEN_HOW.size))
    require(flags <= INT and mode <= (0o7777 if flags & (os.O_CREAT | _O_TMPFILE) else 0), errno.EINVAL)
    path = memory.read_string(thread.tid, address)
    if not resolve:
        return _open(thread, dirfd, path, flags, mode)
    start = thread.descriptor(dirfd)
    if flags & (os.O_CREAT | _O_TMPFILE):
        # If the emulator creates the file itself, the kernel never sees the thread's RESOLVE_* flags. Open the path
        # with these flags first, so that the kernel checks them.
        with suppress(FileNotFoundError):
            os.close(openat2(start.fd, os.fsdecode(path), O_PATH | flags & os.O_NOFOLLOW, resolve=resolve))
    return _open(thread, dirfd, path, flags, mode, start if resolve & RESOLVE_IN_ROOT else None)


def _open(
    thread: Caller, dirfd: int, path: bytes, flags: int, mode: int, root: File | None = None
) -> NewDescriptor | None:
    who = thread.credentials
    may_create = flags & (os.O_CREAT | _O_TMPFILE) and not flags & O_PATH
    is_status = path.endswith(b"status")
    if not (may_create or is_status) and who.effective & _OPENS_ALL == _OPENS_ALL:
        return None
    follows = not flags & os.O_NOFOLLOW
    if may_create and flags & os.O_CREAT:
        require(not flags & os.O_DIRECTORY, errno.EINVAL)
        place = thread.locate(dirfd, path, follows and not flags & os.O_EXCL, root=root)
        require(not place.has_slash, errno.EISDIR)
        if place.file is None:
            try:
                return _create(thread, place, flags, mode)
            except FileExistsError:  # another process has just created the file
                return _open(thread, dirfd, path, flags, mode, root)
        file = place.file
        if flags & os.O_EXCL or stat.S_ISDIR(file.mode):
            return None
        permissions.check_reopening(who, place.directory, file, paths.PROTECTIONS)
    elif root:
        file = thread.locate(dirfd, path, follows, root=root).existing()
    else:
        file = thread.find(dirfd, path, follows)
    if flags & O_PATH:
        return None
    if flags & _O_TMPFILE:
        require(stat.S_ISDIR(file.mode), errno.ENOTDIR)
        return _create(thread, Place(file, b".", None, False), flags, mode)
    check_opening(file, flags)
    if is_status and file.kind == PROC and not flags & _ACCESS_MODE:
        return processes.open_status(file, bool(flags & os.O_CLOEXEC))
    return None


def check_opening(file: File, flags: int) -> None:
    """Raise OSError unless the calling thread may open an existing file with the given open(2) ``flags``."""
    requested = _REQUIRED_PERMISSIONS[flags & _ACCESS_MODE] | (WRITE if flags & os.O_TRUNC else 0)
    is_directory = stat.S_ISDIR(file.mode)
    if stat.S_ISLNK(file.mode) or (requested & WRITE if is_directory else flags & os.O_DIRECTORY):
        return  # the kernel rejects these cases before it checks permissions
    if requested & WRITE and stat.S_ISREG(file.mode):
        with Changing(file):
            permissions.check_access(file.who, file, requested)
    else:
        permissions.check_access(file.who, file, requested)
    require(not flags & O_NOATIME or permissions.acts_as_owner(file.who, file))


def _create(thread: Caller, place: Place, flags: int, mode: int) -> NewDescriptor | None:
    if (plan := plan_creation(thread, place.directory, mode & 0o7777)) is None:
        return None
    owner, mode = plan
    is_named = not flags & _O_TMPFILE
    require_free_descriptor(thread.tid)
    fd = os.open(place.name, flags & 0x7FFFFFFF | (os.O_EXCL if is_named else 0), mode, dir_fd=place.directory.fd)
    file = File(fd, thread, thread.credentials)

    def undo() -> None:
        if is_named:
            os.unlink(place.name, dir_fd=place.directory.fd)

    try:
        file.set_owner(owner)
    except OSError:  # the disk is full, so remove the file instead of leaving it with the wrong owner
        undo()
        raise
    return NewDescriptor(os.dup(fd), bool(flags & os.O_CLOEXEC), undo)


def may_wait(thread: Caller, dirfd: int, address: int, flags: int, *_: int) -> bool:
    """Return whether this openat(2) call may block, which is the case if it opens a named pipe without O_NONBLOCK."""
    return not flags & os.O_NONBLOCK and stat.S_ISFIFO(file_at(thread, dirfd, address).mode)


def execveat(thread: Caller, dirfd: int, path: int, flags: int) -> None:
    who = thread.credentials
    thread.is_set_up = True
    thread.after_exec = None
    file = file_at(thread, dirfd, path, flags)
    if not stat.S_ISREG(file.mode):
        return
    permissions.check_access(who, file, EXECUTE)
    if not thread.is_traced:
        thread.table.adopt_relatives(thread)
        thread.image = procfs.read(thread.tid, "auxv")
    thread.after_exec = who.execute(privileges_of(file))


def privileges_of(file: File) -> Program:
    """Return the privileges that a thread gains by executing a file: setuid, setgid and file capabilities."""
    capabilities = b""
    if CAPABILITIES in file.xattrs():
        capabilities = os.getxattr(file.path, CAPABILITIES)
    if not (capabilities or file.mode & _SET_IDS) or not file.keeps_owner or file.mount_flags & os.ST_NOSUID:
        return Program()
    with Held(os.open(file.path, os.O_RDONLY)) as opened:
        is_script = os.read(opened, 2) == b"#!"
    return Program() if is_script else Program(file.mode, file.record.owner, capabilities)
