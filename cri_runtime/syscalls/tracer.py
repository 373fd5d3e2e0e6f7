"""Uses ptrace(2) to follow threads as they fork, execute programs, receive signals and exit."""

import os
import signal
import struct
import time
from collections.abc import Iterable
from contextlib import suppress

from knarr.cri_runtime.linux import ptrace
from knarr.cri_runtime.syscalls import memory, signals
from knarr.cri_runtime.syscalls.model.credentials import EFFECTIVE, REAL
from knarr.cri_runtime.syscalls.threads import Thread, Threads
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
PENDING = os.WNOHANG | _ALL_THREADS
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
    """Keeps the table of threads up to date. A subclass for each transport implements the methods ``_on_*``."""

    def __init__(self, threads: Threads, delivery: signals.Signals) -> None:
        self._threads = threads
        self._signals = delivery
        self._newborn: dict[int, _Newborn] = {}
        self.has_ended = False
        """Whether this tracer has nothing left to do."""

    def run_timers(self) -> float | None:
        """Do the work that is due, and return the milliseconds until this must be called again, if it must."""
        if self._newborn:
            self.handle_events()
        return ORPHAN_TIMEOUT_S * 1000 if self._newborn else None

    def handle_events(self) -> None:
        """Handle the stops and exits of traced threads that are pending now."""
        orphans = self._find_orphans() if self._newborn else ()
        # Collect the events before any thread is resumed. waitpid(2) always reports the first stopped thread in the
        # kernel's list, so a few busy threads could otherwise keep the rest waiting forever.
        events = []
        try:
            while (event := self._next_event())[0]:
                events.append(event)
        except ChildProcessError:
            pass
        for tid, status in events:
            self._on_status(tid, status)
        # Nothing tells whose child an orphan is, so it cannot be given a user. But it has not run yet, and its creator
        # has not returned from fork(2). Killing it has the same effect as if the creator had died a moment earlier.
        for tid in orphans:
            if tid in self._newborn:
                os.kill(tid, signal.SIGKILL)

    def _next_event(self) -> tuple[int, int]:
        return os.waitpid(-1, PENDING)

    def _find_orphans(self) -> list[int]:
        return [tid for tid, newborn in self._newborn.items() if newborn.has_lost_creator(self._threads.traced)]

    def _on_status(self, tid: int, status: int) -> None:
        event = status >> 16
        if not os.WIFSTOPPED(status):
            self._on_exit(tid)
        elif tid in self._threads.traced or event == ptrace.EVENT_EXEC:
            try:
                self._on_stop(tid, os.WSTOPSIG(status), event)
            except OSError:  # the thread was killed, and its exit will be reported
                return
        else:
            self._newborn[tid] = _Newborn()

    def _on_exit(self, tid: int) -> None:
        self._newborn.pop(tid, None)
        self._forget(tid)

    def _forget(self, tid: int) -> Thread | None:
        self._signals.forget(tid)
        return self._threads.remove(tid)

    def _on_stop(self, tid: int, number: int, event: int) -> None:
        thread = self._follow_exec(tid) if event == ptrace.EVENT_EXEC else self._threads.traced[tid]
        pending_signal = 0
        if event == ptrace.EVENT_SECCOMP or number == ptrace.SYSCALL_STOP:
            self._on_call(thread, event == ptrace.EVENT_SECCOMP)
        elif event == ptrace.EVENT_EXEC:
            self._on_exec(thread)
        elif event in ptrace.EVENTS_OF_CHILDREN:
            self._add_child(thread, ptrace.event_message(tid), event == ptrace.EVENT_CLONE)
        elif not event:
            pending_signal = self._on_signal(thread, number)
        # CONT would undo a stop signal. With LISTEN, the thread stays stopped until it gets SIGCONT.
        is_suspended = event == ptrace.EVENT_STOP and number in STOP_SIGNALS
        self._resume(thread, event, ptrace.LISTEN if is_suspended else ptrace.CONT, pending_signal)

    def _resume(self, thread: Thread, event: int, usual: int, pending_signal: int) -> None:
        ptrace.request(self._on_resume(thread, event, usual), thread.tid, pending_signal)

    def _add_child(self, creator: Thread, tid: int, is_thread: bool) -> None:
        has_stopped = self._newborn.pop(tid, None) is not None
        # The child may already have been killed. Its entry would then stay, and apply to the next thread with that ID.
        if has_stopped or _is_traced(tid):
            child = self._threads.traced[tid] = creator.child(tid)
            if is_thread:
                child.directories = creator.directories
        self._on_fork(creator, self._threads.traced.get(tid))
        if has_stopped:
            with suppress(OSError):  # the thread was killed
                ptrace.request(self._on_resume(child, ptrace.EVENT_STOP, ptrace.CONT), tid)

    def _follow_exec(self, tid: int) -> Thread:
        # When a thread executes a program, its thread ID changes to the process ID. The event reports the former ID.
        former = self._threads.traced[ptrace.event_message(tid)]
        if former.tid != tid:
            self._forget(tid)
            self._forget(former.tid)
            thread = self._threads.traced[tid] = former.child(tid)
            thread.after_exec, thread.load = former.after_exec, former.load
        return self._threads.traced[tid]

    def _on_call(self, thread: Thread, is_seccomp_stop: bool) -> None:
        """Handle a thread that has stopped at the start or the end of a system call."""
        raise NotImplementedError

    def _on_fork(self, creator: Thread, child: Thread | None) -> None:
        """Handle a new thread or process before it runs. ``child`` is None if it has already been killed."""

    def _on_exec(self, thread: Thread) -> None:
        """Handle a thread whose execve(2) has succeeded."""
        raise NotImplementedError

    def _on_signal(self, thread: Thread, number: int) -> int:
        """Return the signal that a thread must receive in place of ``number``, or 0 for none."""
        raise NotImplementedError

    def _on_resume(self, thread: Thread, event: int, usual: int) -> int:
        """Return the ptrace request with which to resume a thread. ``usual`` is CONT or LISTEN."""
        raise NotImplementedError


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
