"""Helpers for mounting file systems. All functions may raise OSError."""

import errno
import os
from pathlib import Path

from knarr.linux import procfs
from knarr.linux.constants import MS_BIND, MS_NODEV, MS_NOSUID, MS_REC, O_PATH
from knarr.linux.mount import mount
from knarr.linux.privileges import PRIVILEGES


def bind(source: str, target: Path, name: str) -> None:
    """Bind-mount ``source`` on ``target``. Errors refer to the source as ``name``."""
    # In a user namespace, the kernel refuses a bind mount that would uncover what the host's mounts hide.
    flags = MS_BIND | MS_REC if PRIVILEGES.is_confined else MS_BIND
    try:
        mount(source, str(target), "", flags)
    except OSError as err:
        raise OSError(err.errno, err.strerror, name) from err


def mount_tmpfs(target: Path, size_bytes: int, mode: int = 0o1777, user: int = -1, group: int = -1) -> None:
    """Mount a tmpfs on ``target``. A size of 0 selects the kernel's default, which is half of the memory.

    Swapping is disabled where possible (as root, on Linux 6.4 or later), because the files may hold secrets.
    """
    options = f"mode={mode:o},uid={max(user, 0)},gid={max(group, 0)}"
    if size_bytes:
        options += f",size={size_bytes}"
    try:
        mount("tmpfs", str(target), "tmpfs", 0, f"{options},noswap")
    except OSError as err:
        if err.errno != errno.EINVAL:
            raise
        mount("tmpfs", str(target), "tmpfs", 0, options)


def mount_hugepages(target: Path, page_bytes: int) -> None:
    """Mount a file system on ``target`` whose files are in huge pages of one size."""
    mount("hugetlbfs", str(target), "hugetlbfs", MS_NOSUID | MS_NODEV, f"pagesize={page_bytes}")


def is_mounted(target: Path) -> bool:
    """Return whether ``target`` exists and is a mount point. Bind mounts are detected too."""
    try:
        return _mount_id(target) != _mount_id(target.parent)
    except FileNotFoundError:
        return False


def mount_points_in(directory: Path) -> list[Path]:
    """The entries of ``directory`` on which something is mounted.

    This reads the kernel's mount table. Checking the entries themselves would block while an NFS server is down.
    """
    points = {mount.target for mount in procfs.mounts()}
    return [entry for entry in directory.glob("*") if str(directory.resolve() / entry.name) in points]


def _mount_id(path: Path) -> int:
    descriptor = os.open(path, O_PATH)
    try:
        return procfs.mount_id(descriptor)
    finally:
        os.close(descriptor)
