"""Checks in advance whether a directory has room for a copy of a cluster's data."""

import fcntl
import mmap
import os
import resource
import stat
import tarfile
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from knarr.ctl.local.state.errors import LocalClusterError
from knarr.formats.units import human_size
from knarr.linux.holes import allocated_bytes
from knarr.trees.tree import Rel, Tree
from knarr.trees.walk import walk

NAME_LENGTH = 128
"""The length of the longest file name in a backup, which is a SHA-512 digest in hex."""


@dataclass(frozen=True)
class Room:
    """A file system's free space and limits. None means that the file system reports no limit."""

    block_bytes: int
    free_bytes: int | None
    free_files: int | None
    file_bytes_max: int


def shortage(sizes: list[int], room: Room) -> str:
    """Return the reason why files of these sizes do not fit, or an empty string if they fit."""
    total_bytes = sum(_round_up(size, room.block_bytes) for size in sizes)
    if room.free_bytes is not None and total_bytes > room.free_bytes:
        return f"it needs about {human_size(total_bytes, 3)}, but only {human_size(room.free_bytes, 3)} are free"
    if room.free_files is not None and len(sizes) > room.free_files:
        return f"it needs about {len(sizes)} inodes, but only {room.free_files} are free"
    if (largest := max(sizes, default=0)) > room.file_bytes_max:
        limit = human_size(room.file_bytes_max, 3)
        return f"it has a file of about {human_size(largest, 3)}, but files are limited to {limit} there"
    return ""


def measure_room(directory: Path) -> Room:
    """Return the free space and limits of an empty directory.

    Raises OSError if files cannot be written, locked, memory-mapped or renamed there.
    """
    probe = directory / "probe"
    with probe.open("w+b", buffering=0) as file:
        file.write(b"probe")
        fcntl.lockf(file, fcntl.LOCK_EX)
        mmap.mmap(file.fileno(), 0).close()
        file_bytes_max = _largest_offset(file.fileno())
    probe.rename(directory / ("p" * NAME_LENGTH)).unlink()
    limit_bytes, _ = resource.getrlimit(resource.RLIMIT_FSIZE)
    if limit_bytes != resource.RLIM_INFINITY:
        file_bytes_max = min(file_bytes_max, limit_bytes)
    usage = os.statvfs(directory)
    return Room(
        block_bytes=min(usage.f_frsize, 32 << 10) or 1,  # network file systems report their transfer size
        free_bytes=usage.f_bavail * usage.f_frsize if usage.f_blocks else None,
        free_files=usage.f_favail if usage.f_files else None,
        file_bytes_max=file_bytes_max,
    )


def _largest_offset(fd: int) -> int:
    """Return the largest file size that the file system allows, such as 4 GiB on FAT."""
    # This is a binary search with lseek(2), which rejects larger offsets and allocates no disk space.
    offset = 0
    for bit in reversed(range(62)):
        with suppress(OSError):
            offset = os.lseek(fd, offset | 1 << bit, os.SEEK_SET)
    return offset


def keeps_modes(directory: Path) -> bool:
    """Return whether the directory's file system stores file permissions. FAT does not. Raises OSError."""
    probe = directory / "probe"
    probe.touch()
    probe.chmod(0o600)
    mode = stat.S_IMODE(probe.stat().st_mode)
    probe.unlink()
    return mode == 0o600


def can_link(file: Path, directory: Path) -> bool:
    """Return whether a hard link to ``file`` can be created in ``directory``."""
    try:
        os.link(file, directory / "probe")
    except OSError:
        return False
    (directory / "probe").unlink()
    return True


def file_sizes(top: Path) -> list[int]:
    """Return the size of each entry below ``top``, counting all but regular files as 0. Raises LocalClusterError."""
    return [info.st_size if stat.S_ISREG(info.st_mode) else 0 for info in _walk(top)]


def archive_size(top: Path) -> int:
    """Estimate the size of a tar archive of ``top``, which leaves out holes. Raises LocalClusterError."""
    sizes = (allocated_bytes(info) if stat.S_ISREG(info.st_mode) else 0 for info in _walk(top))
    return sum(tarfile.BLOCKSIZE + _round_up(size, tarfile.BLOCKSIZE) for size in sizes)


def _walk(top: Path) -> Iterator[os.stat_result]:
    """Yield the stat result of each inode below ``top`` once, skipping mount points and files that disappear."""

    def refuse(rel: Rel) -> None:
        raise LocalClusterError(f"cannot read {top.joinpath(*rel)}: change its owner or mode, or remove it")

    linked: set[int] = set()
    with suppress(OSError), Tree(top.resolve()) as tree:
        device = os.fstat(tree.fd).st_dev
        for rel, info, parent in walk(tree, enters=lambda _, info: info.st_dev == device, on_denied=refuse):
            if stat.S_ISREG(info.st_mode) and not os.access(rel[-1], os.R_OK, dir_fd=parent) and tree.lstat(rel):
                refuse(rel)
            if info.st_ino not in linked:
                yield info
            if info.st_nlink > 1 and not stat.S_ISDIR(info.st_mode):
                linked.add(info.st_ino)


def _round_up(size: int, unit: int) -> int:
    return -(-size // unit) * unit
