"""A substitute for pidfds on kernels that lack them, such as gVisor. Use this module only through ``compat.py``.

The substitute is a pipe. A thread polls /proc, and makes the pipe readable when the watched process has exited. Because
of that thread, the pipe works only while the process that created it is running. Unlike a real pidfd, the pipe cannot
be passed to setns(2) or waitid(2).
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
"""Maps the inode number of each pipe to the pid and the start time of the process that it watches."""


def open_pipe(pid: int) -> int:
    """Return a descriptor that becomes readable when the process exits. Raises OSError."""
    try:
        stat = procfs.Stat(pid)
        # Keep this file open, because it still refers to the same process even if the pid is reused.
        status = os.open(f"/proc/{pid}/stat", os.O_RDONLY)
    except FileNotFoundError:
        raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH)) from None
    reader, writer = os.pipe()
    _processes[os.fstat(reader).st_ino] = pid, stat.started_ticks
    # The new thread inherits this mask, which keeps signals from being delivered to it.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        _thread.start_new_thread(_watch, (status, writer))
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return reader


def send_signal(pipe: int, number: int) -> None:
    """Send a signal to the process that ``pipe`` watches. Raises OSError.

    If the pid now belongs to a different process, no signal is sent, and ProcessLookupError is raised.
    """
    pid, started_ticks = _processes.get(os.fstat(pipe).st_ino, (0, 0))
    with suppress(FileNotFoundError):
        # A race between this check and the signal is very unlikely. The kernel assigns pids in sequence, so it would
        # have to cycle through all other pids before it reused this one.
        if pid and procfs.Stat(pid).started_ticks == started_ticks:
            return os.kill(pid, number)
    raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH))


def _watch(status: int, writer: int) -> None:
    """Make the pipe readable when the process exits. Stop early if the pipe's read end has been closed."""
    closing = select.poll()
    closing.register(writer, select.POLLERR)
    delay_ms = _FIRST_DELAY_MS
    while _is_running(status) and not closing.poll(delay_ms):
        delay_ms = min(delay_ms + delay_ms // 2, _LAST_DELAY_MS)
    del _processes[os.fstat(writer).st_ino]
    with suppress(BrokenPipeError):
        os.write(writer, b"\0")  # closing is not enough, because a forked child may have inherited the write end
    os.close(writer)
    os.close(status)


def _is_running(status: int) -> bool:
    with suppress(OSError):  # the process has been reaped
        fields = os.pread(status, 4096, 0).rpartition(b")")[2].split()
        state, threads = fields[0], int(fields[17])
        return state not in b"ZX" or (state == b"Z" and threads > 1)
    return False
