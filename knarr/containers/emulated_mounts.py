"""What the kubelet passes to the runtime instead of mounts, on a node that isolates containers with ptrace.

A tmpfs is a directory on disk that has its mount options in an extended attribute. A *pin* replaces the bind mount of a
subPath. It is a symbolic link to a path that contained no links when the kubelet checked it. The runtime follows the
pin, but no other link, so a container gains nothing by replacing a part of that path.

The kubelet keeps both in one directory for each pod. The name of that directory changes when the host reboots, because
real mounts would not survive a reboot either. A tmpfs for /dev/shm can be a link instead (see ``shared_memory.py``).
"""

import os
from pathlib import Path

from knarr.containers.shared_memory import SharedMemory
from knarr.linux import owner_records
lazy from knarr.linux.directories import remove_tree

TMPFS_XATTR = f"{owner_records.PREFIX}tmpfs"
PIN_SUFFIX = ".knarr-pin"
DIRECTORY_PREFIX = "emulated-mounts-"
"""The start of the name of a pod's directory for emulated mounts. The host's boot ID follows."""


def mark_tmpfs(path: str | os.PathLike[str], flags: int, size_bytes: int) -> None:
    """Turn a directory into a tmpfs with the flags of mount(2). A size of 0 sets no limit. Raises OSError."""
    os.setxattr(path, TMPFS_XATTR, b"%d %d" % (flags, size_bytes))


def pinned_path(path: Path) -> Path | None:
    """Return the path to which the pin ``path`` leads, or None if ``path`` is not a pin. Raises OSError."""
    return path.readlink() if path.suffix == PIN_SUFFIX and path.is_symlink() else None


def emulated_mounts_in(pods: Path) -> list[Path]:
    """Return the directories with the emulated mounts of all pods. ``pods`` contains the pods' directories."""
    return sorted(pods.glob(f"*/{DIRECTORY_PREFIX}*"))


def remove_emulated_mounts(pods: Path, kept: str = "") -> None:
    """Delete the emulated mounts of all pods, except for the directories that have the name ``kept``."""
    for directory in emulated_mounts_in(pods):
        if directory.name != kept:
            remove_tree(directory)
    SharedMemory(pods).remove_all(kept=pods.glob(f"*/{DIRECTORY_PREFIX}*/volumes/*"))
