"""Uses ptrace(2) to follow the threads of a pod as they fork, execute programs and exit.

A thread can have only one tracer, so this tracer detaches from a thread when a debugger wants to attach to it.
"""

import os
import signal
import struct
import time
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
AT_UID, AT_EUID, AT_GID, AT_EGID, AT_SECURE = 11, 12, 13, 14, 23
OPTIONS = ptrace.O_TRACESYSGOOD | ptrace.O_TRACEEXEC | ptrace.O_CHILDREN | ptrace.O_EXITKILL
_ALL_THREADS = 0x40000000
"""The flag __WALL, which makes waitpid(2) report threads as well as processes."""
_PAGE_BYTES = 4096


class Tracer:
    """Traces the threads of a pod, and updates the thread table when they fork, execute a program or exit."""

    def __init__(self, threads: Threads) -> None:
        self._threads = threads
        self._signals = signals.Signals()
        self._newborn: dict[int, float] = {}
        """The time of the first stop of each new thread whose parent's fork event has not arrived yet."""
        self._last_killed: Thread | None = None
        self._leaving: set[int] = set()
        """The threads from which this tracer must detach, because a debugger is waiting to attach to them."""

    def attach(self, thread: Thread) -> None:
        """Start tracing the first process of a container or of an exec session.

        Raises OSError if that process has already exited.
        """
        try:
            ptrace.request(ptrace.SEIZE, thread.tid, OPTIONS)
        except PermissionError:  # the host forbids ptrace(2), or knarr itself runs under a debugger
            self._threads.add_untraced(thread)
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
        """Handle all pending stops and exits of traced threads."""
        with suppress(ChildProcessError):
            while (event := os.waitpid(-1, os.WNOHANG | _ALL_THREADS))[0]:
                self._on_status(*event)
        for tid, stopped_at in [*self._newborn.items()]:
            if time.monotonic() - stopped_at >= ORPHAN_TIMEOUT_S and self._last_killed and _is_orphan(tid):
                self._add_child(self._last_killed, tid)

    def _on_status(self, tid: int, status: int) -> None:
        event = status >> 16
        if not os.WIFSTOPPED(status):
            self._newborn.pop(tid, None)
            thread = self._forget(tid)
            # If this thread was killed during fork(2), no event will report its child, so remember the thread as a
            # possible parent. Even a normal exit status can mean a kill, because exit_group(2) kills the other threads.
            if thread and (os.WIFSIGNALED(status) or self._last_killed is None):
                self._last_killed = thread
        elif tid in self._threads.traced or event == ptrace.EVENT_EXEC:
            with suppress(OSError):  # the thread was killed, and its exit will be reported
                self._on_stop(tid, os.WSTOPSIG(status), event)
        else:
            self._newborn[tid] = time.monotonic()

    def _forget(self, tid: int) -> Thread | None:
        self._signals.forget(tid)
        self._leaving.discard(tid)
        return self._threads.remove(tid)

    def _add_child(self, creator: Thread, tid: int) -> None:
        self._threads.traced.setdefault(tid, creator.child(tid))
        if self._newborn.pop(tid, None) is not None:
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
        self._threads.add_untraced(thread)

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


def _is_orphan(tid: int) -> bool:
    """Return whether the creator of the new thread ``tid`` has died, in which case no fork event will arrive."""
    with suppress(OSError):  # the new thread or its creator has just exited
        status = procfs.status(tid)
        creator = int(status["PPid"] if int(status["Tgid"]) == tid else status["Tgid"])
        return not any(procfs.Stat(thread).state in "RDt" for thread in procfs.threads(creator))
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
