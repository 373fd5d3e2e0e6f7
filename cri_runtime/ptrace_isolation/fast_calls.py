"""Chooses the system calls that reach the tracer as seccomp notifications, which are faster than ptrace stops.

A process installs a second seccomp filter for these calls. The kernel prefers a notification to a ptrace stop, so the
filter of ``filters.py`` stays as it is. That filter alone serves a process that cannot install the second one.
"""

import os
import re
import struct
from contextlib import suppress

from knarr.cri_runtime.linux import ptrace
from knarr.cri_runtime.linux.seccomp_notify import install_listener
from knarr.cri_runtime.linux.syscalls32 import numbers_of
from knarr.linux import compat
from knarr.linux.constants import O_PATH

_NAMES = """
    newfstatat stat lstat fstat statx faccessat2 faccessat access readlinkat readlink openat open getdents64 getcwd
    fchmodat2 fchmodat fchmod chmod fchownat fchown chown lchown utimensat listxattr llistxattr flistxattr
    getuid geteuid getgid getegid getresuid getresgid getgroups getppid uname statfs fstatfs fchdir
"""
"""The frequent calls whose handlers seldom need the thread to make a call, and may run twice."""
KEEPS_ANSWERS = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) >= (6, 18)
"""Whether every answer arrives. A signal can make older kernels drop it, and repeat the call without any notice."""
if KEEPS_ANSWERS:  # these calls would have another result the second time
    _NAMES += " mkdirat mkdir unlinkat unlink rmdir renameat2 renameat rename linkat link symlinkat symlink umask"
_NUMBERS = numbers_of(ptrace.MACHINE)
NUMBERS = frozenset(_NUMBERS[name] for name in _NAMES.split() if name in _NUMBERS)
MARK = 0x6B6E6172
"""A value for the sixth argument, which none of these calls uses. It exempts a call from notification."""
_SWITCH = "KNARR_SECCOMP_NOTIFY=0"
_LOAD, _IF_EQUAL, _IF_ANY_BIT, _RETURN = 0x20, 0x15, 0x45, 0x06
_ARGUMENTS, _NOTIFY, _ALLOW = 16, 0x7FC00000, 0x7FFF0000
"""The offset of the arguments in ``struct seccomp_data``, and the filter's two results."""


def install(environment: list[str]) -> list[int]:
    """Install the filter in this process if that is possible. Return its listener in a list, or an empty list."""
    # On aarch64, an answer overwrites the call's first argument, so the tracer could not restart the call.
    if ptrace.IS_X86 and not compat.IS_GVISOR and _SWITCH not in environment:
        with suppress(OSError):  # Linux is older than 5.19, or the host's sandbox already has a listener
            return [install_listener(_program(), must_wait=True)]
    return []


def _program() -> bytes:
    """Return the filter. A jump counts the instructions that it skips."""
    # The kernel refuses to add a descriptor that was opened with O_PATH, so such a call goes straight to ptrace.
    others = sorted(NUMBERS - {_NUMBERS["open"], _NUMBERS["openat"]})
    rows = [
        (_LOAD, 0, 0, 0),
        *((_IF_EQUAL, len(others) - index + 5, 0, number) for index, number in enumerate(others)),
        (_IF_EQUAL, 0, 2, _NUMBERS["open"]),
        (_LOAD, 0, 0, _ARGUMENTS + 8),
        (_IF_ANY_BIT, 6, 3, O_PATH),
        (_IF_EQUAL, 0, 5, _NUMBERS["openat"]),
        (_LOAD, 0, 0, _ARGUMENTS + 16),
        (_IF_ANY_BIT, 3, 0, O_PATH),
        (_LOAD, 0, 0, _ARGUMENTS + 40),
        (_IF_EQUAL, 1, 0, MARK),
        (_RETURN, 0, 0, _NOTIFY),
        (_RETURN, 0, 0, _ALLOW),
    ]
    return b"".join(struct.pack("=HBBI", *row) for row in rows)
