"""Gives an early release the functions that portable builds of Python lack. It is run at the top of its modules."""

import ctypes
import fcntl
import os
import signal


def _call(number, *args):
    libc = ctypes.CDLL(None, use_errno=True)
    if (result := libc.syscall(number, *args)) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def _spawn(*args, setsid=False, spawn=os.posix_spawn, **options):
    return spawn(*args, **options, **({"setpgroup": 0} if setsid else {}))


def _write_durably(fd, buffers, offset, _flags=0):
    written = os.pwrite(fd, b"".join(buffers), offset)
    os.fdatasync(fd)
    return written


if not hasattr(os, "pidfd_open"):
    os.pidfd_open = lambda pid, flags=0: _call(434, pid, flags)
    signal.pidfd_send_signal = lambda fd, number, *_: _call(424, fd, int(number), None, 0)
    os.P_PIDFD, os.posix_spawn = 3, _spawn
    os.RWF_DSYNC, os.pwritev = 2, _write_durably
    os.MFD_CLOEXEC, os.MFD_ALLOW_SEALING = 1, 2
    os.memfd_create = lambda name, flags=1: ctypes.CDLL(None).memfd_create(os.fsencode(name), flags)
    fcntl.F_ADD_SEALS, fcntl.F_GET_SEALS = 1033, 1034
    fcntl.F_SEAL_SEAL, fcntl.F_SEAL_SHRINK, fcntl.F_SEAL_GROW, fcntl.F_SEAL_WRITE = 1, 2, 4, 8
