"""Tells whether a file is on a local file system, as opposed to NFS, FUSE, /proc and the like.

On a local file system, opening a regular file never waits for a server, and does not depend on which process opens it.
Each change of a file's attributes also sets its change time.
"""

import ctypes
import os

from knarr.linux import compat
from knarr.linux.libc import syscall

_LOCAL_TYPES = (0xEF53, 0x58465342, 0x9123683E, 0xF2F52010, 0x2FC12FC1, 0x01021994, 0x794C7630)
"""The values of ``f_type`` in statfs(2) for ext4, XFS, Btrfs, F2FS, ZFS, tmpfs and overlayfs."""
_DEVICES_MAX = 1000
_known: dict[int, bool] = {}


def is_local(device: int, path: str | bytes) -> bool:
    """Return whether ``device``, which holds the file ``path``, is local. Raises OSError.

    The answer is remembered for each device number, because a file system keeps its number while it is mounted.
    """
    if (known := _known.get(device)) is None:
        if len(_known) >= _DEVICES_MAX:
            _known.clear()
        usage = (ctypes.c_long * 15)()
        syscall("statfs", os.fsencode(path), usage)
        known = _known[device] = usage[0] in _LOCAL_TYPES and not compat.IS_GVISOR
    return known
