"""Enforces a container's ``pids.max`` and RLIMIT_NPROC, by counting the container's own threads.

The kernel cannot enforce them, because the container has no cgroup, and all of its users are one user of the host.
Forks are intercepted only in the threads to which a limit applies, so that other containers do not become slower.

See setrlimit(2), and Documentation/admin-guide/cgroup-v1/pids.rst in the kernel.
"""

import errno
import re
import resource
import struct
from collections.abc import Callable
from contextlib import suppress

from knarr.cri_runtime.ptrace_isolation import extra_filters
from knarr.cri_runtime.syscalls import memory, table
from knarr.cri_runtime.syscalls.model.credentials import REAL, mask_of, require
from knarr.cri_runtime.syscalls.results import Steps
from knarr.cri_runtime.syscalls.threads import Thread, Threads
from knarr.linux import procfs
from knarr.linux.constants import RLIMITS

UNLIMITED = 2**64 - 1
_LIMIT = struct.Struct("=QQ")
_SYS_RESOURCE = mask_of("SYS_RESOURCE")
_EXEMPTING = _SYS_RESOURCE | mask_of("SYS_ADMIN")


class ProcessLimits:
    """The limits on the number of a container's threads. ``read_maximum`` returns ``pids.max``, or None for "max"."""

    def __init__(
        self, threads: Threads, read_maximum: Callable[[], int | None], send_on_errand: Callable[[Thread, Steps], None]
    ) -> None:
        self._threads = threads
        self._read_maximum = read_maximum
        self._send_on_errand = send_on_errand
        self._forking: set[Thread] = set()
        """The threads that have been allowed to fork, and whose child is not in the table yet."""

    def admit(self, thread: Thread) -> bytes:
        """Return the seccomp filter that a process must install when it joins the container, if a limit applies."""
        thread.stops_at_forks = self._is_limited(thread)
        self._intercept_forks()
        return extra_filters.program(table.WITH_PROCESS_LIMIT) if thread.stops_at_forks else b""

    def note_child(self, creator: Thread, child: Thread | None) -> None:
        """Note that a thread has forked. This also detects a limit that ``docker update`` has added."""
        self._forking.discard(creator)
        if child and not child.stops_at_forks and self._is_limited(child):
            self._intercept_forks()

    def _is_limited(self, thread: Thread) -> bool:
        return thread.directories.process_limit is not None or self._read_maximum() is not None

    def _intercept_forks(self) -> None:
        for thread in self._threads.traced.values():
            if not thread.stops_at_forks and self._is_limited(thread):
                self._send_on_errand(thread, _stop_at_forks(thread))

    def fork(self, thread: Thread, call: str, *args: int) -> Steps:
        """Handle "fork", "vfork" or "clone"."""
        who, limit = thread.credentials, thread.directories.process_limit
        if (maximum := self._read_maximum()) is not None:
            require(not self._reaches([*self._threads, *self._forking], maximum), errno.EAGAIN)
        if limit and who.uids[REAL] and not who.effective & _EXEMPTING:
            own = [
                other for other in (*self._threads, *self._forking) if other.credentials.uids[REAL] == who.uids[REAL]
            ]
            require(not self._reaches(own, limit[0]), errno.EAGAIN)
        self._forking.add(thread)
        try:
            return (yield call, *args)
        finally:
            self._forking.discard(thread)

    @staticmethod
    def _reaches(threads: list[Thread], limit: int) -> bool:
        return len(threads) >= limit and sum(map(_is_counted, threads)) >= limit

    def exchange(self, thread: Thread, target: Thread, new: int, old: int) -> int:
        """Finish prlimit(2) for RLIMIT_NPROC. ``new`` and ``old`` are addresses in the memory of ``thread``, or 0."""
        soft, hard = resource.getrlimit(RLIMITS["RLIMIT_NPROC"])
        previous = target.directories.process_limit or (soft & UNLIMITED, hard & UNLIMITED)
        if new:
            soft, hard = _LIMIT.unpack(memory.read(thread.tid, new, _LIMIT.size))
            require(soft <= hard, errno.EINVAL)
            require(hard <= previous[1] or thread.credentials.effective & _SYS_RESOURCE)
            if (soft, hard) != previous:
                target.directories.process_limit = soft, hard
                self._intercept_forks()
        if old:
            memory.write(thread.tid, old, _LIMIT.pack(*previous))
        return 0


def show_limit(process: Thread, limits: bytes) -> bytes:
    """Put a process's emulated RLIMIT_NPROC into ``limits``, which is the content of its /proc/PID/limits."""
    if (limit := process.directories.process_limit) is None:
        return limits
    soft, hard = (b"unlimited" if value == UNLIMITED else b"%d" % value for value in limit)
    return re.sub(rb"(?<=Max processes {13}).{41}", b"%-20s %-20s" % (soft, hard), limits)


def _stop_at_forks(thread: Thread) -> Steps:
    if not thread.stops_at_forks:
        thread.stops_at_forks = True
        yield from extra_filters.install(thread, table.WITH_PROCESS_LIMIT)
    return 0


def _is_counted(thread: Thread) -> bool:
    """Return False for a thread that the kernel would already have released, if the thread were not traced.

    A process counts until its parent has waited for it, but other threads count only until they exit.
    """
    with suppress(OSError):
        is_process = not thread.is_traced or thread.identity.pid == thread.tid
        return is_process or not procfs.Stat(f"{thread.tid}/task/{thread.tid}").has_exited
    return False
