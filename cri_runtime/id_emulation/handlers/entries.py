"""Handlers for the system calls that create, remove and rename directory entries.

If an emulated owner must be stored for a new file, the emulator creates the file itself. That way, no thread can see
the file before the file has the right owner.
"""

import errno
import os
import stat
from collections.abc import Callable

from knarr.cri_runtime.id_emulation import memory, paths
from knarr.cri_runtime.id_emulation.files import File
from knarr.cri_runtime.id_emulation.handlers.arguments import AT_SYMLINK_NOFOLLOW, Changing, file_at, place_at
from knarr.cri_runtime.id_emulation.model import permissions
from knarr.cri_runtime.id_emulation.model.credentials import require
from knarr.cri_runtime.id_emulation.model.permissions import DAC_OVERRIDE, EXECUTE, FOWNER, WRITE
from knarr.cri_runtime.id_emulation.mounts import RECORDED
from knarr.cri_runtime.id_emulation.paths import Caller, Place
from knarr.linux.constants import AT_EMPTY_PATH, O_PATH
from knarr.linux.owner_records import ROOT, Owner
from knarr.linux.paths import Held

AT_REMOVEDIR, AT_SYMLINK_FOLLOW = 0x200, 0x400
RENAME_NOREPLACE, RENAME_EXCHANGE = 1, 2
_CHANGES_ALL = DAC_OVERRIDE | FOWNER
"""A thread that has both of these capabilities may create, remove and rename entries in any directory."""
_DOTS = (b".", b"..")


def plan_creation(thread: Caller, directory: File, mode: int) -> tuple[Owner, int] | None:
    """Check that a thread may create a file in ``directory``, and return the owner and mode for the new file.

    If no owner needs to be stored with the file, return None instead, so that the kernel creates the file. Otherwise
    the emulator will create the file. To prepare for that, this function sets the emulator's umask to the thread's.
    """
    with Changing(directory):
        owner, mode = permissions.new_file(thread.credentials, directory, mode)
    if not directory.keeps_owner or (owner == ROOT and directory.kind == RECORDED):
        return None
    with Held(os.open(f"/proc/{thread.tid}/status", os.O_RDONLY)) as status:
        os.umask(int(os.read(status, 128).partition(b"\nUmask:")[2].split()[0], 8))
    return owner, mode


def create(thread: Caller, place: Place, mode: int, make: Callable[[int], object]) -> int | None:
    """Handle a system call that creates a file without opening it, such as mkdir(2).

    If an owner must be stored for the file, create the file by calling ``make(mode)``, store the owner, and return 0.
    Otherwise return None, so that the kernel creates the file.
    """
    require(place.file is None, errno.EEXIST)
    require(stat.S_ISDIR(mode) or not place.has_slash, errno.ENOENT)
    if (plan := plan_creation(thread, place.directory, mode)) is None:
        return None
    owner, mode = plan
    make(mode)
    try:
        fd = os.open(place.name, O_PATH | os.O_NOFOLLOW, dir_fd=place.directory.fd)
        File(fd, thread, thread.credentials).set_owner(owner)
    except OSError:  # the disk is full, so remove the file instead of leaving it with the wrong owner
        (os.rmdir if stat.S_ISDIR(mode) else os.unlink)(place.name, dir_fd=place.directory.fd)
        raise
    return 0


def mkdirat(thread: Caller, dirfd: int, path: int, mode: int, *_: int) -> int | None:
    place = place_at(thread, dirfd, path)
    mode = stat.S_IFDIR | mode & 0o1777
    return create(thread, place, mode, lambda mode: os.mkdir(place.name, mode, dir_fd=place.directory.fd))


def mknodat(thread: Caller, dirfd: int, path: int, mode: int, device: int, *_: int) -> int | None:
    place = place_at(thread, dirfd, path)
    kind = stat.S_IFMT(mode & 0xFFFF)
    if kind not in (0, stat.S_IFREG, stat.S_IFIFO, stat.S_IFSOCK):  # the kernel creates no devices in a user namespace
        require(place.file is None, errno.EEXIST)
        plan_creation(thread, place.directory, 0)
        return None
    return create(thread, place, mode & 0xFFFF, lambda mode: os.mknod(place.name, mode, dir_fd=place.directory.fd))


def symlinkat(thread: Caller, target: int, dirfd: int, path: int, *_: int) -> int | None:
    text = memory.read_string(thread.tid, target)
    require(text, errno.ENOENT)
    place = place_at(thread, dirfd, path)
    return create(thread, place, stat.S_IFLNK, lambda _: os.symlink(text, place.name, dir_fd=place.directory.fd))


def linkat(thread: Caller, old_dirfd: int, old: int, dirfd: int, path: int, flags: int, *_: int) -> None:
    who = thread.credentials
    if who.effective & _CHANGES_ALL == _CHANGES_ALL:
        return
    file = file_at(
        thread, old_dirfd, old, flags & AT_EMPTY_PATH | (0 if flags & AT_SYMLINK_FOLLOW else AT_SYMLINK_NOFOLLOW)
    )
    place = place_at(thread, dirfd, path)
    if place.file is None and not place.has_slash and file.is_in_mount_of(place.directory):
        with Changing(place.directory):
            permissions.check_linking(who, file, paths.PROTECTIONS)
            permissions.check_access(who, place.directory, WRITE | EXECUTE)


def unlinkat(thread: Caller, dirfd: int, path: int, flags: int, *_: int) -> None:
    who = thread.credentials
    if who.effective & _CHANGES_ALL != _CHANGES_ALL:
        place = place_at(thread, dirfd, path)
        if place.file and place.name not in _DOTS and (flags & AT_REMOVEDIR or not place.has_slash):
            with Changing(place.directory):
                permissions.check_removal(who, place.directory, place.file)
    if flags & AT_REMOVEDIR:
        paths.forget_directories()


def renameat(thread: Caller, old_dirfd: int, old_path: int, dirfd: int, path: int, flags: int, *_: int) -> None:
    who = thread.credentials
    if who.effective & _CHANGES_ALL == _CHANGES_ALL:
        return paths.forget_directories()
    old = place_at(thread, old_dirfd, old_path)
    new = place_at(thread, dirfd, path)
    if old.file is None or old.name in _DOTS or new.name in _DOTS or not old.directory.is_in_mount_of(new.directory):
        return None  # the kernel rejects these cases before it checks permissions
    if flags & (RENAME_NOREPLACE if new.file else RENAME_EXCHANGE):
        return None
    if new.file and os.path.samestat(old.file.st, new.file.st):
        return None  # both names refer to the same file, so the call succeeds and does nothing
    moved = [old.file, new.file] if new.file and flags & RENAME_EXCHANGE else [old.file]
    with Changing(old.directory):
        permissions.check_removal(who, old.directory, old.existing())
        if new.file is None:
            permissions.check_access(who, new.directory, WRITE | EXECUTE)
        else:
            permissions.check_removal(who, new.directory, new.file)
            if not flags & RENAME_EXCHANGE and stat.S_ISDIR(old.file.mode) != stat.S_ISDIR(new.file.mode):
                return None
        for directory in (file for file in moved if stat.S_ISDIR(file.mode)):
            paths.forget_directories()
            # Moving a directory to another parent changes its ".." entry, which requires write permission.
            if not os.path.samestat(old.directory.st, new.directory.st):
                permissions.check_access(who, directory, WRITE)
    return None
