"""Sends signals to the processes that a search has found, without the risk of signaling a reused pid.

A pidfd is opened for each pid, and then the search is repeated. A signal is sent through the pidfd only if the second
search also finds the pid. If the pid was reused in between, the pidfd refers to a process that has exited, so the
signal has no effect.
"""

import errno
import os

from knarr.linux import compat

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

OPEN_MAX = 128
"""The maximum number of pidfds to open at once, because a container's processes may outnumber our descriptor limit."""


def signal_found(pids: Iterable[int], number: int, find: Callable[[], Iterable[int]]) -> None:
    """Send a signal to each of ``pids`` that ``find`` still returns. Permission errors are ignored."""
    pending = sorted(pids)
    for start in range(0, len(pending), OPEN_MAX):
        pidfds = {}
        try:
            for pid in pending[start : start + OPEN_MAX]:
                if (pidfd := open_if_running(pid)) is not None:
                    pidfds[pid] = pidfd
            for pid in sorted(pidfds.keys() & find()):
                try:
                    compat.pidfd_send_signal(pidfds[pid], number)
                except ProcessLookupError, PermissionError:
                    continue
        finally:
            for pidfd in pidfds.values():
                os.close(pidfd)


def signal_every(find: Callable[[], Iterable[int]], number: int) -> None:
    """Signal each process that ``find`` returns, including processes that are forked in the meantime."""
    signaled: set[int] = set()
    while pids := set(find()) - signaled:
        signal_found(pids, number, find)
        signaled |= pids


def open_if_running(pid: int) -> int | None:
    """Return a pidfd for a process, or None if no process has this pid. Raises OSError."""
    try:
        return compat.pidfd_open(pid)
    except OSError as err:
        # EINVAL and ENOENT mean that the pid has been reused as the ID of a thread.
        if err.errno in (errno.ESRCH, errno.EINVAL, errno.ENOENT):
            return None
        raise
