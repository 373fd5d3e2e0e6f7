"""Measures and removes directory trees.

It avoids recursion, because containers can create trees of any depth.
"""

import fcntl
import os
import stat
import struct
import threading
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
lazy import logging

from knarr.linux.compat import open_directory
from knarr.linux.constants import FS_IOC_GETFLAGS, FS_IOC_SETFLAGS, FS_TOPDIR_FL

OPEN_LEVELS_MAX = 32
"""The number of directory levels that stay open during a walk. Deeper ones are closed and reopened through ``..``."""
_REMOVAL_THREADS_MAX = 7  # besides the caller; more only use more CPU time, because they compete for the GIL
_DIRECTORIES_PER_THREAD = 32
"""The number of subdirectories for each extra thread that removes a tree. A small tree needs no extra thread."""


def make_top(top: Path) -> None:
    """Create a parent directory for many unrelated directory trees, if it is missing. Raises OSError.

    On ext4 without a journal, which many microVMs use, this sets the T flag (chattr(1)) to spread the trees over the
    disk. Otherwise creating files is slow, because the kernel checks every nearby inode that was freed in the last
    minute.
    """
    top.mkdir(parents=True, exist_ok=True, mode=0o700)
    if not _lacks_journal(top):
        return
    fd = open_directory(top)
    try:
        (flags,) = struct.unpack("i", fcntl.ioctl(fd, FS_IOC_GETFLAGS, bytes(4)))
        fcntl.ioctl(fd, FS_IOC_SETFLAGS, struct.pack("i", flags | FS_TOPDIR_FL))
    except OSError:
        pass  # the flag is only a hint
    finally:
        os.close(fd)


def _lacks_journal(path: Path) -> bool:
    """Whether ``path`` lies on an ext4 without a journal."""
    device = path.stat().st_dev
    name = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve().name
    try:
        return Path(f"/sys/fs/ext4/{name}/journal_task").read_text().strip() == "<none>"
    except OSError:
        return False


def remove_tree(top: Path, dir_fd: int | None = None) -> None:
    """Remove a directory tree, including read-only directories, and log a warning if a part of it remains.

    Mount points are skipped. It is not an error if there is no directory at ``top``. Symlinks are not followed.

    Instead of recursing, this function moves each subdirectory up into ``top`` and empties it there. So the stack, the
    number of open files and the path length do not grow with the tree's depth.
    """
    try:
        _unlock(top, dir_fd)
        fd = open_directory(top, dir_fd)
        try:
            while _remove_children(fd, _remove_files(fd)):
                pass
            os.rmdir(top, dir_fd=dir_fd)
        finally:
            os.close(fd)
    except FileNotFoundError, NotADirectoryError:
        pass
    except OSError as err:
        logging.getLogger(__name__).warning("cannot remove all of %s: %s", top, err.strerror)


def _unlock(name: Path | str, parent: int | None) -> None:
    """Give the user all permissions on a directory, which are needed to move it and to empty it. Raises OSError."""
    mode = os.lstat(name, dir_fd=parent).st_mode
    if stat.S_ISDIR(mode) and ~mode & stat.S_IRWXU:
        with suppress(PermissionError):  # the directory belongs to someone else
            os.chmod(name, stat.S_IMODE(mode) | stat.S_IRWXU, dir_fd=parent)


def _remove_files(directory: int) -> list[str]:
    """Remove the files in an open directory, and return the names of its subdirectories. Raises OSError."""
    while True:
        subdirectories = []
        has_removed = False
        with os.scandir(directory) as entries:
            for entry in entries:
                with suppress(OSError):
                    if entry.is_dir(follow_symlinks=False):
                        subdirectories.append(entry.name)
                    else:
                        os.unlink(entry.name, dir_fd=directory)
                        has_removed = True
        if not has_removed:  # some file systems skip entries if the directory changes while it is listed
            return subdirectories


def _remove_children(top: int, names: Sequence[str]) -> bool:
    """Remove subdirectories of ``top``, and return whether that made any progress.

    A removal often waits for the disk, to read an inode or to discard blocks. Threads let these waits overlap.
    """
    pending = iter(names)
    outcomes: set[bool] = set()

    def work(fd: int) -> None:
        try:
            for name in pending:
                outcomes.add(_remove_child(fd, name))
        finally:
            os.close(fd)

    threads = []
    for _ in range(min(len(names) // _DIRECTORIES_PER_THREAD, _REMOVAL_THREADS_MAX)):
        # Each thread has its own descriptor. After Ctrl-C, the number of ``top`` could be reused for another directory.
        thread = threading.Thread(target=work, args=(fd := os.dup(top),), name="removal", daemon=True)
        try:
            thread.start()
            threads.append(thread)
        except RuntimeError:  # the process may not have more threads
            os.close(fd)
    work(os.dup(top))
    for thread in threads:
        thread.join()
    return any(outcomes)


def _remove_child(top: int, name: str) -> bool:
    """Remove a subdirectory of ``top``, after moving its own subdirectories into ``top``.

    Return whether a directory was removed or moved up.
    """
    has_progressed = False
    with suppress(OSError):
        name = _move_into(top, name, top)  # this fails for a mount point, which protects its contents
        _unlock(name, top)
        fd = open_directory(name, top)
        try:
            for subdirectory in _remove_files(fd):
                with suppress(OSError):
                    _move_up(top, subdirectory, fd)
                    has_progressed = True
            # The directory is still open, so the kernel frees its blocks only after it has unlocked ``top``.
            os.rmdir(name, dir_fd=top)
            has_progressed = True
        finally:
            os.close(fd)
    return has_progressed


def _move_up(top: int, name: str, parent: int) -> None:
    """Move a subdirectory of ``parent`` into ``top``, even if it is read-only. Raises OSError."""
    try:
        _move_into(top, name, parent)
    except PermissionError:
        name = _move_into(parent, name, parent)  # this fails for a mount point, whose mode must not be changed
        _unlock(name, parent)
        _move_into(top, name, parent)


def _move_into(top: int, name: str, parent: int) -> str:
    """Move an entry of ``parent`` into ``top``, and return its new, unique name. Raises OSError."""
    new_name = os.urandom(12).hex()
    os.rename(name, new_name, src_dir_fd=parent, dst_dir_fd=top)
    return new_name


class _Level:
    """One directory in a disk usage walk, with its entries' total size and its unvisited subdirectories."""

    def __init__(self, name: Path | str, parent_fd: int | None = None) -> None:
        self.fd = open_directory(name, parent_fd)
        self.size = self.count = 0
        self.waiting: list[str] = []
        try:
            with os.scandir(self.fd) as entries:
                for entry in entries:
                    self._add(entry)
        except OSError:
            os.close(self.fd)
            raise

    def _add(self, entry: os.DirEntry[str]) -> None:
        try:
            self.size += entry.stat(follow_symlinks=False).st_blocks * 512
        except OSError:
            return
        self.count += 1
        if entry.is_dir(follow_symlinks=False):
            self.waiting.append(entry.name)

    def suspend(self) -> None:
        """Close the directory's file descriptor until :meth:`resume` reopens it."""
        self._identity = os.fstat(self.fd)
        os.close(self.fd)
        self.fd = -1

    def resume(self, child_fd: int) -> None:
        """Reopen the directory as the parent of ``child_fd``, unless that child has been moved. Raises OSError."""
        fd = open_directory("..", child_fd)
        if os.path.samestat(os.fstat(fd), self._identity):
            self.fd = fd
        else:
            os.close(fd)


def disk_usage(directory: Path) -> tuple[int, int]:
    """Return the bytes and inodes that a directory tree uses, without following symlinks.

    Files that are moved or deleted during the walk may be missed. The tree may have any depth.
    """
    try:
        # From ``directory`` to the current one. Invariant: the first and the last are open.
        levels = [_Level(directory)]
    except OSError:
        return 0, 1
    size = levels[0].size
    count = levels[0].count + 1
    while levels:
        current = levels[-1]
        if not current.waiting:
            _leave(levels)
            continue
        try:
            child = _Level(current.waiting.pop(), current.fd)
        except OSError:
            continue
        size = size + child.size
        count = count + child.count
        if len(levels) > OPEN_LEVELS_MAX:
            current.suspend()
        levels.append(child)
    return size, count


def _leave(levels: list[_Level]) -> None:
    """Move the walk up to the parent directory, or to the nearest open ancestor if the parent is gone."""
    finished = levels.pop()
    try:
        if levels and levels[-1].fd < 0:
            levels[-1].resume(finished.fd)
    except OSError:
        pass  # the parent has been removed or moved
    finally:
        os.close(finished.fd)
    while levels and levels[-1].fd < 0:
        levels.pop()
