"""Recognizes directories that another machine can change, such as those that a virtual machine shares with its host.

These "shared" directories differ from local ones in three ways. The kernel sends no inotify events for the other
machine's changes. The file metadata in the kernel's cache may be outdated. Inode numbers may change whenever the
directory is mounted again.
"""

import ctypes
import os
import struct
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from knarr.linux import procfs
from knarr.linux.constants import AT_FDCWD, O_PATH
from knarr.linux.libc import syscall

SHARED_TYPES = {
    *("virtiofs", "9p", "drvfs", "vboxsf", "vmhgfs", "prl_fs", "fakeowner"),
    *("nfs", "nfs4", "cifs", "smb3", "afs", "ceph", "glusterfs", "lustre", "gpfs", "beegfs"),
}
"""The file system types of hypervisors and of network file systems. WSL2 mounts Windows drives as 9p or virtiofs."""
AT_SYMLINK_NOFOLLOW = 0x100
AT_STATX_FORCE_SYNC = 0x2000
STATX_BASIC_STATS = 0x7FF
_STATX = struct.Struct("=28xH10xQ48xqI4xqI132x")
"""Unpacks the mode, the size, and the seconds and nanoseconds of ctime and mtime from ``struct statx``."""


def is_shared_type(filesystem: str) -> bool:
    """Return whether another machine may change the files on a file system of this type.

    ``filesystem`` is a type from /proc/self/mountinfo, such as "virtiofs".
    """
    # FUSE types count as shared, except for this one, which is the local root file system of a rootless container. The
    # type "fuseblk" is a local disk too, and does not match below.
    if filesystem == "fuse.fuse-overlayfs":
        return False
    return filesystem in SHARED_TYPES or filesystem.partition(".")[0] == "fuse"


def find_shared(paths: Iterable[Path]) -> dict[Path, procfs.Mount]:
    """Return a dict that maps each path on a shared file system to its mount. Other paths are left out.

    If a path does not exist or cannot be reached, the file system of its parent directory is used.
    """
    try:
        shared = {mount.id: mount for mount in procfs.mounts() if is_shared_type(mount.filesystem)}
    except OSError:  # not Linux
        return {}
    if not shared:
        return {}
    mount_ids = ((path, _mount_id(path.absolute())) for path in paths)
    return {path: shared[number] for path, number in mount_ids if number in shared}


def shared_mount_of(path: Path) -> procfs.Mount | None:
    """Return the mount that contains ``path`` if another machine shares that file system, and otherwise None."""
    return find_shared([path]).get(path)


def _mount_id(path: Path) -> int:
    for candidate in (path, *path.parents):
        with suppress(OSError, ValueError):
            descriptor = os.open(candidate, O_PATH)
            try:
                return procfs.mount_id(descriptor)
            finally:
                os.close(descriptor)
    return -1


class Status(NamedTuple):
    """The file metadata that is compared to detect changes. It omits the inode number, which may be unstable."""

    mode: int
    size: int = 0
    changed_ns: int = 0
    modified_ns: int = 0


def read_status(path: str, bypasses_cache: bool) -> Status:
    """Read a file's metadata without following a symbolic link. Raises OSError.

    If ``bypasses_cache`` is true and the file is shared with another machine, the kernel fetches fresh metadata from
    that machine, and updates its cache.
    """
    if not bypasses_cache:
        status = os.lstat(path)
        return Status(status.st_mode, status.st_size, status.st_ctime_ns, status.st_mtime_ns)
    buffer = ctypes.create_string_buffer(_STATX.size)
    flags = AT_SYMLINK_NOFOLLOW | AT_STATX_FORCE_SYNC
    syscall("statx", AT_FDCWD, os.fsencode(path), flags, STATX_BASIC_STATS, ctypes.byref(buffer), subject=path)
    mode, size, changed_s, changed_ns, modified_s, modified_ns = _STATX.unpack(buffer)
    return Status(mode, size, changed_s * 10**9 + changed_ns, modified_s * 10**9 + modified_ns)
