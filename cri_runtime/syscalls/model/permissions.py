"""The rules for what a thread may do with a file or with another process.

A function whose name starts with ``check`` raises OSError with the error that the kernel would return. Reading a file's
owner costs a system call, so the functions first try to decide from the file's mode and the thread's capabilities.

The rules are those of path_resolution(7), inode(7), acl(5), xattr(7) and kill(2). This module is pure (it does no I/O).
"""

import errno
import stat
import struct

from knarr.cri_runtime.syscalls.model.credentials import (
    EFFECTIVE,
    FILE_SYSTEM,
    REAL,
    SAVED,
    UNCHANGED,
    Credentials,
    mask_of,
    require,
)

Owner = tuple[int, int]
TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Protocol

    class Inode(Protocol):
        """The properties of a file that permission checks need: its ``st_mode``, its user and group, and its ACL."""

        mode: int

        @property
        def owner(self) -> Owner: ...

        @property
        def acl(self) -> bytes: ...


EXECUTE, WRITE, READ = 1, 2, 4
CHOWN, DAC_OVERRIDE, DAC_READ_SEARCH, FOWNER, FSETID, KILL, SETFCAP, SYS_PTRACE = (
    mask_of(name)
    for name in ("CHOWN", "DAC_OVERRIDE", "DAC_READ_SEARCH", "FOWNER", "FSETID", "KILL", "SETFCAP", "SYS_PTRACE")
)
SEARCHES_ALL = DAC_OVERRIDE | DAC_READ_SEARCH
"""With either of these capabilities, a thread may enter every directory."""
_SYS_NICE, _SYS_RESOURCE = mask_of("SYS_NICE"), mask_of("SYS_RESOURCE")
_SETGID_PROGRAM = stat.S_ISGID | stat.S_IXGRP
_SHARED_DIRECTORY = stat.S_ISVTX | stat.S_IWOTH
_ACL_USER, _ACL_OWNING_GROUP, _ACL_GROUP = 2, 4, 8


class Protections:
    """The host's settings ``fs.protected_hardlinks``, ``fs.protected_symlinks`` and so on. See proc_sys_fs(5)."""

    NAMES = ("hardlinks", "symlinks", "regular", "fifos")

    def __init__(self, hardlinks: int = 0, symlinks: int = 0, regular: int = 0, fifos: int = 0) -> None:
        self.hardlinks = hardlinks
        self.symlinks = symlinks
        self.by_type = {stat.S_IFREG: regular, stat.S_IFIFO: fifos}


# --- using files


def may_access(who: Credentials, file: Inode, requested: int) -> bool:
    """Return whether a thread has all of the ``requested`` permissions, such as ``READ | WRITE``."""
    mode = file.mode
    if mode & requested * 0o111 == requested * 0o111:
        return True
    if who.effective & SEARCHES_ALL:
        is_directory = stat.S_ISDIR(mode)
        if who.effective & DAC_OVERRIDE and (is_directory or mode & 0o111 or not requested & EXECUTE):
            return True
        if who.effective & DAC_READ_SEARCH and (requested == READ or (is_directory and not requested & WRITE)):
            return True
    uid, gid = file.owner
    if uid != who.uids[FILE_SYSTEM] and mode & stat.S_IRWXG and (granted := _granted_by_acl(who, file.acl, gid)):
        return any(bits & mode >> 3 & requested == requested for bits in granted)  # the group's bits are the mask
    shift = 6 if uid == who.uids[FILE_SYSTEM] else 3 if who.is_in_group(gid) else 0
    # Read file.mode again. Reading file.owner has loaded the file's stored owner, and that may have updated file.mode.
    return file.mode >> shift & requested == requested


def _granted_by_acl(who: Credentials, acl: bytes, owning_gid: int) -> list[int]:
    """Return the permissions in the entry of an ACL that names the thread's user, or else in those for its groups."""
    entries = [*struct.iter_unpack("<HHI", acl[4:])]
    return [bits for tag, bits, uid in entries if tag == _ACL_USER and uid == who.uids[FILE_SYSTEM]] or [
        bits
        for tag, bits, gid in entries
        if tag in (_ACL_OWNING_GROUP, _ACL_GROUP) and who.is_in_group(gid if tag == _ACL_GROUP else owning_gid)
    ]


def check_access(who: Credentials, file: Inode, requested: int) -> None:
    """Raise OSError with EACCES unless :func:`may_access` allows the access."""
    require(may_access(who, file, requested), errno.EACCES)


def acts_as_owner(who: Credentials, file: Inode) -> bool:
    """Return whether a thread may do what only a file's owner may do, such as changing its mode."""
    return bool(who.effective & FOWNER) or file.owner[0] == who.uids[FILE_SYSTEM]


def check_following(who: Credentials, directory: Inode, link: Inode, protections: Protections) -> None:
    """Check that a thread may follow a symbolic link at the end of a path."""
    if protections.symlinks and directory.mode & _SHARED_DIRECTORY == _SHARED_DIRECTORY:
        require(link.owner[0] in (who.uids[FILE_SYSTEM], directory.owner[0]), errno.EACCES)


def check_reopening(who: Credentials, directory: Inode, file: Inode, protections: Protections) -> None:
    """Check that a thread may open an existing file with O_CREAT.

    Linux can forbid this in a sticky directory such as /tmp, where another user may have planted the file.
    """
    level = protections.by_type.get(stat.S_IFMT(file.mode), 1)
    writers = stat.S_IWOTH | (stat.S_IWGRP if level > 1 else 0)
    if level and directory.mode & stat.S_ISVTX and directory.mode & writers:
        require(file.owner[0] in (who.uids[FILE_SYSTEM], directory.owner[0]), errno.EACCES)


# --- changing the entries of directories


def new_file(who: Credentials, directory: Inode, mode: int) -> tuple[Owner, int]:
    """Check that a thread may create a file in ``directory``, and return the new file's owner and mode.

    The umask has not yet been applied to that mode.
    """
    check_access(who, directory, WRITE | EXECUTE)
    if not directory.mode & stat.S_ISGID:
        return who.file_ids, mode
    gid = directory.owner[1]
    if mode & _SETGID_PROGRAM == _SETGID_PROGRAM and not _keeps_setgid(who, gid):
        mode &= ~stat.S_ISGID
    return (who.uids[FILE_SYSTEM], gid), mode


def check_removal(who: Credentials, directory: Inode, file: Inode) -> None:
    """Check that a thread may remove, rename or replace an entry of a directory."""
    check_access(who, directory, WRITE | EXECUTE)
    if directory.mode & stat.S_ISVTX:
        require(acts_as_owner(who, file) or directory.owner[0] == who.uids[FILE_SYSTEM])


def check_linking(who: Credentials, file: Inode, protections: Protections) -> None:
    """Check that a thread may create a hard link to a file."""
    if protections.hardlinks and not acts_as_owner(who, file):
        is_privileged = file.mode & stat.S_ISUID or file.mode & _SETGID_PROGRAM == _SETGID_PROGRAM
        require(stat.S_ISREG(file.mode) and not is_privileged and may_access(who, file, READ | WRITE))


# --- changing attributes


def new_mode(who: Credentials, file: Inode, mode: int) -> int:
    """Check that a thread may call chmod(2) on a file, and return the file's new mode."""
    require(acts_as_owner(who, file))
    if mode & stat.S_ISGID and not _keeps_setgid(who, file.owner[1]):
        mode &= ~stat.S_ISGID
    return stat.S_IMODE(mode)


def new_owner(who: Credentials, file: Inode, uid: int, gid: int) -> tuple[Owner, int]:
    """Check that a thread may call chown(2) on a file, and return the file's new owner and mode."""
    old_uid, old_gid = file.owner
    if not who.effective & CHOWN and (uid, gid) != (UNCHANGED, UNCHANGED):
        require(old_uid == who.uids[FILE_SYSTEM] and uid in (UNCHANGED, old_uid))
        require(gid in (UNCHANGED, old_gid) or who.is_in_group(gid))
    owner = old_uid if uid == UNCHANGED else uid, old_gid if gid == UNCHANGED else gid
    mode = old_mode = stat.S_IMODE(file.mode)
    if not stat.S_ISDIR(file.mode):
        mode &= ~stat.S_ISUID
        if mode & stat.S_IXGRP or not _keeps_setgid(who, old_gid):
            mode &= ~stat.S_ISGID
    if mode != old_mode:  # clearing the setuid or setgid bit needs the same permission as chmod(2)
        require(acts_as_owner(who, file))
        mode &= ~(0 if _keeps_setgid(who, owner[1]) else stat.S_ISGID)
    return owner, mode


def _keeps_setgid(who: Credentials, gid: int) -> bool:
    return bool(who.effective & FSETID) or who.is_in_group(gid)


def check_new_times(who: Credentials, file: Inode, is_now: bool) -> None:
    """Check that a thread may set a file's access and modification times.

    ``is_now`` is true if the call sets both times to the current time.
    """
    if not acts_as_owner(who, file):
        require(is_now)
        check_access(who, file, WRITE)


def check_xattr(who: Credentials, file: Inode, name: bytes, requested: int) -> None:
    """Check that a thread may access an extended attribute. ``requested`` is either READ or WRITE."""
    if name.startswith(b"user."):
        is_directory = stat.S_ISDIR(file.mode)
        require(is_directory or stat.S_ISREG(file.mode), errno.EPERM if requested == WRITE else errno.ENODATA)
        require(not (requested == WRITE and is_directory and file.mode & stat.S_ISVTX) or acts_as_owner(who, file))
        check_access(who, file, requested)
    elif requested == WRITE and name == b"security.capability":
        require(who.effective & SETFCAP)
    elif requested == WRITE and name.startswith(b"system.posix_acl_"):
        require(acts_as_owner(who, file))


# --- other processes


def may_signal(who: Credentials, target: Credentials) -> bool:
    """Return whether a thread may send a signal to another process."""
    receivers = target.uids[REAL], target.uids[SAVED]
    return bool(who.effective & KILL) or who.uids[REAL] in receivers or who.uids[EFFECTIVE] in receivers


def may_inspect(who: Credentials, target: Credentials) -> bool:
    """Return whether a thread may follow another process's links in /proc, such as /proc/PID/cwd. See ptrace(2)."""
    uid, gid = who.file_ids
    is_same_user = set(target.uids[:3]) == {uid} and set(target.gids[:3]) == {gid}
    return bool(who.effective & SYS_PTRACE) or (is_same_user and not target.permitted & ~who.effective)


def may_schedule(who: Credentials, target: Credentials) -> bool:
    """Return whether a thread may change the priority, the policy or the CPUs of another process."""
    return bool(who.effective & _SYS_NICE) or who.uids[EFFECTIVE] in (target.uids[REAL], target.uids[EFFECTIVE])


def may_limit(who: Credentials, target: Credentials) -> bool:
    """Return whether a thread may read or change the resource limits of another process."""
    is_same = {*target.uids[:FILE_SYSTEM]} == {who.uids[REAL]} and {*target.gids[:FILE_SYSTEM]} == {who.gids[REAL]}
    return is_same or bool(who.effective & _SYS_RESOURCE)
