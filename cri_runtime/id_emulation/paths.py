"""Resolves the paths in a thread's system calls, and checks that the thread may enter each directory on the way.

The emulator can access files outside the container. To keep a symbolic link from leading there, this module follows
links itself, relative to the thread's root directory. The functions raise OSError with the error that the thread's
system call should return. See path_resolution(7).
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
"""The mask that extracts a C ``int`` argument from a 64-bit register, whose upper half may contain garbage."""
CWD = -100 & INT
"""The value of AT_FDCWD, which makes a path relative to the working directory."""
_LINKS_MAX = 40
_NO_FOLLOW = O_PATH | os.O_NOFOLLOW
_PROC_ROOT_INODE = 1
_ENTERED_S = 1.0
"""How long, in seconds, the emulator remembers that a thread may enter all directories of a path.

The cache is cleared earlier if the pod moves or removes a directory, or changes a directory's mode or owner.
"""

_openat2 = prepared_syscall("openat2")
_RELATIVE = struct.pack("=3Q", _NO_FOLLOW | os.O_CLOEXEC, 0, RESOLVE_NO_SYMLINKS)
_ABSOLUTE = struct.pack("=3Q", _NO_FOLLOW | os.O_CLOEXEC, 0, RESOLVE_NO_SYMLINKS | RESOLVE_IN_ROOT)
_HOW_BYTES = ctypes.c_size_t(len(_RELATIVE))


def _read_protections() -> Protections:
    try:
        return Protections(*(int(procfs.read("", f"sys/fs/protected_{name}")) for name in Protections.NAMES))
    except OSError:
        # Older kernels let only the host's root read these settings. Assume the values that systemd sets.
        return Protections(hardlinks=1, symlinks=1, regular=1, fifos=1)


PROTECTIONS = _read_protections()


class Unknown(Exception):
    """Raised if the emulator must not follow a path, for example into a FUSE mount.

    The emulator then makes no checks, and lets the kernel execute the system call.
    """


class Place:
    """A directory entry that a path refers to, which need not exist yet.

    ``name`` is the last component of the path, and ``directory`` is its parent. ``file`` is None if the entry does not
    exist. ``has_slash`` is true if the path ends with a slash.
    """

    __slots__ = ("directory", "file", "has_slash", "name")

    def __init__(self, directory: File, name: bytes, file: File | None, has_slash: bool) -> None:
        self.directory = directory
        self.name = name
        self.file = file
        self.has_slash = has_slash

    def existing(self) -> File:
        """Return the file, or raise OSError with ENOENT if it does not exist."""
        if self.file is None:
            raise OSError(errno.ENOENT, "no such file")
        require(not self.has_slash or stat.S_ISDIR(self.file.mode), errno.ENOTDIR)
        return self.file


class _Entered:
    """A cache of successful checks that a thread may enter all directories of a path.

    Without the cache, each check would take four system calls per directory.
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
"""Clears the cache of directory permissions. Call it if a directory is moved or removed, or changes mode or owner."""


def open_descriptor(thread: Thread, fd: int) -> int:
    """Open the file that the thread's descriptor ``fd`` refers to, with O_PATH, and return the new descriptor.

    If ``fd`` is CWD, the thread's working directory is opened.
    """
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
    """Return the file at ``path``. Permissions are checked for ``who``, which defaults to the thread's credentials."""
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
    """Open a path with a single openat2(2) call, which works only if the path leads through no symbolic link.

    Return the descriptor, or -1 if the caller must resolve the path one component at a time.
    """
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
    """Resolve ``path`` to a directory entry. The last component of the path need not exist.

    If ``root`` is given, the path is resolved as if that directory were the thread's root directory.
    """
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
        _entered.has(key)  # called only to clear an expired cache, which would otherwise grow without limit
        _entered.keys.add(key)
    return place


class Walk:
    """Resolves a path one component at a time, checking permissions and following symbolic links."""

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
        # The kernel would resolve /proc/self to the emulator's process instead of the calling thread's.
        if name in (b"self", b"thread-self") and link.kind == PROC:
            identity = self._thread.identity
            return b"%d" % identity.inner_pid + (b"" if name == b"self" else b"/task/%d" % identity.inner_tid)
        return os.readlink(b"", dir_fd=link.fd)

    def _jump(self, directory: File, name: bytes) -> File:
        """Follow a magic link such as /proc/PID/fd/1, which leads directly to a file that may have no path."""
        process = directory.process()
        if process is None or not process.is_set_up:  # the link may lead out of the container
            raise Unknown
        is_own = process.identity.pid == self._thread.identity.pid
        require(is_own or permissions.may_inspect(self._who, process.credentials), errno.EACCES)
        # If the process is in another container, that container's mounts determine the file's owner.
        if process.mounts is not self._thread.mounts:
            return File(os.open(name, O_PATH, dir_fd=directory.fd), self._enter(process), self._who)
        return File(_unless_foreign(process, os.open(name, O_PATH, dir_fd=directory.fd)), self._thread, self._who)

    def _enter(self, process: Thread) -> Thread:
        self._root()
        self._thread = process
        return process


class Caller(Thread):
    """A thread that makes an intercepted call, with methods that look up files in the thread's mount namespace."""

    find = find
    locate = locate

    def descriptor(self, fd: int, who: Credentials | None = None) -> File:
        """Return the file that the thread's descriptor ``fd`` refers to, or the working directory if ``fd`` is CWD."""
        return File(open_descriptor(self, fd), self, who or self.credentials)


def _reversed_names(path: bytes) -> list[bytes]:
    return [name for name in reversed(path.split(b"/")) if name] or [b"."]
