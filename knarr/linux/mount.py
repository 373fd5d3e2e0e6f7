"""Wrappers for mount(2) and for the newer mount API, which is based on file descriptors."""

import ctypes
import errno
import os

from knarr.linux import procfs
from knarr.linux.constants import (
    AT_EMPTY_PATH,
    AT_FDCWD,
    AT_RECURSIVE,
    FSCONFIG_CMD_CREATE,
    FSCONFIG_SET_STRING,
    FSMOUNT_CLOEXEC,
    FSOPEN_CLOEXEC,
    MOUNT_ATTR_RDONLY,
    MOVE_MOUNT_F_EMPTY_PATH,
    MOVE_MOUNT_SET_GROUP,
    MOVE_MOUNT_T_EMPTY_PATH,
    MS_BIND,
    MS_NODEV,
    MS_NOEXEC,
    MS_NOSUID,
    MS_RDONLY,
    MS_REMOUNT,
    O_PATH,
    OPEN_TREE_CLOEXEC,
    OPEN_TREE_CLONE,
)
from knarr.linux.libc import libc, syscall


def mount(source: str, target: str, fstype: str, flags: int, data: str = "") -> None:
    """Call mount(2). Raises OSError, or PermissionError if the process lacks CAP_SYS_ADMIN."""
    args = (os.fsencode(source), os.fsencode(target), os.fsencode(fstype), flags, os.fsencode(data) or None)
    libc("mount", *args, subject=target)


def mount_sysfs(target: str, flags: int) -> None:
    """Mount sysfs, falling back to read-only if an enclosing container permits nothing else. Raises OSError."""
    try:
        mount("sysfs", target, "sysfs", flags)
    except PermissionError:
        mount("sysfs", target, "sysfs", flags | MS_RDONLY)


def umount2(target: str, flags: int = 0) -> None:
    """Unmount ``target``. Raises OSError, with EINVAL if it is not a mount point."""
    libc("umount2", os.fsencode(target), flags, subject=target)


def pivot_root(new_root: str, put_old: str) -> None:
    """Make ``new_root`` the root mount, and move the old root to ``put_old``. Raises OSError."""
    syscall("pivot_root", os.fsencode(new_root), os.fsencode(put_old), subject=new_root)


def create_detached(fstype: str, options: dict[str, str], attributes: int) -> int:
    """Create a detached mount of ``fstype``, and return its file descriptor. Raises OSError.

    ``attributes`` are ``MOUNT_ATTR_*`` flags. Closing the descriptor before :func:`move_mount` discards the mount.
    """
    context = syscall("fsopen", fstype.encode(), FSOPEN_CLOEXEC, subject=fstype)
    try:
        for key, value in options.items():
            syscall("fsconfig", context, FSCONFIG_SET_STRING, key.encode(), value.encode(), 0, subject=fstype)
        syscall("fsconfig", context, FSCONFIG_CMD_CREATE, None, None, 0, subject=fstype)
        return syscall("fsmount", context, FSMOUNT_CLOEXEC, attributes, subject=fstype)
    finally:
        os.close(context)


def open_tree(path: str | int, recursive: bool = True) -> int:
    """Clone the mount at ``path``, and return a file descriptor for the detached clone. Raises OSError.

    ``path`` may itself be a descriptor, which avoids another lookup. The clone is a propagation peer of the original.
    Closing the descriptor before :func:`move_mount` discards the clone.
    """
    flags = OPEN_TREE_CLONE | OPEN_TREE_CLOEXEC | (AT_RECURSIVE if recursive else 0)
    if isinstance(path, int):
        return syscall("open_tree", path, b"", flags | AT_EMPTY_PATH, subject=path)
    return syscall("open_tree", AT_FDCWD, os.fsencode(path), flags, subject=path)


def move_mount(tree: int, target: int, subject: str = "") -> None:
    """Attach the detached mount ``tree`` at ``target``. Both are file descriptors. Raises OSError."""
    flags = MOVE_MOUNT_F_EMPTY_PATH | MOVE_MOUNT_T_EMPTY_PATH
    syscall("move_mount", tree, b"", target, b"", flags, subject=subject or target)


def join_peer_group(tree: int, peer: int) -> None:
    """Add the private mount ``tree`` to the propagation group of ``peer``. Needs Linux 5.15. Raises OSError."""
    flags = MOVE_MOUNT_F_EMPTY_PATH | MOVE_MOUNT_T_EMPTY_PATH | MOVE_MOUNT_SET_GROUP
    syscall("move_mount", peer, b"", tree, b"", flags, subject=tree)


def type_of(fd: int) -> int:
    """Return the statfs(2) type of the file system that ``fd`` is on. Raises OSError."""
    statfs = (ctypes.c_uint64 * 15)()
    syscall("fstatfs", fd, ctypes.byref(statfs), subject=fd)
    return int(statfs[0])


def make_readonly(tree: int) -> None:
    """Make the mount ``tree`` read-only, and keep its other restrictions. Raises OSError."""
    current = os.fstatvfs(tree).f_flag
    preserved = sum(flag for flag in (MS_NOSUID, MS_NODEV, MS_NOEXEC) if current & flag)  # a remount would lose them
    mount("", f"/proc/self/fd/{tree}", "", MS_BIND | MS_REMOUNT | MS_RDONLY | preserved)


def make_all_readonly(tree: int) -> None:
    """Make the attached mount ``tree`` and all mounts below it read-only. Raises OSError."""
    try:
        mount_setattr(tree, MOUNT_ATTR_RDONLY, recursive=True)
    except OSError as err:
        if err.errno != errno.ENOSYS:
            raise
        _remount_all_readonly(tree)


def _remount_all_readonly(tree: int) -> None:
    """Remount ``tree`` and each reachable submount read-only. This is the fallback for Linux before 5.12."""
    make_readonly(tree)
    top = os.readlink(f"/proc/self/fd/{tree}") + "/"
    for point in [mount.target for mount in procfs.mounts("thread-self")]:
        if not point.startswith(top):
            continue
        try:
            submount = os.open(point, O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC)
        except FileNotFoundError, NotADirectoryError, PermissionError:
            continue
        try:
            make_readonly(submount)
        except OSError as err:
            if err.errno != errno.EINVAL:  # another mount covers it, so this path is not a mount point
                raise
        finally:
            os.close(submount)


class _MountAttr(ctypes.Structure):
    _fields_ = [(name, ctypes.c_uint64) for name in ("attr_set", "attr_clr", "propagation", "userns_fd")]


def mount_setattr(
    tree: int, attr_set: int = 0, propagation: int = 0, recursive: bool = False, userns: int = 0, subject: str = ""
) -> None:
    """Change a mount's attributes with mount_setattr(2). Raises OSError, with ENOSYS before Linux 5.12."""
    attr = _MountAttr(attr_set, 0, propagation, userns)
    flags = AT_EMPTY_PATH | (AT_RECURSIVE if recursive else 0)
    syscall("mount_setattr", tree, b"", flags, ctypes.byref(attr), ctypes.sizeof(attr), subject=subject or tree)
