"""Gets and sets attributes of the current process: prctl(2), capabilities, limits, signals and descriptors."""

import ctypes
import errno
import os
import signal
import struct
from collections.abc import Iterable

from knarr.linux import compat
from knarr.linux.constants import (
    KEYCTL_JOIN_SESSION_KEYRING,
    PR_CAP_AMBIENT,
    PR_CAP_AMBIENT_CLEAR_ALL,
    PR_CAP_AMBIENT_RAISE,
    PR_CAPBSET_DROP,
    PR_CAPBSET_READ,
    SECCOMP_SET_MODE_FILTER,
)
from knarr.linux.libc import libc, syscall
from knarr.linux.paths import Held

CAPABILITY_VERSION = struct.pack("<Ii", 0x20080522, 0)
"""The header argument of capset(2), which selects 64-bit capability sets and the calling process."""


IGNORED = (signal.SIGPIPE, signal.SIGXFSZ, signal.SIGTERM, signal.SIGINT, signal.SIGHUP, 32, 33)
"""Signals that may be ignored in this process and must be reset before exec.

Signals 32 and 33 are reserved by the C library, but the daemon's parent may have ignored them too.
"""


def prctl(option: int, arg2: int = 0, arg3: int = 0, arg4: int = 0, arg5: int = 0) -> int:
    """prctl(2). Raises OSError."""
    return libc("prctl", option, arg2, arg3, arg4, arg5, subject=f"option {option}")


def set_name(name: str) -> None:
    """Set the process name that ``ps`` shows, truncated to 15 bytes. Raises OSError."""
    syscall("prctl", 15, name.encode()[:15])


def bounding_set() -> int:
    """The capability bounding set as a bit mask."""
    mask = 0
    for number in range(64):
        try:
            mask |= prctl(PR_CAPBSET_READ, number) << number
        except OSError:  # EINVAL: past the last capability of this kernel
            break
    return mask


def last_capability() -> int:
    """The number of the last capability that this kernel knows. Raises OSError."""
    with open("/proc/sys/kernel/cap_last_cap") as file:
        return int(file.read())


CAPABILITIES = range(last_capability() + 1)


def keep_in_bounding_set(mask: int) -> None:
    """Drop all capabilities that are not in ``mask`` from the bounding set. Raises OSError."""
    for number in CAPABILITIES:  # also those that this process lacks: in a user namespace it has them all
        if not mask >> number & 1:
            prctl(PR_CAPBSET_DROP, number)


def set_capabilities(effective: int, permitted: int, inheritable: int) -> None:
    """capset(2). Raises OSError."""
    syscall("capset", CAPABILITY_VERSION, pack_capabilities(effective, permitted, inheritable))


def pack_capabilities(effective: int, permitted: int, inheritable: int) -> bytes:
    """Encode three capability masks as the data argument of capset(2)."""
    sets = effective, permitted, inheritable
    low_words = [mask & 0xFFFFFFFF for mask in sets]
    high_words = [mask >> 32 for mask in sets]
    return struct.pack("<6I", *low_words, *high_words)


def set_ambient(mask: int) -> None:
    """Set the ambient capabilities, which a non-root process keeps across exec. Raises OSError."""
    prctl(PR_CAP_AMBIENT, PR_CAP_AMBIENT_CLEAR_ALL)
    for number in CAPABILITIES:
        if mask >> number & 1:
            prctl(PR_CAP_AMBIENT, PR_CAP_AMBIENT_RAISE, number)


def install_filter(program: bytes, flags: int = 0) -> int:
    """Install a seccomp BPF filter.

    Return the notification file descriptor if ``flags`` requests one. Raises OSError.
    """
    address = ctypes.cast(ctypes.c_char_p(program), ctypes.c_void_p).value
    return syscall("seccomp", SECCOMP_SET_MODE_FILTER, flags, struct.pack("<QQ", len(program) // 8, address))


def set_limit(which: int, soft: int, hard: int, pid: int = 0) -> None:
    """prlimit(2), by default for this process. Unlike ``resource.setrlimit``, it reports the errno. Raises OSError."""
    syscall("prlimit64", pid, which, struct.pack("<QQ", soft % 2**64, hard % 2**64), 0)


def soft_limit(which: int, pid: int) -> int:
    """Return the soft value of a process's resource limit. Not every build of Python has prlimit. Raises OSError."""
    limits = (ctypes.c_uint64 * 2)()
    syscall("prlimit64", pid, which, None, limits)
    return int(limits[0])


def reset_signals() -> None:
    """Restore the default action for the signals that this process may have ignored or handled. Raises OSError."""
    for number in (*IGNORED, signal.SIGCHLD):
        syscall("rt_sigaction", number, bytes(32), 0, 8)


def leave_keyring() -> None:
    """Join a new session keyring, since keyrings are not namespaced. Raises OSError."""
    # gVisor never frees a keyring, and allows only 200 of them. Sharing one is safe there, because containers on gVisor
    # cannot call keyctl(2).
    if compat.IS_GVISOR:
        return
    try:
        syscall("keyctl", KEYCTL_JOIN_SESSION_KEYRING, 0)
    except OSError as err:
        # These errors are harmless, because if keyctl(2) is missing or blocked, containers cannot use keys either.
        if err.errno not in (errno.ENOSYS, errno.EPERM):
            raise


def close_all_but(keep: Iterable[int], above: int) -> None:
    """Close all descriptors with higher numbers than ``above``, except those in ``keep``. Raises OSError."""
    for end in sorted({fd for fd in keep if fd > above} | {2**31}):  # gVisor rejects descriptors of 2**31 and above
        if above + 1 < end:
            syscall("close_range", above + 1, end - 1, 0)
        above = end


def write(path: str, text: str) -> None:
    """Write to a kernel file, such as one in /proc, in one call. Raises OSError."""
    with Held(os.open(path, os.O_WRONLY)) as file:
        os.write(file, os.fsencode(text))
