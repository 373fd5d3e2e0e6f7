"""Handlers for the system calls that open or execute a file."""

import errno
import os
import stat
import struct
from contextlib import suppress

from knarr.cri_runtime.syscalls import memory, proc_files
from knarr.cri_runtime.syscalls.creation import Creation
from knarr.cri_runtime.syscalls.files import PROC, Changing, File, Place
from knarr.cri_runtime.syscalls.handlers.arguments import AT_SYMLINK_NOFOLLOW, file_at
from knarr.cri_runtime.syscalls.model import permissions
from knarr.cri_runtime.syscalls.model.credentials import require
from knarr.cri_runtime.syscalls.model.permissions import DAC_OVERRIDE, FOWNER, READ, WRITE
from knarr.cri_runtime.syscalls.programs import check_executable
from knarr.cri_runtime.syscalls.results import NewDescriptor, Result, require_free_descriptor
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.cri_runtime.syscalls.walk import CWD, INT, PROTECTIONS
from knarr.linux.constants import AT_EMPTY_PATH, O_PATH, RESOLVE_IN_ROOT
from knarr.linux.paths import openat2

O_NOATIME, O_TMPFILE = 0o1000000, 0o20000000
_ACCESS_MODE = 0o3
_WITH_PATH = O_PATH | os.O_CLOEXEC | os.O_DIRECTORY | os.O_NOFOLLOW
"""The only flags that have an effect together with O_PATH."""
_REQUIRED_PERMISSIONS = (READ, WRITE, READ | WRITE, READ | WRITE)
"""The permissions that open(2) requires, indexed by the access mode in its flags."""
_OPENS_ALL = DAC_OVERRIDE | FOWNER
_OPEN_HOW = struct.Struct("=3Q")
_RACES_MAX = 1000


def openat(thread: Thread, dirfd: int, address: int, flags: int, mode: int, *_: int) -> Result:
    return _open(thread, dirfd, memory.read_string(thread.tid, address), flags & INT, mode)


def open_restricted(thread: Thread, dirfd: int, address: int, how: int, *_: int) -> Result:
    """Handle openat2(2)."""
    flags, mode, resolve = _OPEN_HOW.unpack(memory.read(thread.tid, how, _OPEN_HOW.size))
    require(flags <= INT and mode <= (0o7777 if flags & (os.O_CREAT | O_TMPFILE) else 0), errno.EINVAL)
    path = memory.read_string(thread.tid, address)
    if not resolve:
        return _open(thread, dirfd, path, flags, mode)
    start = thread.paths.descriptor(thread, dirfd)
    if flags & (os.O_CREAT | O_TMPFILE):
        # If this process creates the file, the kernel never sees the thread's RESOLVE_* flags. Open the path with
        # these flags first, so that the kernel checks them.
        with suppress(FileNotFoundError):
            os.close(openat2(start.fd, os.fsdecode(path), O_PATH | flags & os.O_NOFOLLOW, resolve=resolve))
    return _open(thread, dirfd, path, flags, mode, start if resolve & RESOLVE_IN_ROOT else None)


def _open(thread: Thread, dirfd: int, path: bytes, flags: int, mode: int, root: File | None = None) -> Result:
    if flags & O_PATH:
        flags &= _WITH_PATH
    if flags & os.O_CREAT:
        return _open_or_create(thread, dirfd, path, flags, mode, root)
    if thread.may_skip(_OPENS_ALL) and not (flags & O_TMPFILE or path.endswith(b"status")):
        return None
    follows = not flags & os.O_NOFOLLOW
    if root:
        file = thread.paths.locate(thread, dirfd, path, follows, root).existing()
    else:
        file = thread.paths.find(thread, dirfd, path, follows)
    require(stat.S_ISDIR(file.mode) or not flags & os.O_DIRECTORY, errno.ENOTDIR)
    if flags & O_TMPFILE:
        require(flags & os.O_DIRECTORY and flags & _ACCESS_MODE, errno.EINVAL)
        return _create(thread, Place(file, b".", None, False), flags, mode)
    return thread.files.open(file, flags) if flags & O_PATH else _open_existing(thread, file, flags)


def _open_or_create(thread: Thread, dirfd: int, path: bytes, flags: int, mode: int, root: File | None) -> Result:
    require(not flags & (os.O_DIRECTORY | O_TMPFILE), errno.EINVAL)
    # Another process may create or remove the file between the lookup and the opening. Start again in that case.
    for _ in range(_RACES_MAX):
        place = thread.paths.locate(thread, dirfd, path, not flags & (os.O_NOFOLLOW | os.O_EXCL), root)
        directory, file = place.directory, place.file
        require(not place.has_slash, errno.EISDIR)
        require(not (file and flags & os.O_EXCL), errno.EEXIST)
        require(file or (directory.kind != PROC and directory.st.st_nlink), errno.ENOENT)
        with suppress(FileExistsError, FileNotFoundError):
            if file is None:
                return _create(thread, place, flags, mode)
            require(not stat.S_ISDIR(file.mode), errno.EISDIR)
            permissions.check_reopening(thread.credentials, directory, file, PROTECTIONS)
            return _open_existing(thread, file, flags)
    return -errno.ENOENT


def _open_existing(thread: Thread, file: File, flags: int) -> Result:
    requested = _REQUIRED_PERMISSIONS[flags & _ACCESS_MODE] | (WRITE if flags & os.O_TRUNC else 0)
    require(not stat.S_ISLNK(file.mode), errno.ELOOP)
    require(not (requested & WRITE and stat.S_ISDIR(file.mode)), errno.EISDIR)
    if requested & WRITE and stat.S_ISREG(file.mode):
        with Changing(file):
            permissions.check_access(file.who, file, requested)
    else:
        permissions.check_access(file.who, file, requested)
    require(not flags & O_NOATIME or permissions.acts_as_owner(file.who, file))
    if requested == READ and file.kind == PROC and (text := proc_files.status_of(thread, file)):
        return proc_files.open_text(text, flags)
    return thread.files.open(file, flags)


def _create(thread: Thread, place: Place, flags: int, mode: int) -> Result:
    creation = Creation(thread, place, stat.S_IFREG | mode & 0o7777)
    directory, name = place.directory, place.name

    def undo() -> None:  # another thread has taken the last descriptor in the meantime
        file = None if flags & O_TMPFILE else directory.writable().child(name)
        if file and not file.st.st_size and thread.files.remove(directory, name, file) is None:
            os.unlink(name, dir_fd=directory.fd)

    if not creation.needs_owner and directory.is_direct(name):
        result = thread.files.create(directory, name, flags, stat.S_IMODE(creation.mode))
        if isinstance(result, NewDescriptor):
            result.undo = undo
        return result
    require_free_descriptor(thread.tid)
    with creation.begin() as path:
        make = os.open if flags & O_TMPFILE else thread.files.make_regular
        fd = make(path, flags & 0x7FFFFFFF, stat.S_IMODE(creation.mode_on_disk))
        new = NewDescriptor(fd, flags & ~os.O_TRUNC, undo)  # truncating would clear the set-user-ID bit
        creation.finish(path, fd)
    directory.note_created(fd)
    return thread.files.adopt(directory, new)


def may_wait(thread: Thread, dirfd: int, address: int, flags: int, *_: int) -> bool:
    """Return whether this openat(2) call may block, which is the case if it opens a named pipe without O_NONBLOCK."""
    return not flags & os.O_NONBLOCK and stat.S_ISFIFO(file_at(thread, dirfd, address).mode)


def execveat(thread: Thread, dirfd: int, address: int, argv: int, envp: int, flags: int, *_: int) -> Result:
    thread.is_set_up = True
    thread.after_exec = None
    require(not flags & INT & ~(AT_EMPTY_PATH | AT_SYMLINK_NOFOLLOW), errno.EINVAL)
    name = memory.read_string(thread.tid, address)
    if name or not flags & AT_EMPTY_PATH:
        file = thread.paths.find(thread, dirfd, name, not flags & AT_SYMLINK_NOFOLLOW)
    else:
        file = thread.paths.descriptor(thread, dirfd)
    check_executable(file)
    if not name.startswith(b"/") and dirfd & INT != CWD:
        name = (b"/dev/fd/%d/%s" % (dirfd & INT, name)).removesuffix(b"/")
    return thread.files.execute(file, name, argv, envp)
