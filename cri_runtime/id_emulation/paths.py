"""Finds the files of a container that has namespaces.

``syscalls/walk.py`` takes four system calls for each directory of a path. This module lets the kernel resolve a path in
one call if the path contains no symbolic link, and the thread is known to be allowed to enter its directories.
"""

import ctypes
import errno
import os
import stat
import struct
import time
from contextlib import suppress

from knarr.cri_runtime.id_emulation.files import KernelFile, open_descriptor
from knarr.cri_runtime.id_emulation.mounts import Mounts
from knarr.cri_runtime.id_emulation.peeking import Peek
from knarr.cri_runtime.syscalls.files import File, Place
from knarr.cri_runtime.syscalls.handlers.arguments import AT_SYMLINK_NOFOLLOW
from knarr.cri_runtime.syscalls.model.credentials import Credentials, require
from knarr.cri_runtime.syscalls.model.permissions import SEARCHES_ALL
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.cri_runtime.syscalls.walk import CWD, INT, Walk
from knarr.linux.constants import O_PATH, RESOLVE_IN_ROOT, RESOLVE_NO_SYMLINKS
from knarr.linux.libc import prepared_syscall
from knarr.linux.owner_records import Record

_ENTERED_S = 1.0
"""How long, in seconds, the emulator remembers that a thread may enter all directories of a path.

The cache is cleared earlier if a pod of the node moves or removes a directory, or changes a directory's mode or owner.
The time limit remains for changes that the host makes.
"""
_FLAGS = O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC
_RELATIVE = struct.pack("=3Q", _FLAGS, 0, RESOLVE_NO_SYMLINKS)
_ABSOLUTE = struct.pack("=3Q", _FLAGS, 0, RESOLVE_NO_SYMLINKS | RESOLVE_IN_ROOT)
_HOW_BYTES = ctypes.c_size_t(len(_RELATIVE))
_SLASH = ord("/")
_TIME_BYTES = 8
_openat2 = prepared_syscall("openat2")


class Entered:
    """A pod's cache of successful checks that a thread may enter all directories of a path.

    The node's emulators share the file ``path``, which holds the time of the last change that clears their caches.
    """

    def __init__(self, path: str) -> None:
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        self._last_change = b""
        self.keys: set[tuple[object, ...]] = set()
        self._expires_at = 0.0

    def has(self, key: tuple[object, ...]) -> bool:
        now, last_change = time.monotonic(), os.pread(self._fd, _TIME_BYTES, 0)
        if now > self._expires_at or last_change != self._last_change:
            self.keys.clear()
            self._expires_at = now + _ENTERED_S
            self._last_change = last_change
        return key in self.keys

    def announce_change(self) -> None:
        """Clear the cache of every pod."""
        self.keys.clear()
        with suppress(OSError):  # the disk is full, so the other pods rely on the time limit
            os.pwrite(self._fd, time.monotonic_ns().to_bytes(_TIME_BYTES), 0)


class KernelPaths:
    """Implements the protocol ``Paths`` in a container's mount namespace."""

    def __init__(self, mounts: Mounts, entered: Entered) -> None:
        self._mounts = mounts
        self._entered = entered
        self._has_changed_root = False
        """Whether a thread has called chroot(2). From outside, ".." would lead out of its root."""

    def descriptor(self, thread: Thread, fd: int, who: Credentials | None = None) -> KernelFile:
        return KernelFile(_open_start(thread, fd, b"."), thread, who or thread.credentials, thread)

    def find(
        self, thread: Thread, dirfd: int, path: bytes, follows: bool = True, who: Credentials | None = None
    ) -> File:
        who = who or thread.credentials
        if path and path[-1] != _SLASH and not self._mounts.has_foreign:
            start = _open_start(thread, dirfd, path)
            try:
                may_enter = who.effective & SEARCHES_ALL or self._entered.has(self._key(who, os.fstat(start), path))
                fd = _open_without_links(start, path) if may_enter else -1
            finally:
                os.close(start)
            if fd >= 0:
                file = KernelFile(fd, thread, who, thread)
                if not (follows and stat.S_ISLNK(file.mode)):
                    return file
        return self.locate(thread, dirfd, path, follows or path.endswith(b"/"), None, who).existing()

    def peek(self, thread: Thread, dirfd: int, path: bytes | None, read: Peek) -> Record | None:
        if self._mounts.has_foreign or self._has_changed_root or not self._mounts.records.is_promising():
            return None
        dirfd &= INT
        if path and path[0] == _SLASH:
            start = b"/proc/%d/root" % thread.tid
        else:
            start = b"/proc/%d/cwd" % thread.tid if dirfd == CWD else b"/proc/%d/fd/%d" % (thread.tid, dirfd)
        if path is None:
            return self._mounts.records.find(start, 0, read)
        who = thread.credentials
        if not path or path[-1] == _SLASH or path.startswith(b"/proc/"):
            return None
        try:
            may_enter = who.effective & SEARCHES_ALL or self._entered.has(self._key(who, os.stat(start), path))
        except OSError:
            return None
        return self._mounts.records.find(b"%s/%s" % (start, path), AT_SYMLINK_NOFOLLOW, read) if may_enter else None

    def locate(
        self,
        thread: Thread,
        dirfd: int,
        path: bytes,
        follows: bool = False,
        root: KernelFile | None = None,
        who: Credentials | None = None,
    ) -> Place:
        require(path, errno.ENOENT)
        who = who or thread.credentials
        start = root or KernelFile(_open_start(thread, dirfd, path), thread, who, thread)
        known_root = root or (start if path[0] == _SLASH else None)
        walk = Walk(lambda: known_root or KernelFile(open_descriptor(thread, "root"), thread, who, thread))
        parents, _, name = path.rpartition(b"/")
        if not name or root or self._mounts.has_foreign:
            return walk.run(start, path, follows)
        key = self._key(who, start.st, path)
        is_known = who.effective & SEARCHES_ALL or self._entered.has(key)
        if parents and is_known and (fd := _open_without_links(start.fd, parents + b"/")) >= 0:
            return walk.run(KernelFile(fd, thread, who, thread), name, follows)
        place = walk.run(start, path, follows)
        if not is_known:
            self._entered.keys.add(key)
        return place

    def _key(self, who: Credentials, start: os.stat_result, path: bytes) -> tuple[object, ...]:
        return self, who, start.st_dev, start.st_ino, path[: path.rfind(b"/") + 1]

    def forget_directories(self) -> None:
        self._entered.announce_change()

    def change_root(self, directory: KernelFile) -> None:
        self._has_changed_root = True


def _open_start(thread: Thread, dirfd: int, path: bytes) -> int:
    """Open the directory at which the resolution of ``path`` starts."""
    dirfd &= INT
    return open_descriptor(thread, "root" if path[0] == _SLASH else "cwd" if dirfd == CWD else f"fd/{dirfd}")


def _open_without_links(start: int, path: bytes) -> int:
    """Open a path with a single openat2(2) call, which works only if the path leads through no symbolic link.

    Return the descriptor, or -1 if the caller must resolve the path one component at a time.
    """
    if path[0] == _SLASH:
        fd: int = _openat2(start, path, _ABSOLUTE, _HOW_BYTES)
    elif b".." in path:  # the path might leave the thread's root
        return -1
    else:
        fd = _openat2(start, path, _RELATIVE, _HOW_BYTES)
    if fd < 0 and ctypes.get_errno() == errno.ENOENT:
        raise OSError(errno.ENOENT, "no such file")
    return fd
