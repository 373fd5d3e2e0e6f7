"""A substitute for a pidfd, for kernels that have none, such as gVisor. Use it only through ``compat.py``.

The substitute is a pipe. A thread polls /proc, and makes the pipe readable when the process has exited. The pipe
therefore works only as long as the process that has opened it runs. It cannot be passed to setns(2) or waitid(2).
"""

import _thread
import errno
import os
import select
import signal
from contextlib import suppress

from knarr.linux import procfs

_FIRST_DELAY_MS, _LAST_DELAY_MS = 2, 100
_processes: dict[int, tuple[int, int]] = {}
"""The pid and the start time of each process that is being watched, by the inode of its pipe."""


def open_pipe(pid: int) -> int:
    """Return a descriptor that becomes readable when the process exits. Raises OSError."""
    try:
        stat = procfs.Stat(pid)
        # Unlike the pid, the open file can never refer to another process.
        status = os.open(f"/proc/{pid}/stat", os.O_RDONLY)
    except FileNotFoundError:
        raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH)) from None
    reader, writer = os.pipe()
    _processes[os.fstat(reader).st_ino] = pid, stat.started_ticks
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # the thread must not take any signal
    try:
        _thread.start_new_thread(_watch, (status, writer))
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return reader


def send_signal(pipe: int, number: int) -> None:
    """Signal the process of a pipe, unless another process has its pid by now. Raises OSError."""
    pid, started_ticks = _processes.get(os.fstat(pipe).st_ino, (0, 0))
    with suppress(FileNotFoundError):
        # The kernel assigns pids in turn, so this pid could be reused before the signal only if all other pids were
        # used first.
        if pid and procfs.Stat(pid).started_ticks == started_ticks:
            return os.kill(pid, number)
    raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH))


def _watch(status: int, writer: int) -> None:
    """Wait until the process has exited, or until nobody has the pipe open for reading."""
    closing = select.poll()
    closing.register(writer, select.POLLERR)
    delay_ms = _FIRST_DELAY_MS
    while _is_running(status) and not closing.poll(delay_ms):
        delay_ms = min(delay_ms + delay_ms // 2, _LAST_DELAY_MS)
    del _processes[os.fstat(writer).st_ino]
    with suppress(BrokenPipeError):
        os.write(writer, b"\0")  # closing is not enough, because a forked child may also have this end
    os.close(writer)
    os.close(status)


def _is_running(status: int) -> bool:
    with suppress(OSError):  # the process has been reaped
        fields = os.pread(status, 4096, 0).rpartition(b")")[2].split()
        state, threads = fields[0], int(fields[17])
        return state not in b"ZX" or (state == b"Z" and threads > 1)
    return False
