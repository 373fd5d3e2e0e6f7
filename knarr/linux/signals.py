"""Signals processes that a search has found, without hitting a later process that has the same pid.

Each process is first opened as a pidfd, and then the search is repeated. If the repeated search finds the pid, either
the pidfd refers to the process that was found, or its process has exited and the signal reaches nobody.
"""

import errno
import os

from knarr.linux import compat

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

OPEN_MAX = 128
"""The number of pidfds that are open at once. A container can have more processes than we may have descriptors."""


def signal_found(pids: "Iterable[int]", number: int, find: "Callable[[], Iterable[int]]") -> None:
    """Signal those of ``pids`` that ``find`` still returns. Processes that refuse the signal are skipped."""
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
                except (ProcessLookupError, PermissionError):
                    continue
        finally:
            for pidfd in pidfds.values():
                os.close(pidfd)


def signal_every(find: "Callable[[], Iterable[int]]", number: int) -> None:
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
        # The last two errors mean that the pid now belongs to a thread.
        if err.errno in (errno.ESRCH, errno.EINVAL, errno.ENOENT):
            return None
        raise
