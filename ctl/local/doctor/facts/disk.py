"""Facts about the disk and the clock."""

import errno
import os
import time
from functools import cached_property
from pathlib import Path
from typing import NamedTuple
lazy import ctypes

from knarr.ctl.local.doctor.facts.kernel import Kernel
from knarr.ctl.local.doctor.facts.parsing import mount_of
from knarr.linux.privileges import PRIVILEGES
lazy from knarr.linux.libc import syscall


class Disk(NamedTuple):
    """The file system of the state directory. ``path`` is the directory itself, or its nearest parent that exists."""

    path: Path
    mounted_on: str
    filesystem: str
    options: frozenset[str]
    free_bytes: int
    total_bytes: int
    free_inodes: int
    total_inodes: int
    has_xattrs: bool = True
    """Whether the file system stores the extended attributes that overlayfs needs for this user."""


def _supports_xattrs(path: Path, namespace: str) -> bool:
    """Return whether the file system of ``path`` supports extended attributes in ``namespace``, without writing any."""
    try:
        os.getxattr(path, f"{namespace}.knarr")
    except OSError as err:
        return err.errno != errno.ENOTSUP
    return True


class DiskAndClock(Kernel):
    """The disk of the state directory, and the system clock."""

    @cached_property
    def disk(self) -> Disk:
        """The file system that contains the state directory."""
        path = self.layout.state_dir.absolute()
        while not path.exists():
            path = path.parent
        mount = mount_of(str(path.resolve()), reversed(self.mounts))
        stats = os.statvfs(path)
        return Disk(
            path=path,
            mounted_on=mount.target,
            filesystem=mount.filesystem,
            options=mount.options,
            free_bytes=stats.f_bavail * stats.f_frsize,
            total_bytes=stats.f_blocks * stats.f_frsize,
            free_inodes=stats.f_favail,
            total_inodes=stats.f_files,
            has_xattrs=_supports_xattrs(path, "user" if self.user or PRIVILEGES.is_confined else "trusted"),
        )

    @cached_property
    def now_s(self) -> float:
        """The current time, as a Unix timestamp."""
        return time.time()

    @cached_property
    def is_clock_synchronised(self) -> bool:
        """Whether a program synchronises the clock, such as systemd-timesyncd or chronyd. Source: adjtimex(2)."""
        timex_bytes = 208
        time_error = 5
        return syscall("adjtimex", ctypes.create_string_buffer(timex_bytes)) != time_error
