"""Traces the threads of a pod with ptrace(2), keeps signals from failing their calls, and gives way to debuggers."""

import os
import signal
from collections.abc import Container
from contextlib import suppress

from knarr.cri_runtime.id_emulation.recorder import Recorder
from knarr.cri_runtime.id_emulation.set_ids import Credentials
from knarr.cri_runtime.id_emulation.tracee import Tracee
from knarr.cri_runtime.linux import ptrace
from knarr.cri_runtime.linux.seccomp_notify import Notification
from knarr.linux import procfs

STOP_SIGNALS = (signal.SIGSTOP, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU)
FAULT_SIGNALS = (signal.SIGSEGV, signal.SIGBUS, signal.SIGILL, signal.SIGFPE, signal.SIGTRAP)
ORPHAN_TIMEOUT_S = 10
"""How long a new thread waits for its parent to report it. A parent that is killed during fork(2) never does."""
_OPTIONS = ptrace.O_TRACESYSGOOD | ptrace.O_TRACEEXEC | ptrace.O_TRACESECCOMP | ptrace.O_CHILDREN


class Tracer:
    """The traced threads of a pod. The supervisor must pass on all results of waitpid(2), and each SIGALRM."""

    def __init__(self, notified_calls: Container[int]) -> None:
        """``notified_calls`` has the numbers of the calls that may wait for the supervisor."""
        self._notified_calls = notified_calls
        self.tracees: dict[int, Tracee] = {}
        self._early_stops: dict[int, int] = {}
        """The wait statuses of new threads that stopped before their parent's fork event arrived."""
        self._debuggers: dict[int, Notification] = {}
        """The ptrace(2) calls of debuggers, by the thread that must be released first."""

    def attach(self, tid: int, credentials: Credentials, recorder: Recorder | None) -> Tracee | None:
        """Start tracing a thread without interrupting it. Return None if that is not possible."""
        try:
            ptrace.request(ptrace.SEIZE, tid, _OPTIONS)
        except OSError:
            return None
        tracee = self.tracees[tid] = Tracee(tid, credentials, credentials, recorder)
        return tracee

    def find(self, tid: int) -> Tracee | None:
        """Return the state of a thread, after checking that it is still traced."""
        with suppress(OSError):
            if tid in self.tracees and int(procfs.status(tid)["TracerPid"]) != os.getpid():
                del self.tracees[tid]  # an untraced thread has executed a program, and has taken the ID of its process
        return self.tracees.get(tid)

    def start_stepping(self, tid: int) -> bool:
        """Make a thread that waits for the supervisor stop at the exit of its call.

        Return True if this has canceled the call, which the thread then repeats.
        """
        if self.tracees[tid].is_stepping:
            return False
        with suppress(OSError):  # it was killed
            ptrace.request(ptrace.INTERRUPT, tid)
        return True

    # --- debuggers

    def give_way(self, call: Notification) -> None:
        """Handle a debugger's request to trace a thread, which can have only one tracer."""
        tid = call.tid if call.args[0] == ptrace.TRACEME else self._translate(call.args[1] & 0xFFFFFFFF, call.tid)
        if tid is None or not self._release(tid):
            call.execute()
        elif tid != call.tid:
            self._debuggers[tid] = call

    def forget_calls(self, listener: int) -> None:
        """Drop the waiting calls of a seccomp listener that is about to be closed."""
        self._debuggers = {tid: call for tid, call in self._debuggers.items() if call.listener != listener}

    def _translate(self, inner_tid: int, caller: int) -> int | None:
        """Return the traced thread that has the ID ``inner_tid`` in the PID namespace of ``caller``."""
        for tid in self.tracees:
            with suppress(OSError):
                status = procfs.status(tid)
                is_match = int(status["NSpid"].split()[-1]) == inner_tid and not status["State"].startswith("Z")
                if is_match and procfs.namespace(tid, "pid") == procfs.namespace(caller, "pid"):
                    return tid
        return None

    def _release(self, tid: int) -> bool:
        """Stop tracing a thread if possible. Return True if it was interrupted for that, and will repeat its call."""
        tracee = self.tracees.get(tid)
        if tracee is None or tracee.must_stay_traced:
            return False
        tracee.is_released = True
        with suppress(OSError):  # it was killed
            ptrace.request(ptrace.INTERRUPT, tid)
        return True

    def _detach(self, tid: int, pending_signal: int) -> None:
        ptrace.request(ptrace.DETACH, tid, pending_signal)
        self.tracees[tid].note_if_unobserved()
        self._forget(tid)

    def _forget(self, tid: int) -> None:
        tracee = self.tracees.pop(tid, None)
        if tracee and tracee.recorder and not tracee.recorder.settings["is_build"]:
            tracee.recorder.owners.image.forget()  # a supervisor lives as long as its pod, and must stay small
        if debugger := self._debuggers.pop(tid, None):
            with suppress(OSError):  # a signal has canceled the call
                debugger.execute()

    # --- stops

    def on_status(self, tid: int, status: int) -> bool:
        """Handle a result of waitpid(2). Return True if it was a ptrace stop, which the caller should then ignore."""
        if not os.WIFSTOPPED(status):
            self._forget(tid)
            self._take_early_stop(tid)
            return False
        event = status >> 16
        if tid in self.tracees or event == ptrace.EVENT_EXEC:
            with suppress(OSError):  # it was killed; its exit follows
                self._on_stop(tid, os.WSTOPSIG(status), event)
            return True
        if event == ptrace.EVENT_STOP:
            self._early_stops[tid] = status
            signal.alarm(ORPHAN_TIMEOUT_S)
        return event == ptrace.EVENT_STOP

    def on_alarm(self) -> None:
        """Let the threads run that have waited in vain for their parent's fork event."""
        while self._early_stops:
            with suppress(OSError):
                ptrace.request(ptrace.DETACH, self._early_stops.popitem()[0])

    def _take_early_stop(self, tid: int) -> int | None:
        status = self._early_stops.pop(tid, None)
        if status is not None and not self._early_stops:
            signal.alarm(0)
        return status

    def _on_stop(self, tid: int, number: int, event: int) -> None:
        if event == ptrace.EVENT_EXEC:
            # A thread that executes a program takes the ID of its process. The event has its former ID.
            self.tracees[tid] = self.tracees.pop(ptrace.event_message(tid)).after_exec(tid)
        tracee = self.tracees[tid]
        # The SIGTRAP of an event or a system call comes from ptrace(2). Any other signal must be passed on.
        pending_signal = 0 if event or number == ptrace.SYSCALL_STOP else number
        if event in ptrace.EVENTS_OF_CHILDREN:
            child = ptrace.event_message(tid)
            self.tracees[child] = tracee.child(child)
            if (status := self._take_early_stop(child)) is not None:
                self.on_status(child, status)
        elif event == ptrace.EVENT_SECCOMP:
            tracee.on_seccomp_stop()
        elif number == ptrace.SYSCALL_STOP:
            tracee.on_syscall_stop()
        elif pending_signal in FAULT_SIGNALS and _is_fatal_for_init(tid, pending_signal):
            return self._detach(tid, pending_signal)
        elif pending_signal and ptrace.interrupted_call(tid) in self._notified_calls:
            tracee.defer_signals()  # the kernel queues a signal again if it is blocked when the thread resumes

        if tracee.is_released and not tracee.needs_tracer:
            return self._detach(tid, pending_signal)
        if event == ptrace.EVENT_STOP and number in STOP_SIGNALS:
            # CONT would undo the stop signal. With LISTEN, the thread stays stopped until it gets SIGCONT.
            return ptrace.request(ptrace.LISTEN, tid)
        tracee.is_stepping = tracee.needs_steps()
        if not tracee.is_stepping:
            tracee.note_if_unobserved()
        return ptrace.request(ptrace.SYSCALL if tracee.is_stepping else ptrace.CONT, tid, pending_signal)


def _is_fatal_for_init(tid: int, number: int) -> bool:
    """Return whether a thread of a container's process 1 has no handler for a fault, such as SIGSEGV.

    The kernel does not kill such a process while it is traced, so it would repeat the faulty instruction forever.
    """
    status = procfs.status(tid)
    return status["NStgid"].split()[-1] == "1" and not int(status["SigCgt"], 16) >> (number - 1) & 1
