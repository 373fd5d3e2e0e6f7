"""Resolves the paths in a thread's system calls, and checks that it may enter each directory. See path_resolution(7).

The emulator has more privileges than the container, so it follows symbolic links itself, from the thread's root. The
functions raise OSError with the error of the system call.
"""

import ctypes
import errno
import os
import stat
import struct
import time

from knarr.cri_runtime.id_emulation.files import File, mount_id
from knarr.cri_runtime.id_emulation.model import permissions
from knarr.cri_runtime.id_emulation.model.credentials import Credentials, require
from knarr.cri_runtime.id_emulation.model.permissions import EXECUTE, SEARCHES_ALL, Protections
from knarr.cri_runtime.id_emulation.mounts import FOREIGN, PROC
from knarr.cri_runtime.id_emulation.threads import Thread
from knarr.linux import procfs
from knarr.linux.constants import O_PATH, RESOLVE_IN_ROOT, RESOLVE_NO_SYMLINKS
from knarr.linux.libc import prepared_syscall

INT = 0xFFFFFFFF
"""The mask for an argument of the type ``int``, because the upper half of its register may contain garbage."""
CWD = -100 & INT
"""The value of AT_FDCWD, which makes a path relative to the working directory."""
_LINKS_MAX = 40
_NO_FOLLOW = O_PATH | os.O_NOFOLLOW
_PROC_ROOT_INODE = 1
_ENTERED_S = 1.0
"""How long, in seconds, the permission to enter a path's directories is cached.

The cache is cleared at once if the pod itself changes a directory.
"""

_openat2 = prepared_syscall("openat2")
_RELATIVE = struct.pack("=3Q", _NO_FOLLOW | os.O_CLOEXEC, 0, RESOLVE_NO_SYMLINKS)
_ABSOLUTE = struct.pack("=3Q", _NO_FOLLOW | os.O_CLOEXEC, 0, RESOLVE_NO_SYMLINKS | RESOLVE_IN_ROOT)
_HOW_BYTES = ctypes.c_size_t(len(_RELATIVE))


def _read_protections() -> Protections:
    try:
        return Protections(*(int(procfs.read("", f"sys/fs/protected_{name}")) for name in Protections.NAMES))
    except OSError:  # older kernels let only the host's root read them; these are the values that systemd sets
        return Protections(hardlinks=1, symlinks=1, regular=1, fifos=1)


PROTECTIONS = _read_protections()


class Unknown(Exception):
    """Raised if the emulator must not follow a path, so that the kernel has to execute the call unchanged."""


class Place:
    """The last name in a path, the directory that contains it, and the file that has this name, if there is one."""

    __slots__ = ("directory", "file", "has_slash", "name")

    def __init__(self, directory: File, name: bytes, file: File | None, has_slash: bool) -> None:
        self.directory = directory
        self.name = name
        self.file = file
        self.has_slash = has_slash

    def existing(self) -> File:
        """Return the file, which must exist."""
        if self.file is None:
            raise OSError(errno.ENOENT, "no such file")
        require(not self.has_slash or stat.S_ISDIR(self.file.mode), errno.ENOTDIR)
        return self.file


class _Entered:
    """A cache of the credentials that may enter all directories of a path.

    Checking that permission again would take four system calls per directory.
    """

    def __init__(self) -> None:
        self.keys: set[tuple[object, ...]] = set()
        self._expires_at = 0.0

    def has(self, key: tuple[object, ...]) -> bool:
        if (now := time.monotonic()) > self._expires_at:
            self.keys.clear()
            self._expires_at = now + _ENTERED_S
        return key in self.keys


_entered = _Entered()
forget_directories = _entered.keys.clear
"""Call this if a directory is moved or removed, or gets another mode or owner."""


def open_descriptor(thread: Thread, fd: int) -> int:
    """Open the file behind one of the thread's descriptors, or its working directory, with O_PATH."""
    fd &= INT
    try:
        opened = os.open(f"/proc/{thread.tid}/cwd" if fd == CWD else f"/proc/{thread.tid}/fd/{fd}", O_PATH)
    except FileNotFoundError:
        raise OSError(errno.EBADF, "no such descriptor") from None
    return _unless_foreign(thread, opened) if thread.mounts.has_foreign else opened


def open_root(thread: Thread) -> int:
    """Open the thread's root directory with O_PATH."""
    return os.open(f"/proc/{thread.tid}/root", O_PATH)


def _unless_foreign(thread: Thread, fd: int) -> int:
    if thread.mounts.has_foreign and thread.mounts.kind_of(mount_id(fd), thread.tid) == FOREIGN:
        os.close(fd)
        raise Unknown
    return fd


def find(thread: Thread, dirfd: int, path: bytes, follows: bool = True, who: Credentials | None = None) -> File:
    """Return the file at ``path``. ``who`` replaces the thread's credentials."""
    who = who or thread.credentials
    if path and path[-1] != 0x2F and not thread.mounts.has_foreign:  # the path does not end with a slash
        start = open_root(thread) if path[0] == 0x2F else open_descriptor(thread, dirfd)
        try:
            may_enter = who.effective & SEARCHES_ALL or _entered.has(_key(thread, who, os.fstat(start), path))
            fd = _open_without_links(start, path) if may_enter else -1
        finally:
            os.close(start)
        if fd >= 0:
            file = File(fd, thread, who)
            if not (follows and stat.S_ISLNK(file.mode)):
                return file
    return locate(thread, dirfd, path, follows or path.endswith(b"/"), who).existing()


def _key(thread: Thread, who: Credentials, start: os.stat_result, path: bytes) -> tuple[object, ...]:
    return thread.mounts, who, start.st_dev, start.st_ino, path[: path.rfind(b"/") + 1]


def _open_without_links(start: int, path: bytes) -> int:
    """Let the kernel resolve a path in one step. Return -1 if the path must be resolved name by name."""
    if path[0] == 0x2F:
        fd: int = _openat2(start, path, _ABSOLUTE, _HOW_BYTES)
    elif b".." in path:  # the path might leave the thread's root
        return -1
    else:
        fd = _openat2(start, path, _RELATIVE, _HOW_BYTES)
    if fd < 0 and ctypes.get_errno() == errno.ENOENT:
        raise OSError(errno.ENOENT, "no such file")
    return fd


def locate(
    thread: Thread,
    dirfd: int,
    path: bytes,
    follows: bool = False,
    who: Credentials | None = None,
    root: File | None = None,
) -> Place:
    """Resolve ``path`` up to its last name, which need not exist. ``root`` replaces the thread's root directory."""
    require(path, errno.ENOENT)
    who = who or thread.credentials
    start = root or File(open_root(thread) if path[0] == 0x2F else open_descriptor(thread, dirfd), thread, who)
    walk = Walk(thread, who, root)
    parents, _, name = path.rpartition(b"/")
    if not name or root or thread.mounts.has_foreign:
        return walk.run(start, path, follows)
    key = _key(thread, who, start.st, path)
    if parents and (who.effective & SEARCHES_ALL or _entered.has(key)):
        fd = _open_without_links(start.fd, parents + b"/")
        if fd >= 0:
            return walk.run(File(fd, thread, who), name, follows)
    place = walk.run(start, path, follows)
    if not who.effective & SEARCHES_ALL:
        _entered.has(key)  # this bounds the set
        _entered.keys.add(key)
    return place


class Walk:
    """Resolves a path name by name."""

    def __init__(self, thread: Thread, who: Credentials, root: File | None) -> None:
        self._thread = thread
        self._who = who
        self._known_root = root

    def run(self, directory: File, path: bytes, follows: bool) -> Place:
        has_slash = path.endswith(b"/")
        names = _reversed_names(path)
        links = 0
        while True:
            name = names.pop()
            require(stat.S_ISDIR(directory.mode), errno.ENOTDIR)
            permissions.check_access(self._who, directory, EXECUTE)
            file = self._open(directory, name)
            if file and stat.S_ISLNK(file.mode) and (names or follows):
                links += 1
                require(links <= _LINKS_MAX, errno.ELOOP)
                if not names:
                    permissions.check_following(self._who, directory, file, PROTECTIONS)
                if file.kind == PROC and not self._is_top_of_proc(directory):
                    file = self._jump(directory, name)
                else:
                    target = self._target(file, name)
                    has_slash = has_slash or (not names and target.endswith(b"/"))
                    names += _reversed_names(target)
                    directory = self._root() if target.startswith(b"/") else directory
                    continue
            if not names:
                return Place(directory, name, file, has_slash)
            if file is None:
                raise OSError(errno.ENOENT, "no such directory")
            directory = file

    def _root(self) -> File:
        self._known_root = self._known_root or File(open_root(self._thread), self._thread, self._who)
        return self._known_root

    def _open(self, directory: File, name: bytes) -> File | None:
        if name == b".." and directory.is_same(self._root()):
            return directory
        try:
            fd = os.open(name, _NO_FOLLOW, dir_fd=directory.fd)
        except FileNotFoundError:
            return None
        return File(_unless_foreign(self._thread, fd), self._thread, self._who)

    def _is_top_of_proc(self, directory: File) -> bool:
        return directory.st.st_ino == _PROC_ROOT_INODE

    def _target(self, link: File, name: bytes) -> bytes:
        # The kernel would resolve this link to the emulator's own process.
        if name in (b"self", b"thread-self") and link.kind == PROC:
            identity = self._thread.identity
            return b"%d" % identity.inner_pid + (b"" if name == b"self" else b"/task/%d" % identity.inner_tid)
        return os.readlink(b"", dir_fd=link.fd)

    def _jump(self, directory: File, name: bytes) -> File:
        """Follow a link such as /proc/PID/fd/1, which leads to a file that may have no path."""
        process = directory.process()
        if process is None or not process.is_set_up:  # that process's files may be outside of the container
            raise Unknown
        is_own = process.identity.pid == self._thread.identity.pid
        require(is_own or permissions.may_inspect(self._who, process.credentials), errno.EACCES)
        if process.mounts is not self._thread.mounts:  # the file's owner depends on the mounts of the other container
            return File(os.open(name, O_PATH, dir_fd=directory.fd), self._enter(process), self._who)
        return File(_unless_foreign(process, os.open(name, O_PATH, dir_fd=directory.fd)), self._thread, self._who)

    def _enter(self, process: Thread) -> Thread:
        self._root()
        self._thread = process
        return process


class Caller(Thread):
    """A thread whose paths the kernel resolves, in the container's mount namespace."""

    find = find
    locate = locate

    def descriptor(self, fd: int, who: Credentials | None = None) -> File:
        """Return the file behind a descriptor, or the working directory."""
        return File(open_descriptor(self, fd), self, who or self.credentials)


def _reversed_names(path: bytes) -> list[bytes]:
    return [name for name in reversed(path.split(b"/")) if name] or [b"."]
