"""Keeps a path of the host usable in the namespaces of a rootless cluster.

Unless the host's mounts are shared, the cluster does not see a disk that was mounted after it started: the same path
leads to the directory below the disk. A descriptor that was opened outside still leads to the disk.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from knarr.linux.constants import O_PATH

DESCRIPTORS = Path("/proc/self/fd")


@dataclass(frozen=True)
class HostPath:
    """``path`` as the user sees it, and a descriptor of ``anchor``, the nearest directory on it that exists."""

    path: Path
    anchor: Path
    fd: int

    def reachable(self) -> Path:
        """A path to the same file in this process's current mount namespace."""
        with suppress(OSError):
            is_same = os.path.samestat(self.anchor.stat(), os.fstat(self.fd))
            if is_same and os.statvfs(self.anchor).f_flag == os.fstatvfs(self.fd).f_flag:
                return self.path
        return DESCRIPTORS / str(self.fd) / self.path.relative_to(self.anchor)


@contextmanager
def held(path: Path) -> Iterator[HostPath]:
    """Hold on to the absolute ``path``, which need not exist. Raises OSError."""
    anchor = next(directory for directory in (path, *path.parents) if os.path.isdir(directory))  # noqa: PTH112
    fd = os.open(anchor, O_PATH | os.O_DIRECTORY)
    try:
        yield HostPath(path, anchor, fd)
    finally:
        os.close(fd)


def descriptors_of(path: Path) -> list[int]:
    """The descriptors that a child process must inherit to use a result of :meth:`HostPath.reachable`. Pure."""
    return [int(path.relative_to(DESCRIPTORS).parts[0])] if DESCRIPTORS in path.parents else []
