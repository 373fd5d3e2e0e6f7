"""Handlers for the system calls that create, remove and rename directory entries. They check in the kernel's order."""

import errno
import os
import stat

from knarr.cri_runtime.syscalls import memory
from knarr.cri_runtime.syscalls.creation import Creation
from knarr.cri_runtime.syscalls.files import Changing, File, Place
from knarr.cri_runtime.syscalls.handlers.arguments import AT_SYMLINK_NOFOLLOW, file_at, place_at
from knarr.cri_runtime.syscalls.model import permissions
from knarr.cri_runtime.syscalls.model.credentials import Credentials, require
from knarr.cri_runtime.syscalls.model.permissions import DAC_OVERRIDE, EXECUTE, FOWNER, WRITE
from knarr.cri_runtime.syscalls.results import Result
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.cri_runtime.syscalls.walk import INT, PROTECTIONS
from knarr.linux.constants import AT_EMPTY_PATH

AT_REMOVEDIR, AT_SYMLINK_FOLLOW = 0x200, 0x400
RENAME_NOREPLACE, RENAME_EXCHANGE = 1, 2
_CHANGES_ALL = DAC_OVERRIDE | FOWNER
"""A thread that has both of these capabilities may create, remove and rename entries in any directory."""
_DOTS = (b".", b"..")


def mkdirat(thread: Thread, dirfd: int, path: int, mode: int, *_: int) -> Result:
    return Creation(thread, place_at(thread, dirfd, path), stat.S_IFDIR | mode & 0o1777).run(os.mkdir)


def mknodat(thread: Thread, dirfd: int, path: int, mode: int, *_: int) -> Result:
    kind = stat.S_IFMT(mode & 0xFFFF) or stat.S_IFREG
    is_device = kind in (stat.S_IFCHR, stat.S_IFBLK)
    require(kind != stat.S_IFDIR)
    require(is_device or kind in (stat.S_IFREG, stat.S_IFIFO, stat.S_IFSOCK), errno.EINVAL)
    creation = Creation(thread, place_at(thread, dirfd, path), kind | mode & 0o7777)
    if not is_device:
        return creation.run(os.mknod)
    require(thread.is_native)  # in a user namespace, the kernel refuses every device but a whiteout
    return None


def symlinkat(thread: Thread, target: int, dirfd: int, path: int, *_: int) -> Result:
    text = memory.read_string(thread.tid, target)
    require(text, errno.ENOENT)
    return Creation(thread, place_at(thread, dirfd, path), stat.S_IFLNK).run(lambda link, _: os.symlink(text, link))


def linkat(thread: Thread, old_dirfd: int, old: int, dirfd: int, path: int, flags: int, *_: int) -> Result:
    if thread.may_skip(_CHANGES_ALL):
        return None
    require(not flags & INT & ~(AT_EMPTY_PATH | AT_SYMLINK_FOLLOW), errno.EINVAL)
    lookup = flags & AT_EMPTY_PATH | (0 if flags & AT_SYMLINK_FOLLOW else AT_SYMLINK_NOFOLLOW)
    file = file_at(thread, old_dirfd, old, lookup)
    place = place_at(thread, dirfd, path)
    require(place.file is None, errno.EEXIST)
    require(not place.has_slash, errno.ENOENT)
    with Changing(place.directory):
        require(file.is_in_mount_of(place.directory), errno.EXDEV)
        permissions.check_linking(thread.credentials, file, PROTECTIONS)
        permissions.check_access(thread.credentials, place.directory, WRITE | EXECUTE)
        require(not stat.S_ISDIR(file.mode))
    return thread.files.link(file, place.directory, place.name)


def unlinkat(thread: Thread, dirfd: int, path: int, flags: int, *_: int) -> Result:
    removes_directory = bool(flags & AT_REMOVEDIR)
    if thread.may_skip(_CHANGES_ALL):
        if removes_directory:
            thread.paths.forget_directories()
        return None
    require(not flags & INT & ~AT_REMOVEDIR, errno.EINVAL)
    place = place_at(thread, dirfd, path)
    if place.name in _DOTS:
        require(removes_directory, errno.EISDIR)
        raise OSError(errno.EINVAL if place.name == b"." else errno.ENOTEMPTY, "not a name")
    with Changing(place.directory):
        file = place.existing()
        is_directory = stat.S_ISDIR(file.mode)
        require(removes_directory or not place.has_slash, errno.EISDIR)
        permissions.check_removal(thread.credentials, place.directory, file)
        require(is_directory == removes_directory, errno.EISDIR if is_directory else errno.ENOTDIR)
    if file.is_passable:
        thread.paths.forget_directories()
    return thread.files.remove(place.directory, place.name, file)


def renameat(thread: Thread, old_dirfd: int, old_path: int, dirfd: int, path: int, flags: int, *_: int) -> Result:
    if thread.may_skip(_CHANGES_ALL):
        thread.paths.forget_directories()
        return None
    flags &= INT
    require(flags in (0, RENAME_NOREPLACE, RENAME_EXCHANGE), errno.EINVAL)
    old, new = place_at(thread, old_dirfd, old_path), place_at(thread, dirfd, path)
    require(old.directory.is_in_mount_of(new.directory), errno.EXDEV)
    require(old.name not in _DOTS, errno.EBUSY)
    require(new.name not in _DOTS, errno.EEXIST if flags == RENAME_NOREPLACE else errno.EBUSY)
    with Changing(old.directory):
        file = _check_names(old, new, flags)
        if new.file and os.path.samestat(file.st, new.file.st):
            return 0
        _check_move(thread.credentials, old.directory, file, new, flags == RENAME_EXCHANGE)
    if file.is_passable or (new.file and new.file.is_passable):
        thread.paths.forget_directories()
    return thread.files.rename(old.directory, file, new.directory, new.name, new.file, flags)


def _check_names(old: Place, new: Place, flags: int) -> File:
    """Check that the two entries of a rename make sense together, and return the file that moves."""
    require(old.file, errno.ENOENT)
    require(not (new.file and flags == RENAME_NOREPLACE), errno.EEXIST)
    if flags == RENAME_EXCHANGE:
        new.existing()
    file = old.existing()
    if stat.S_ISDIR(file.mode):
        require(not new.directory.is_below(file), errno.EINVAL)
    else:
        require(flags == RENAME_EXCHANGE or not new.has_slash, errno.ENOTDIR)
    if new.file and stat.S_ISDIR(new.file.mode):
        require(not old.directory.is_below(new.file), errno.EINVAL if flags == RENAME_EXCHANGE else errno.ENOTEMPTY)
    return file


def _check_move(who: Credentials, directory: File, file: File, new: Place, is_exchange: bool) -> None:
    permissions.check_removal(who, directory, file)
    if new.file is None:
        permissions.check_access(who, new.directory, WRITE | EXECUTE)
    else:
        permissions.check_removal(who, new.directory, new.file)
        is_directory = stat.S_ISDIR(file.mode)
        is_alike = is_directory == stat.S_ISDIR(new.file.mode)
        require(is_exchange or is_alike, errno.ENOTDIR if is_directory else errno.EISDIR)
    # Moving a directory to another parent changes its ".." entry, which requires write permission.
    if not os.path.samestat(directory.st, new.directory.st):
        for moved in (file, new.file) if new.file and is_exchange else (file,):
            if stat.S_ISDIR(moved.mode):
                permissions.check_access(who, moved, WRITE)
