"""Uses ptrace(2) to follow the threads of a pod as they fork, execute programs and exit.

A thread can have only one tracer, so this tracer detaches from a thread when a debugger wants to attach to it.
"""

import os
import signal
import struct
import time
from collections.abc import Iterable
from contextlib import suppress

from knarr.cri_runtime.id_emulation import memory, signals
from knarr.cri_runtime.id_emulation.model.credentials import EFFECTIVE, REAL
from knarr.cri_runtime.id_emulation.paths import INT
from knarr.cri_runtime.id_emulation.threads import Thread, Threads
from knarr.cri_runtime.linux import ptrace
from knarr.linux import procfs

STOP_SIGNALS = (signal.SIGSTOP, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU)
ORPHAN_TIMEOUT_S = 0.1
"""How many seconds the tracer waits for a parent's fork event after a new thread has stopped for the first time.

After that time, the tracer checks whether the parent was killed, in which case the event will never arrive.
"""
_FORK_TICKS_MAX = procfs.TICKS_PER_S // 10
"""More CPU time than a thread can spend between starting its child and reporting the fork."""
AT_UID, AT_EUID, AT_GID, AT_EGID, AT_SECURE = 11, 12, 13, 14, 23
OPTIONS = ptrace.O_TRACESYSGOOD | ptrace.O_TRACEEXEC | ptrace.O_CHILDREN | ptrace.O_EXITKILL
_ALL_THREADS = 0x40000000
"""The flag __WALL, which makes waitpid(2) report threads as well as processes."""
_PAGE_BYTES = 4096


class _Newborn:
    """A new thread that has stopped for the first time, and whose creator's fork event has not arrived yet."""

    def __init__(self) -> None:
        self._due_at = time.monotonic() + ORPHAN_TIMEOUT_S
        self._suspects: dict[int, int] | None = None
        """The threads that may still be on their way to that event, with their CPU ticks when they were first seen."""

    def has_lost_creator(self, tids: Iterable[int]) -> bool:
        """Return whether each of the threads ``tids`` has either sent the fork event by now, or will never send it."""
        if time.monotonic() < self._due_at:
            return False
        self._due_at = time.monotonic() + ORPHAN_TIMEOUT_S
        suspects = {}
        for tid in tids if self._suspects is None else self._suspects:
            with suppress(OSError):  # the thread has exited
                now = procfs.Stat(f"{tid}/task/{tid}")
                first_ticks = now.cpu_ticks if self._suspects is None else self._suspects[tid]
                if now.state == "R" and now.cpu_ticks < first_ticks + _FORK_TICKS_MAX:
                    suspects[tid] = first_ticks
        self._suspects = suspects
        return not suspects


class Tracer:
    """Traces the threads of a pod, and updates the thread table when they fork, execute a program or exit."""

    def __init__(self, threads: Threads) -> None:
        self._threads = threads
        self._signals = signals.Signals()
        self._newborn: dict[int, _Newborn] = {}
        self._leaving: set[int] = set()
        """The threads from which this tracer must detach, because a debugger is waiting to attach to them."""

    def attach(self, thread: Thread) -> None:
        """Start tracing the first process of a container or of an exec session.

        Raises OSError if that process has already exited.
        """
        try:
            ptrace.request(ptrace.SEIZE, thread.tid, OPTIONS)
        except PermissionError:  # the host forbids ptrace(2), or knarr itself runs under a debugger
            self._threads.mark(self._threads.add_untraced(thread))
        else:
            self._threads.traced[thread.tid] = thread

    @property
    def has_newborn(self) -> bool:
        """Whether a new thread has stopped, and its parent's fork event has not arrived yet.

        If so, :meth:`handle_events` must be called again within ``ORPHAN_TIMEOUT_S``.
        """
        return bool(self._newborn)

    def give_way(self, caller: Thread, kind: int, target: int, *_: int) -> int | None:
        """Handle a debugger's request to trace a thread, which can have only one tracer."""
        thread = caller if kind == ptrace.TRACEME else self._threads.with_inner_id(caller, target & INT)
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

    def handle_events(self) -> None:
        """Handle the stops and exits of traced threads that are pending now."""
        orphans = [tid for tid, newborn in self._newborn.items() if newborn.has_lost_creator(self._threads.traced)]
        # Collect the events before any thread is resumed. waitpid(2) always reports the first stopped thread in the
        # kernel's list, so a few busy threads could otherwise keep the rest waiting forever.
        events = []
        with suppress(ChildProcessError):
            while (event := os.waitpid(-1, os.WNOHANG | _ALL_THREADS))[0]:
                events.append(event)
        for event in events:
            self._on_status(*event)
        # Nothing tells whose child an orphan is, so it cannot be given a user. But it has not run yet, and its creator
        # has not returned from fork(2). Killing it has the same effect as if the creator had died a moment earlier.
        for tid in orphans:
            if tid in self._newborn:
                os.kill(tid, signal.SIGKILL)

    def _on_status(self, tid: int, status: int) -> None:
        event = status >> 16
        if not os.WIFSTOPPED(status):
            self._newborn.pop(tid, None)
            self._forget(tid)
        elif tid in self._threads.traced or event == ptrace.EVENT_EXEC:
            with suppress(OSError):  # the thread was killed, and its exit will be reported
                self._on_stop(tid, os.WSTOPSIG(status), event)
        else:
            self._newborn[tid] = _Newborn()

    def _forget(self, tid: int) -> Thread | None:
        self._signals.forget(tid)
        self._leaving.discard(tid)
        return self._threads.remove(tid)

    def _add_child(self, creator: Thread, tid: int) -> None:
        has_stopped = self._newborn.pop(tid, None) is not None
        # The child may already have been killed. Its entry would then stay, and apply to the next thread with that ID.
        if has_stopped or _is_traced(tid):
            self._threads.traced[tid] = creator.child(tid)
        if has_stopped:
            with suppress(OSError):  # the thread was killed
                ptrace.request(ptrace.CONT, tid)

    def _on_stop(self, tid: int, number: int, event: int) -> None:
        if event == ptrace.EVENT_EXEC:
            self._on_exec(tid)
        thread = self._threads.traced[tid]
        pending_signal = 0
        if event in ptrace.EVENTS_OF_CHILDREN:
            self._add_child(thread, ptrace.event_message(tid))
        elif number == ptrace.SYSCALL_STOP:
            self._signals.release(tid)
        elif not event and signals.is_fatal_for_init(thread, number):
            return self._detach(thread, number)
        elif not event:
            pending_signal = self._signals.deliver(thread, number)
        is_holding = self._signals.is_holding(tid)
        if tid in self._leaving and not is_holding:
            return self._detach(thread, pending_signal)
        if event == ptrace.EVENT_STOP and number in STOP_SIGNALS:
            # CONT would undo the stop signal. With LISTEN, the thread stays stopped until it gets SIGCONT.
            return ptrace.request(ptrace.LISTEN, tid)
        return ptrace.request(ptrace.SYSEMU if is_holding else ptrace.CONT, tid, pending_signal)

    def _detach(self, thread: Thread, pending_signal: int) -> None:
        ptrace.request(ptrace.DETACH, thread.tid, pending_signal)
        self._forget(thread.tid)
        self._threads.mark(self._threads.add_untraced(thread))

    def _follow_exec(self, tid: int) -> Thread:
        # When a thread executes a program, its thread ID changes to the process ID. The event reports the former ID.
        former = self._threads.traced[ptrace.event_message(tid)]
        if former.tid != tid:
            self._forget(tid)
            self._forget(former.tid)
            self._threads.traced[tid] = former.child(tid)
            self._threads.traced[tid].after_exec = former.after_exec
        return self._threads.traced[tid]

    def _on_exec(self, tid: int) -> None:
        thread = self._follow_exec(tid)
        values = finish_exec(thread)
        if any(values.values()) and thread.is_emulated:
            with suppress(OSError):
                set_auxiliary_values(tid, values)


def finish_exec(thread: Thread) -> dict[int, int]:
    """Update a thread's credentials after execve(2), and return the values for the new program's auxiliary vector.

    The result maps AT_UID, AT_EUID, AT_GID, AT_EGID and AT_SECURE to their emulated values.
    """
    is_secure = thread.finish_exec()
    uids, gids = thread.credentials.uids, thread.credentials.gids
    values = {AT_UID: uids[REAL], AT_EUID: uids[EFFECTIVE], AT_GID: gids[REAL], AT_EGID: gids[EFFECTIVE]}
    return {**values, AT_SECURE: is_secure}


def _is_traced(tid: int) -> bool:
    """Return whether this process still traces the thread ``tid``, which ends when the thread's exit is collected."""
    with suppress(ChildProcessError):
        os.waitid(os.P_PID, tid, os.WEXITED | os.WNOHANG | os.WNOWAIT | _ALL_THREADS)
        return True
    return False


def set_auxiliary_values(tid: int, values: dict[int, int]) -> None:
    """Overwrite entries in the auxiliary vector of a program that has just been executed.

    C libraries read this vector to find out whether the program is running setuid. See getauxval(3).
    """
    address, word_bytes = ptrace.stack_of(tid)
    entry = struct.Struct("=QQ" if word_bytes == 8 else "=II")
    vector = os.fsencode(procfs.read(tid, "auxv")).rstrip(b"\0")
    vector += bytes(-len(vector) % entry.size)
    stack = b""
    # On the stack, the auxiliary vector comes after the pointers to the arguments and the environment variables.
    while (offset := stack.find(vector)) < 0:
        end = address + len(stack)
        stack += memory.read(tid, end, _PAGE_BYTES - end % _PAGE_BYTES)
    changed = b"".join(entry.pack(key, values.get(key, value)) for key, value in entry.iter_unpack(vector))
    memory.write(tid, address + offset, changed)
