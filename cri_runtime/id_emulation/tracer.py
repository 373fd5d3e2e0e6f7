"""Follows the threads of a pod with namespaces. They stop only for events and signals, and not for system calls."""

import time
from contextlib import suppress

from knarr.cri_runtime.linux import ptrace
from knarr.cri_runtime.syscalls import signals, table
from knarr.cri_runtime.syscalls.threads import Thread, Threads
from knarr.cri_runtime.syscalls.tracer import OPTIONS, Tracer, finish_exec, set_auxiliary_values
from knarr.cri_runtime.syscalls.walk import INT
from knarr.linux import procfs


class PodTracer(Tracer):
    """The tracer of all containers of a pod. It lets go of a thread that a debugger wants to trace."""

    def __init__(self, threads: Threads) -> None:
        super().__init__(threads, signals.Signals(table.WITH_NAMESPACES))
        self._leaving: set[int] = set()
        """The threads from which this tracer must detach."""

    def attach(self, thread: Thread) -> None:
        """Start tracing the first process of a container or of an exec session. Raises OSError if it has exited."""
        try:
            ptrace.request(ptrace.SEIZE, thread.tid, OPTIONS)
        except PermissionError:  # the host forbids ptrace(2), or knarr itself runs under a debugger
            self._threads.mark(self._threads.add_untraced(thread))
        else:
            self._threads.traced[thread.tid] = thread

    def give_way(self, caller: Thread, kind: int, target: int, *_: int) -> int | None:
        """Handle a debugger's request to trace a thread, which can have only one tracer."""
        thread = caller if kind == ptrace.TRACEME else caller.relative(target & INT)
        if thread is None or not thread.is_traced or procfs.Stat(thread.tid).has_exited:
            return None
        self._leaving.add(thread.tid)
        ptrace.request(ptrace.INTERRUPT, thread.tid)
        if not caller.is_traced:
            self._wait_until_gone(thread)
            return None
        # Interrupt the debugger too, so that the kernel restarts the debugger's ptrace(2) call. The call is restarted
        # until this tracer has detached from the thread.
        ptrace.request(ptrace.INTERRUPT, caller.tid)
        return -ptrace.ERESTARTNOINTR

    def _wait_until_gone(self, thread: Thread) -> None:
        deadline = time.monotonic() + 1
        while thread.tid in self._leaving and time.monotonic() < deadline:
            time.sleep(0.001)
            self.handle_events()

    def _forget(self, tid: int) -> Thread | None:
        self._leaving.discard(tid)
        return super()._forget(tid)

    def _on_call(self, thread: Thread, is_seccomp_stop: bool) -> None:
        self._signals.release(thread.tid)

    def _on_exec(self, thread: Thread) -> None:
        values = finish_exec(thread)
        if any(values.values()) and thread.is_emulated:
            with suppress(OSError):
                set_auxiliary_values(thread.tid, values)

    def _on_signal(self, thread: Thread, number: int) -> int:
        # The kernel does not kill process 1 while it is traced, so the thread would repeat its fault forever.
        is_fault_of_init = number in signals.FAULTS and thread.processes.is_init(thread)
        if is_fault_of_init and not signals.may_catch(procfs.status(thread.tid), number):
            ptrace.repeat_breakpoint(thread.tid)
            self._signals.forget(thread.tid)
            self._leaving.add(thread.tid)
            return number
        return self._signals.deliver(thread, number)

    def _on_resume(self, thread: Thread, event: int, usual: int) -> int:
        if self._signals.is_holding(thread.tid):
            return usual if usual == ptrace.LISTEN else ptrace.SYSEMU
        if thread.tid not in self._leaving:
            return usual
        self._forget(thread.tid)
        self._threads.mark(self._threads.add_untraced(thread))
        return ptrace.DETACH
