"""The file system interface of the write-ahead log. Tests replace it to simulate power failures."""

import os
from pathlib import Path
from typing import Protocol

from knarr.installation import portable
from knarr.storage.files import remove_durably, sync_directory


class File(Protocol):
    """An open file. All methods block, and may raise OSError."""

    def read(self) -> bytes:
        """Return the whole content."""

    def write(self, data: bytes, offset: int) -> None:
        """Write all of ``data`` at ``offset``. It is not durable until ``sync`` is called."""

    def write_durably(self, data: bytes, offset: int) -> None:
        """Write all of ``data`` and sync it to disk. After a failure, it is unknown how much was written."""

    def sync(self) -> None:
        """Flush the file to disk. After a failure, the state of everything written since the last sync is unknown."""

    def resize(self, used_bytes: int, size_bytes: int) -> None:
        """Truncate the file to ``used_bytes``, then reserve space up to ``size_bytes``, which reads as zeros."""

    def close(self) -> None:
        """Close the file."""


class FS(Protocol):
    """A file system. All methods block, and may raise OSError."""

    def list(self, directory: Path) -> list[str]:
        """The names in a directory, sorted."""

    def open(self, path: Path, create: bool = False) -> File:
        """Open a file for reading and writing. If ``create`` is set, create or truncate it."""

    def rename(self, old: Path, new: Path) -> None:
        """Rename a file within its directory, and sync the change to disk."""

    def remove(self, path: Path) -> None:
        """Remove a file if it exists, and sync the change to disk."""


_FILL_BYTES = 256 << 10


class _OSFile:
    def __init__(self, path: Path, flags: int) -> None:
        self._fd = os.open(path, flags | os.O_RDWR | os.O_CLOEXEC, 0o600)
        self._filled = self._reserved = 0

    def read(self) -> bytes:
        return os.pread(self._fd, os.fstat(self._fd).st_size, 0)

    def write(self, data: bytes, offset: int) -> None:
        written = os.pwrite(self._fd, data, offset)
        while written < len(data):
            written += os.pwrite(self._fd, memoryview(data)[written:], offset + written)

    def write_durably(self, data: bytes, offset: int) -> None:
        end = offset + len(data)
        if self._filled < end < self._reserved:
            # Write zeros ahead of the data: a synchronous write into merely reserved space takes up to twice as long.
            self._filled = min(end + _FILL_BYTES, self._reserved)
            data += bytes(self._filled - end)
        # RWF_DSYNC replaces a separate fdatasync: after every system call this thread waits for the interpreter lock.
        written = portable.pwrite_durably(self._fd, data, offset)
        while written < len(data):
            rest = memoryview(data)[written:]
            written += portable.pwrite_durably(self._fd, rest, offset + written)

    def sync(self) -> None:
        portable.sync_data(self._fd)

    def resize(self, used_bytes: int, size_bytes: int) -> None:
        os.ftruncate(self._fd, used_bytes)
        if size_bytes > used_bytes:
            portable.extend_file(self._fd, used_bytes, size_bytes)
        self._filled = used_bytes
        self._reserved = size_bytes

    def close(self) -> None:
        os.close(self._fd)


class _UnsyncedFile(_OSFile):
    def write_durably(self, data: bytes, offset: int) -> None:
        self.write(data, offset)

    def sync(self) -> None:
        """Do nothing, so the data stays in the page cache until the kernel writes it."""


class OSFS:
    """The real file system."""

    def list(self, directory: Path) -> list[str]:
        """Return the sorted names in a directory."""
        return sorted(path.name for path in directory.iterdir())

    def open(self, path: Path, create: bool = False) -> File:
        """Open a file for reading and writing. If ``create`` is set, create or truncate it."""
        return _OSFile(path, os.O_CREAT | os.O_TRUNC if create else 0)

    def rename(self, old: Path, new: Path) -> None:
        """Rename a file and sync its directory."""
        old.rename(new)
        sync_directory(new.parent)

    def remove(self, path: Path) -> None:
        """Remove a file if it exists, and sync its directory."""
        remove_durably(path)


class UnsyncedFS(OSFS):
    """A file system that never syncs, for ``--unsafe-no-fsync``.

    Writes survive a process crash but not a host crash.
    """

    def open(self, path: Path, create: bool = False) -> File:
        """Open a file whose writes are never synced."""
        return _UnsyncedFile(path, os.O_CREAT | os.O_TRUNC if create else 0)

    def rename(self, old: Path, new: Path) -> None:
        """Rename a file without syncing its directory."""
        old.rename(new)

    def remove(self, path: Path) -> None:
        """Remove a file if it exists, without syncing its directory."""
        path.unlink(missing_ok=True)
