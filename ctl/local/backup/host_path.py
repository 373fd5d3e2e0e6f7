"""Keeps a host path accessible after entering a rootless cluster's mount namespace.

A disk that was mounted after the cluster started may be invisible in that namespace. A file descriptor that was opened
beforehand still refers to the disk.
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
    """A path on the host, with an open descriptor for ``anchor``, the deepest existing directory along that path."""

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
    """Yield a handle that keeps an absolute path accessible from other mount namespaces. Raises OSError."""
    anchor = next(directory for directory in (path, *path.parents) if os.path.isdir(directory))  # noqa: PTH112
    fd = os.open(anchor, O_PATH | os.O_DIRECTORY)
    try:
        yield HostPath(path, anchor, fd)
    finally:
        os.close(fd)


def descriptors_of(path: Path) -> list[int]:
    """Return the descriptor that a child process must inherit to use a ``/proc/self/fd/N`` path, as a list."""
    return [int(path.relative_to(DESCRIPTORS).parts[0])] if DESCRIPTORS in path.parents else []
