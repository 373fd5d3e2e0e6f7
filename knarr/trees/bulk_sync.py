"""Make many files durable at once, such as an unpacked layer or an extracted archive.

fsync(2) of each file waits only for these files. syncfs(2) waits for everything that any process has written to the
file system, but is about three times as fast for thousands of small files. So syncfs is used only for large trees, and
only while little other data is waiting for the disk. These times were measured for 12 kB files on ext4::

    files   other unwritten data   one syncfs   fsync of each file
      100                   none         8 ms                18 ms
      100                 300 MB       461 ms                19 ms
    3,000                   none       180 ms               447 ms
    3,000                 300 MB       621 ms               272 ms
"""

import errno
import os
import stat
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from knarr.linux import procfs
from knarr.linux.constants import O_PATH
from knarr.linux.libc import syscall
from knarr.linux.paths import Held, openat2
from knarr.storage.files import fsync
from knarr.trees.walk import list_tree

MANY_FILES = 200
BYTES_PER_FSYNC = 64 << 10
"""The estimated cost of one fsync call, expressed as the bytes that a disk could write in the same time."""
THREADS = 16
"""The number of threads that call fsync. Concurrent calls share journal commits and disk cache flushes."""
PATH_LENGTH_MAX = 4096
SYNC_FILE_RANGE_WRITE = 2
WRITE_AHEAD_BYTES = 16 << 20
CLOCK_TICK_NS = 2 * 10**9
"""How far a file's timestamps may lag behind the clock, on the coarsest file system."""


def sync_tree(top: Path, changed_since_ns: int = 0) -> None:
    """Flush a directory tree to disk, or only the files changed since ``changed_since_ns``. Raises OSError."""
    with Held(os.open(top, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)) as root:
        paths = _paths_to_sync(top, changed_since_ns)
        if paths is None:
            syscall("syncfs", root, subject=str(top))
        else:
            sync_paths(root, [*paths, "."])


def _paths_to_sync(top: Path, changed_since_ns: int) -> list[str] | None:
    """List the changed files of a tree. Return None as soon as it is clear that syncfs should be used instead."""
    paths = []
    size_bytes = 0
    try:
        for path, info in list_tree(top):
            if len(path) > PATH_LENGTH_MAX:
                return None
            if info.st_ctime_ns >= changed_since_ns - CLOCK_TICK_NS and not stat.S_ISLNK(info.st_mode):
                paths.append(path)
                size_bytes += info.st_size
                if len(paths) % MANY_FILES == 0 and _is_syncfs_faster(len(paths), size_bytes):
                    return None
    except OSError:  # the tree may not be read
        return None
    return paths


def sync_counted_tree(top: Path, files: int, size_bytes: int) -> None:
    """Flush a directory tree to disk, using its approximate file count and size to avoid listing a large tree."""
    if not _is_syncfs_faster(files, size_bytes):
        sync_tree(top)
        return
    with Held(os.open(top, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)) as root:
        syscall("syncfs", root, subject=str(top))


def _is_syncfs_faster(files: int, size_bytes: int) -> bool:
    return files >= MANY_FILES and _unwritten_bytes() - size_bytes < files * BYTES_PER_FSYNC


def sync_paths(root: int, paths: Sequence[str]) -> None:
    """Flush the files and directories at ``paths`` to disk. Raises OSError.

    The paths are resolved inside ``root``, which may be a running container's root. Special and missing files are
    skipped.
    """
    _apply(start_writing, root, paths)
    if len(paths) < MANY_FILES:
        _apply(fsync, root, paths)
        return
    with ThreadPoolExecutor(THREADS, "sync") as pool:
        for future in [pool.submit(_apply, fsync, root, paths[first::THREADS]) for first in range(THREADS)]:
            future.result()


def _apply(action: Callable[[int], None], root: int, paths: Sequence[str]) -> None:
    for path in paths:
        try:
            with Held(openat2(root, path, O_PATH)) as handle:
                if stat.S_IFMT(os.fstat(handle).st_mode) in (stat.S_IFREG, stat.S_IFDIR):  # never open a device
                    with Held(os.open(f"/proc/self/fd/{handle}", os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)) as fd:
                        action(fd)
        except OSError as err:
            if err.errno in (errno.EACCES, errno.ENAMETOOLONG, errno.EAGAIN):  # it cannot be opened
                with Held(openat2(root, ".", os.O_RDONLY)) as fd:
                    syscall("syncfs", fd, subject=path)
                return
            if err.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
                raise


def start_writing(fd: int) -> None:
    """Start writing a file's data to disk without waiting, which speeds up the following fsync."""
    with suppress(OSError):
        syscall("sync_file_range", fd, 0, 0, SYNC_FILE_RANGE_WRITE)


def write_ahead(fd: int, size_bytes: int, added_bytes: int) -> None:
    """Keep the disk busy while a large file grows, so that little is left for its fsync. Call it after each write."""
    if size_bytes % WRITE_AHEAD_BYTES < added_bytes:
        start_writing(fd)


def _unwritten_bytes() -> int:
    """Return the number of bytes in the host's page cache that are not yet written to disk."""
    memory = procfs.meminfo()
    return memory.get("Dirty", 0) + memory.get("Writeback", 0)
