"""Wrappers for the namespace system calls, such as unshare, setns and clone3."""

import ctypes
import fcntl
import os
import socket
import struct
from signal import SIGCHLD

from knarr.linux.constants import (
    CLONE_INTO_CGROUP,
    CLONE_PARENT,
    CLONE_PIDFD,
    CLONE_VFORK,
    IFF_UP,
    SIOCGIFFLAGS,
    SIOCSIFFLAGS,
)
from knarr.linux.libc import check, libc, syscall
from knarr.linux.syscalls import number_of


def unshare(flags: int) -> None:
    """unshare(2). Raises OSError."""
    libc("unshare", flags, subject=f"{flags:#x}")


def setns(fd: int, nstype: int = 0) -> None:
    """Join a namespace with setns(2). ``fd`` is a namespace file descriptor or a pidfd. Raises OSError."""
    libc("setns", fd, nstype, subject=fd)


def sethostname(name: str) -> None:
    """sethostname(2) in this process's UTS namespace. Raises OSError."""
    data = os.fsencode(name)
    libc("sethostname", data, len(data), subject=name)


def setdomainname(name: str) -> None:
    """setdomainname(2) in this process's UTS namespace. Raises OSError."""
    data = os.fsencode(name)
    syscall("setdomainname", data, len(data), subject=name)


def loopback_up() -> None:
    """Bring up ``lo`` in this process's network namespace; see netdevice(7). Raises OSError."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as control:
        row = fcntl.ioctl(control, SIOCGIFFLAGS, struct.pack("16sh14x", b"lo", 0))
        fcntl.ioctl(control, SIOCSIFFLAGS, struct.pack("16sh14x", b"lo", struct.unpack("16sh14x", row)[1] | IFF_UP))


_syscall = ctypes.PyDLL(None, use_errno=True).syscall
"""The C library's syscall(), called without releasing the GIL, because a forked child must hold the GIL."""
_syscall.restype = ctypes.c_long
_syscall.argtypes = (ctypes.c_long, *[ctypes.c_void_p] * 5)
_CLONE, _CLONE3 = (number_of(name, os.uname().machine) for name in ("clone", "clone3"))


class _CloneArgs(ctypes.Structure):
    _fields_ = [
        (name, ctypes.c_uint64)
        for name in (
            "flags",
            "pidfd",
            "child_tid",
            "parent_tid",
            "exit_signal",
            "stack",
            "stack_size",
            "tls",
            "set_tid",
            "set_tid_size",
            "cgroup",
        )
    ]


def clone3(flags: int, cgroup: int = -1) -> tuple[int, int]:
    """Fork with clone3(2), optionally into new namespaces and into the cgroup whose directory is open as ``cgroup``.

    The caller must be single-threaded. Returns (pid, pidfd) in the parent and (0, -1) in the child. Raises OSError.
    """
    pidfd = ctypes.c_int(-1)
    args = _CloneArgs(flags=flags | CLONE_PIDFD, pidfd=ctypes.addressof(pidfd), exit_signal=SIGCHLD)
    if cgroup >= 0:
        args.flags = args.flags | CLONE_INTO_CGROUP
        args.cgroup = cgroup
    ctypes.pythonapi.PyOS_BeforeFork()
    pid = -1
    try:
        pid = check(_syscall(_CLONE3, ctypes.byref(args), ctypes.sizeof(args), 0, 0, 0), "clone3")
    finally:
        if pid == 0:
            ctypes.pythonapi.PyOS_AfterFork_Child()
        else:
            ctypes.pythonapi.PyOS_AfterFork_Parent()
    return pid, pidfd.value


def fork_sibling(wait: bool) -> int:
    """Fork a process that has the same parent as the caller. Return its pid, or 0 in the new process.

    With ``wait``, block until the new process calls exec or exits. Raises OSError.
    """
    # clone(2) is used because seccomp filters reject clone3.
    return check(_syscall(_CLONE, CLONE_PARENT | SIGCHLD | (CLONE_VFORK if wait else 0), 0, 0, 0, 0), "clone")
