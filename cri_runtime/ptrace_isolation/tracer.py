"""The tracer of a container, which adds process 1, limits and debuggers to what ``injection.py`` does."""

import errno
import os
import signal
import time
from contextlib import suppress
from functools import partial

from knarr.cri_runtime.linux import ptrace
from knarr.cri_runtime.ptrace_isolation import space
from knarr.cri_runtime.ptrace_isolation.cgroup_files import CgroupFiles
from knarr.cri_runtime.ptrace_isolation.injection import NUMBERS, InjectingTracer
from knarr.cri_runtime.ptrace_isolation.listing import Listings
from knarr.cri_runtime.ptrace_isolation.paths import UnionPaths
from knarr.cri_runtime.ptrace_isolation.processes import TracedProcesses
from knarr.cri_runtime.syscalls import signals, table
from knarr.cri_runtime.syscalls.threads import Thread, Threads
from knarr.cri_runtime.syscalls.tracer import PENDING
from knarr.linux import procfs

_WRITES = {NUMBERS[name]: name for name in space.WRITES}
_UNCATCHABLE = (*signals.FAULTS, signal.SIGSYS, signal.SIGSTOP)


class ContainerTracer(InjectingTracer):
    """The tracer of one container without namespaces. It ends when the container's first process has exited."""

    def __init__(
        self, threads: Threads, paths: UnionPaths, listings: Listings, processes: TracedProcesses, cgroup: CgroupFiles
    ) -> None:
        calls = table.WITH_PTRACE | table.WITH_PROCESS_LIMIT | table.WHILE_DEBUGGING
        handlers = {name: call.handler for name, call in calls.items()}
        own: dict[str, table.Handler] = {
            "fallocate": partial(space.check_allocation, paths),
            "seccomp": self._give_up_listeners,
        }
        super().__init__(threads, handlers | own)
        self._cgroup = cgroup
        self._execs: set[int] = set()
        """The processes that have joined the container after its first one, and are still running."""
        self._paths = paths
        self._listings = listings
        self._processes = processes
        self._tmpfs = [mount.tmpfs for mount in paths.union.mounts.values() if mount.tmpfs]

    def attach(self, thread: Thread) -> None:
        super().attach(thread)
        if self._processes.main_pid:
            self._execs.add(thread.tid)
        else:
            self._processes.main_pid = thread.tid

    def run_timers(self) -> float | None:
        for_orphans_ms = super().run_timers()
        for_tmpfs_ms = self._measure_tmpfs() if self._tmpfs else None
        for_cgroup_ms = self._cgroup.refresh()
        return for_orphans_ms or (for_cgroup_ms if for_tmpfs_ms is None else for_tmpfs_ms)

    def _next_event(self) -> tuple[int, int]:
        if not self._execs:
            return os.waitpid(-1, PENDING)
        # No process of the container waits for an exec, so /proc does not show its CPU time after it has exited.
        tid, status, used = os.wait4(-1, PENDING)
        if tid in self._execs and not os.WIFSTOPPED(status):
            self._execs.remove(tid)
            self._cgroup.add_cpu_time(used.ru_utime, used.ru_stime)
        return tid, status

    def _measure_tmpfs(self) -> float | None:
        watched = [tmpfs for tmpfs in self._tmpfs if tmpfs.due_at is not None]
        if not watched:
            return None
        for tmpfs in watched:
            if (tmpfs.due_at or 0) <= time.monotonic():
                tmpfs.measure()
            if tmpfs.overflowing:
                space.signal_overflow(tmpfs, self._threads.traced)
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
        self._processes.debugging.forget(tid)
        return super()._forget(tid)

    def _on_fork(self, creator: Thread, child: Thread | None) -> None:
        self._processes.limits.note_child(creator, child)

    def _resume(self, thread: Thread, event: int, usual: int, pending_signal: int) -> None:
        if attachment := self._processes.debugging.attached.get(tid := thread.tid):
            if event != ptrace.EVENT_STOP:
                ptrace.request(ptrace.INTERRUPT, tid)  # any other stop cancels the debugger's request
            elif tid not in self._operations and tid not in self._executing:
                self._signals.deliver(thread, 0)  # restarts a call that has failed with EINTR
                attachment.resume = partial(super()._resume, thread, event, usual, 0)
                return
        ptrace.request(self._on_resume(thread, event, usual), tid, pending_signal)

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
