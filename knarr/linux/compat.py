"""System calls and libc functions that some builds of Python do not offer.

If Python was built against an old glibc or old kernel headers, as uv's and conda-forge's builds are, it lacks these
functions even if the host supports them. knarr therefore always makes the calls itself, through ctypes. To keep short
commands fast, ctypes is imported only at the first call. All functions raise OSError.
"""

import errno
import os
import sys
lazy import ctypes

from knarr.linux.constants import O_PATH
lazy from knarr.linux import polled_pidfd
lazy from knarr.linux.libc import syscall

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import Any

MFD_CLOEXEC, MFD_ALLOW_SEALING = 1, 2
F_ADD_SEALS, F_GET_SEALS = 1033, 1034
F_SEAL_SEAL, F_SEAL_SHRINK, F_SEAL_GROW, F_SEAL_WRITE = 1, 2, 4, 8
RWF_DSYNC = 2
_POSIX_SPAWN_SETSIGDEF = 0x04
_POSIX_SPAWN_SETSID = 0x400 if sys.platform == "darwin" else 0x80
_OPAQUE_WORDS = 128
"""The buffer size, in 64-bit words, for posix_spawn's opaque structures. It is large enough for glibc and musl."""
_GVISOR_VERSION = "#1 SMP Sun Jan 10 15:06:54 PST 2016"
"""The build date that gVisor reports in uname(2)."""
IS_GVISOR = os.uname().version == _GVISOR_VERSION
"""Whether the kernel is gVisor.

Use this flag only for cases in which gVisor silently behaves differently from Linux. If gVisor returns an error, handle
that error instead of checking the flag.
"""


def _syscall(name: str, *args: object) -> int:
    return syscall(name, *args)


def pidfd_open(pid: int) -> int:
    """Return a pidfd for a process. If the kernel lacks pidfd_open(2), return a substitute from ``polled_pidfd.py``."""
    try:
        return _syscall("pidfd_open", pid, 0)
    except OSError as err:
        if err.errno != errno.ENOSYS:
            raise
    return polled_pidfd.open_pipe(pid)


def pidfd_send_signal(pidfd: int, number: int) -> None:
    """Send a signal to the process that ``pidfd`` refers to."""
    try:
        _syscall("pidfd_send_signal", pidfd, number, None, 0)
    except OSError as err:
        if err.errno != errno.ENOSYS:
            raise
        polled_pidfd.send_signal(pidfd, number)


def open_directory(path: str | os.PathLike[str], dir_fd: int | None = None) -> int:
    """Open a directory for reading. The call fails if the last component of ``path`` is a symbolic link."""
    flags = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
    if not IS_GVISOR:
        return os.open(path, flags, dir_fd=dir_fd)
    handle = os.open(path, flags | O_PATH, dir_fd=dir_fd)  # without O_PATH, gVisor follows the link despite O_NOFOLLOW
    try:
        return os.open(f"/proc/self/fd/{handle}", os.O_RDONLY)
    finally:
        os.close(handle)


def memfd_create(name: str, flags: int = MFD_CLOEXEC) -> int:
    """Create an anonymous in-memory file, and return its descriptor."""
    return _syscall("memfd_create", os.fsencode(name), flags)


def pwrite_durably(fd: int, data: bytes | memoryview, offset: int) -> int:
    """Write data at ``offset`` and flush it to disk. Return the number of bytes written."""
    iovec = (ctypes.c_char_p * 2)(bytes(data), ctypes.c_char_p(len(data)))  # struct iovec: an address and a length
    return _syscall("pwritev2", fd, iovec, 1, offset, 0, RWF_DSYNC)


def spawn_session(
    argv: Sequence[str], env: Mapping[str, str], file_actions: Sequence[Any], setsigdef: Sequence[int] = ()
) -> int:
    """Start a program in a new session with posix_spawn, and return its pid."""
    libc = ctypes.CDLL(None)

    def call(name: str, *args: object) -> None:
        if code := getattr(libc, name)(*args):
            raise OSError(code, os.strerror(code), argv[0])

    def to_array(texts: Sequence[str]) -> ctypes.Array[ctypes.c_char_p]:
        return (ctypes.c_char_p * (len(texts) + 1))(*map(os.fsencode, texts))

    names = {os.POSIX_SPAWN_OPEN: "addopen", os.POSIX_SPAWN_CLOSE: "addclose", os.POSIX_SPAWN_DUP2: "adddup2"}
    actions, attributes, signals = ((ctypes.c_uint64 * _OPAQUE_WORDS)() for _ in range(3))
    call("posix_spawnattr_init", attributes)
    call("posix_spawn_file_actions_init", actions)
    try:
        for kind, *args in file_actions:
            encoded = [arg if isinstance(arg, int) else os.fsencode(arg) for arg in args]
            call(f"posix_spawn_file_actions_{names[kind]}", actions, *encoded)
        for number in setsigdef:
            libc.sigaddset(signals, number)
        call("posix_spawnattr_setsigdefault", attributes, signals)
        call("posix_spawnattr_setflags", attributes, _POSIX_SPAWN_SETSID | _POSIX_SPAWN_SETSIGDEF)
        pid = ctypes.c_int()
        variables = to_array([f"{name}={value}" for name, value in env.items()])
        call("posix_spawn", ctypes.byref(pid), os.fsencode(argv[0]), actions, attributes, to_array(argv), variables)
        return pid.value
    finally:
        libc.posix_spawn_file_actions_destroy(actions)
        libc.posix_spawnattr_destroy(attributes)
