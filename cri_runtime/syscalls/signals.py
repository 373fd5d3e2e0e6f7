"""Delivers signals to traced threads in such a way that programs notice neither the emulator nor the tracing.

- A signal can interrupt a system call that is waiting for the emulator. Programs do not expect a call such as stat(2)
  to fail with EINTR, so the signal is delivered as if it had arrived just before the call.
- The kernel wakes a traced thread even for a signal that the thread ignores. If this makes a blocking call fail with
  EINTR, the call is restarted.
- The kernel normally protects process 1 of a PID namespace from most signals. That protection works differently for a
  traced process, so this module restores the usual behavior.

The methods raise OSError if the thread has been killed.
"""

import errno
import signal
import time
from collections.abc import Collection, Mapping
from contextlib import suppress

from knarr.cri_runtime.linux import ptrace
from knarr.cri_runtime.linux.syscalls32 import numbers_of
from knarr.cri_runtime.syscalls import table
from knarr.cri_runtime.syscalls.handlers.arguments import signed
from knarr.cri_runtime.syscalls.results import Unknown
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.linux import procfs

FAULTS = (signal.SIGSEGV, signal.SIGBUS, signal.SIGILL, signal.SIGFPE, signal.SIGTRAP)
_IGNORED_BY_DEFAULT = (signal.SIGCHLD, signal.SIGCONT, signal.SIGURG, signal.SIGWINCH)
_NAMES = {number: name for name, number in numbers_of(ptrace.MACHINE).items()}
_EPOLL_WAITS = ("epoll_wait", "epoll_pwait")
_TIMEOUT_ARGUMENT = 3


class Signals:
    """Tracks the delivery of signals to the traced threads of a pod."""

    def __init__(self, waiting_calls: Mapping[str, table.Call], restarted: Collection[int] = ()) -> None:
        """``waiting_calls`` are the calls that a signal can interrupt while they wait for their handler.

        ``restarted`` has the numbers of such calls for a container without namespaces. Its tracer knows whether a call
        has really waited, and restarts the others by changing their result, which works only on x86-64.
        """
        self._restarted = restarted
        self._waiting_calls = waiting_calls
        self._masks: dict[int, int] = {}
        """The original signal mask of each thread whose signals the tracer has temporarily blocked, by thread ID."""
        self._released: set[int] = set()
        """The threads that have got their masks back, and have not yet received a signal or repeated their call."""
        self._waits: dict[int, tuple[tuple[int, ...], float]] = {}
        """The arguments and the deadline of the last epoll_wait(2) that was restarted for each thread."""

    def forget(self, tid: int) -> None:
        """Drop the state of a thread that has exited."""
        self._masks.pop(tid, None)
        self._released.discard(tid)
        self._waits.pop(tid, None)

    def is_holding(self, tid: int) -> bool:
        """Return whether the delivery of a signal to this thread has been postponed.

        If so, the caller must resume the thread with PTRACE_SYSEMU, and call :meth:`release` when the thread stops at
        its next system call.
        """
        return tid in self._masks or tid in self._released

    def release(self, tid: int) -> None:
        """Restore a thread's signal mask, and make the thread repeat the system call at which it has stopped.

        The postponed signal is then delivered just before that call.
        """
        ptrace.Registers(tid).rewind()
        if tid in self._masks:
            ptrace.swap_signal_mask(tid, self._masks.pop(tid))
            self._released.add(tid)
        else:  # the signal was delivered to another thread of the process
            self._released.discard(tid)

    def deliver(self, thread: Thread, number: int) -> int:
        """Handle a thread that ptrace has stopped because it is about to receive the signal ``number``.

        Return the signal with which the thread must be resumed, or 0 to discard the signal.
        """
        tid = thread.tid
        if number == signal.SIGSTOP and thread.identity.inner_pid == 1 and ptrace.sender(tid):
            number = 0
        # Deliver a signal that has already been postponed once. On aarch64, the code below would postpone it again,
        # because the registers still show an interrupted call.
        if tid in self._released:
            self._released.remove(tid)
            return number
        registers = ptrace.Registers(tid)
        if not registers.is_64_bit or tid in self._masks:
            return number
        name = _NAMES.get(registers.number, "")
        if name in self._waiting_calls and registers.is_in_interrupted_call():
            if not _may_wait(thread, self._waiting_calls[name], registers.args):
                # Postpone the signal by blocking it. The kernel requeues a blocked signal when the thread resumes.
                self._masks[tid] = ptrace.swap_signal_mask(tid, ptrace.ALL_SIGNALS)
        elif registers.number in self._restarted and registers.result == -ptrace.ERESTARTSYS:
            if registers.args != thread.interrupted:
                registers.set_result(-ptrace.ERESTARTNOINTR)
        elif name and registers.result == -errno.EINTR and (not number or _is_ignored(thread, number)):
            self._resume_call(tid, name, registers)
        return number

    def _resume_call(self, tid: int, name: str, registers: ptrace.Registers) -> None:
        args = registers.args
        if name in _EPOLL_WAITS and (timeout_s := signed(args[_TIMEOUT_ARGUMENT]) / 1000) >= 0:
            # A restarted call waits for its whole timeout again. Track the original deadline, because frequent signals
            # could otherwise keep the call from ever timing out.
            now = time.monotonic()
            known_args, end = self._waits.get(tid, ((), 0.0))
            if known_args != args or now > end + timeout_s:
                self._waits[tid] = args, (end := now + timeout_s)
            if now >= end or not ptrace.IS_X86:
                del self._waits[tid]
                return registers.set_result(0)
        if ptrace.IS_X86:  # aarch64 cannot restart the call, because the result has overwritten the first argument
            registers.set_result(-ptrace.ERESTARTNOHAND)
        return None


def _may_wait(thread: Thread, call: table.Call, args: tuple[int, ...]) -> bool:
    with suppress(OSError, Unknown):
        return call.may_wait is not None and call.may_wait(thread, *args)
    return False


def may_catch(status: dict[str, str], number: int) -> bool:
    """Return whether a process may have a handler for a signal. ``status`` holds the fields of its /proc/PID/status.

    gVisor does not report signal handlers in that file, so the result is always true under gVisor.
    """
    return "SigCgt" not in status or _has_signal(status["SigCgt"], number)


def _has_signal(mask: str, number: int) -> bool:
    return bool(int(mask, 16) >> (number - 1) & 1)


def _is_ignored(thread: Thread, number: int) -> bool:
    status = procfs.status(thread.tid)
    if number == signal.SIGSTOP or may_catch(status, number):
        return False
    return _has_signal(status["SigIgn"], number) or number in _IGNORED_BY_DEFAULT or thread.identity.inner_pid == 1
