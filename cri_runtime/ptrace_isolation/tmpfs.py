"""Emulates a tmpfs with a directory, which is on disk unless it is a /dev/shm that fits into the host's.

The directory carries its mount options in an extended attribute, because a container's spec lists it as a bind mount.
The tracer sees no writes, so it measures the directory from time to time, as the runtime does for memory limits.
"""

import os
import time
from contextlib import suppress
from pathlib import Path

from knarr.containers.emulated_mounts import TMPFS_XATTR, mark_tmpfs
from knarr.containers.shared_memory import UNLIMITED_BYTES, SharedMemory

_UNITS = "kmgtpe"
_PAGE_BYTES = 4096
_BUSY_S, _IDLE_S = 0.02, 2.0
"""The time between two measurements of a tmpfs whose content is changing, and of one that has long been unchanged."""
_FASTEST_BYTES_PER_S, _SHORTEST_S = 4 << 30, 0.001
"""A tmpfs that is changing is measured again before a writer of this speed can fill it, but not more often than so."""
_BUSY_SHARE_MAX = 0.1
"""The share of the tracer's time that the measurements may take."""


def create(path: Path, flags: int, options: dict[str, str], memory: SharedMemory | None) -> None:
    """Create a tmpfs, in ``memory`` if possible. ``flags`` are those of mount(2), and ``options`` those of tmpfs(5)."""
    size_bytes = _parse_size(options["size"]) if "size" in options else _parse_size(options.get("nr_blocks", "0")) << 12
    in_memory = memory and memory.allocate(path, size_bytes or UNLIMITED_BYTES)
    path.symlink_to(in_memory) if in_memory else path.mkdir()
    mark_tmpfs(path, flags, size_bytes)
    path.chmod(int(options["mode"], 8))


def _parse_size(text: str) -> int:
    if text.endswith("%"):
        return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGESIZE") * int(text[:-1]) // 100
    number = text.lower().rstrip(_UNITS)
    return int(number) << 10 * (_UNITS.index(text[-1].lower()) + 1 if number != text else 0)


def read(directory: bytes) -> Tmpfs | None:
    """Return the tmpfs that ``directory`` stands in for, or None if it is an ordinary directory."""
    with suppress(OSError):
        return Tmpfs(directory, *map(int, os.getxattr(directory, TMPFS_XATTR).split()))
    return None


def read_around(path: bytes) -> Tmpfs | None:
    """Return the tmpfs that is or contains the absolute ``path``, or None."""
    while path and not (found := read(path)):
        path = path.rpartition(b"/")[0]
    return found if path else None


class Tmpfs:
    """An emulated tmpfs, with the flags of mount(2). If ``size_bytes`` is 0, its size is not limited."""

    def __init__(self, directory: bytes, flags: int, size_bytes: int) -> None:
        self.directory = directory
        self.flags = flags
        self.size_bytes = -(-size_bytes // _PAGE_BYTES) * _PAGE_BYTES
        self.used_bytes = 0
        self.overflowing: set[int] = set()
        """The inode numbers of the files that have grown beyond the size, until the tracer has dealt with them."""
        self._sizes: dict[int, int] = {}
        self.due_at: float | None = None
        """The monotonic time of the next measurement, or None as long as nothing has been opened for writing."""
        self._earliest_at = 0.0
        self._delay_s = _BUSY_S

    @property
    def is_full(self) -> bool:
        """Whether the last measurement found no free space."""
        return 0 < self.size_bytes <= self.used_bytes

    def expect_writes(self) -> None:
        """Measure frequently for a while, because a file is being opened for writing."""
        if self.size_bytes:
            self._delay_s = self._busy_delay_s()
            self.due_at = self._earliest_at

    def _busy_delay_s(self) -> float:
        return min(max((self.size_bytes - self.used_bytes) / _FASTEST_BYTES_PER_S, _SHORTEST_S), _BUSY_S)

    def measure(self, is_urgent: bool = False) -> None:
        """Update ``used_bytes``. Unless it is urgent, skip that if the measurements would take too much of the time."""
        started_at = time.monotonic()
        if started_at < self._earliest_at and not is_urgent:
            return
        before, self._sizes = self._sizes, _file_sizes(self.directory)
        self.used_bytes = sum(self._sizes.values())
        if 0 < self.size_bytes < self.used_bytes:
            self.overflowing |= {inode for inode, size in self._sizes.items() if size > before.get(inode, 0)}
        self._delay_s = min(2 * self._delay_s, _IDLE_S) if self._sizes == before else self._busy_delay_s()
        self._earliest_at = started_at + (time.monotonic() - started_at) / _BUSY_SHARE_MAX
        self.due_at = max(started_at + self._delay_s, self._earliest_at) if self.size_bytes else None


def _file_sizes(top: bytes) -> dict[int, int]:
    sizes: dict[int, int] = {}
    pending = [top]
    while pending:
        with suppress(OSError), os.scandir(pending.pop()) as entries:  # the container may remove files at any time
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    pending.append(entry.path)
                elif entry.is_file(follow_symlinks=False):
                    sizes[entry.inode()] = entry.stat(follow_symlinks=False).st_blocks * 512
    return sizes
