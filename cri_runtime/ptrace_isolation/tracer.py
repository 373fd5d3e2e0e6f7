"""The tracer of a container, which adds process 1 and the size of a tmpfs to what ``injection.py`` does."""

import errno
import signal
import time
from contextlib import suppress

from knarr.cri_runtime.linux import ptrace
from knarr.cri_runtime.ptrace_isolation import space
from knarr.cri_runtime.ptrace_isolation.injection import NUMBERS, InjectingTracer
from knarr.cri_runtime.ptrace_isolation.listing import Listings
from knarr.cri_runtime.ptrace_isolation.paths import UnionPaths
from knarr.cri_runtime.ptrace_isolation.processes import TracedProcesses
from knarr.cri_runtime.syscalls import signals, table
from knarr.cri_runtime.syscalls.threads import Thread, Threads
from knarr.linux import procfs

_WRITES = {NUMBERS[name]: name for name in space.WRITES}
_UNCATCHABLE = (*signals.FAULTS, signal.SIGSYS, signal.SIGSTOP)


class ContainerTracer(InjectingTracer):
    """The tracer of one container without namespaces. It ends when the container's first process has exited."""

    def __init__(self, threads: Threads, paths: UnionPaths, listings: Listings, processes: TracedProcesses) -> None:
        super().__init__(threads, {name: call.handler for name, call in table.WITH_PTRACE.items()})
        self._paths = paths
        self._listings = listings
        self._processes = processes
        self._tmpfs = [mount.tmpfs for mount in paths.union.mounts.values() if mount.tmpfs]

    def run_timers(self) -> float | None:
        for_orphans_ms = super().run_timers()
        for_tmpfs_ms = self._measure_tmpfs() if self._tmpfs else None
        return for_tmpfs_ms if for_orphans_ms is None else for_orphans_ms

    def _measure_tmpfs(self) -> float | None:
        watched = [tmpfs for tmpfs in self._tmpfs if tmpfs.due_at is not None]
        if not watched:
            return None
        for tmpfs in watched:
            if (tmpfs.due_at or 0) <= time.monotonic():
                tmpfs.measure()
        was_checking = self._stops_at_every_call
        # While a tmpfs is full, all threads stop at every system call, so that their writes can be refused.
        self._stops_at_every_call = any(tmpfs.is_full for tmpfs in watched)
        if self._stops_at_every_call and not was_checking:
            for tid in self._threads.traced.keys() - self._operations.keys() - self._executing:
                with suppress(OSError):  # the thread has exited
                    ptrace.request(ptrace.INTERRUPT, tid)
        return max(0, min(tmpfs.due_at or 0 for tmpfs in watched) - time.monotonic()) * 1000

    def _on_exit(self, tid: int) -> None:
        thread = self._threads.traced.get(tid)
        super()._on_exit(tid)
        if thread:
            with suppress(OSError):  # it was not a whole process, or its parent has already waited for it
                thread.after_exec = thread.load = thread.program = None
                self._threads.add_untraced(thread)  # a zombie keeps its ID
        if tid == self._processes.main_pid:
            self.has_ended = True

    def _forget(self, tid: int) -> Thread | None:
        self._listings.forget(tid)
        return super()._forget(tid)

    def _on_signal(self, thread: Thread, number: int) -> int:
        # The kernel drops a signal for process 1 of a PID namespace if that process has no handler for the signal.
        is_protected = number not in _UNCATCHABLE and thread.program and self._processes.is_init(thread)
        # But the process can see that its ID is not 1, so it may rely on being killed by a signal that it raises.
        if is_protected and number in self._processes.raised and ptrace.sender(thread.tid) == self._processes.main_pid:
            self._processes.raised.remove(number)
            is_protected = False
        is_dropped = is_protected and not signals.may_catch(procfs.status(thread.tid), number)
        return self._signals.deliver(thread, 0 if is_dropped else number)

    def _on_any_call(self, thread: Thread) -> None:
        """Refuse the system call at which a thread has stopped, if it is about to write to a tmpfs that is full."""
        registers = ptrace.Registers(thread.tid)
        if registers.number in _WRITES and registers.is_at_entry:
            try:
                space.check_write(self._paths, thread, _WRITES[registers.number], registers.args)
            except OSError as err:
                if err.errno == errno.ENOSPC:
                    self._refuse(thread, registers, errno.ENOSPC)
