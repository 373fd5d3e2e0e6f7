"""Delivers the signals of traced threads so that programs notice neither the emulator nor the tracing.

- A signal can interrupt a call that waits for the emulator. Programs do not expect stat(2) to fail with EINTR, so the
  signal is delivered as if it had arrived just before the call.
- The kernel wakes a traced thread even for a signal that it ignores. A call that fails because of that is resumed.
- The kernel's special rules for process 1 of a PID namespace do not apply under a tracer, so they are applied here.

The methods raise OSError if the thread has been killed.
"""

import errno
import signal
import time
from contextlib import suppress

from knarr.cri_runtime.id_emulation import calls, paths
from knarr.cri_runtime.id_emulation.handlers.processes import signed
from knarr.cri_runtime.id_emulation.threads import Thread
from knarr.cri_runtime.linux import ptrace
from knarr.cri_runtime.linux.syscalls32 import numbers_of
from knarr.linux import procfs

_FAULTS = (signal.SIGSEGV, signal.SIGBUS, signal.SIGILL, signal.SIGFPE, signal.SIGTRAP)
_IGNORED_BY_DEFAULT = (signal.SIGCHLD, signal.SIGCONT, signal.SIGURG, signal.SIGWINCH)
_NAMES = {number: name for name, number in numbers_of(ptrace.MACHINE).items()}
_EPOLL_WAITS = ("epoll_wait", "epoll_pwait")
_TIMEOUT_ARGUMENT = 3


class Signals:
    """The signals that are being delivered to the threads of a pod."""

    def __init__(self, calls_can_wait: bool = True) -> None:
        """``calls_can_wait`` is true if a signal can interrupt a thread while it waits for the emulator's answer."""
        self._waiting_calls = calls.HANDLERS if calls_can_wait else {}
        self._masks: dict[int, int] = {}
        """The original signal mask of each thread whose signals the tracer has temporarily blocked, by thread ID."""
        self._released: set[int] = set()
        """The threads that have got their masks back, and have not yet received a signal or repeated their call."""
        self._waits: dict[int, tuple[list[int], float]] = {}
        """The arguments and the deadline of the last epoll_wait(2) that was restarted for each thread."""

    def forget(self, tid: int) -> None:
        """Drop the state of a thread that has exited."""
        self._masks.pop(tid, None)
        self._released.discard(tid)
        self._waits.pop(tid, None)

    def is_holding(self, tid: int) -> bool:
        """Return whether a thread's signal is being held back.

        Such a thread must be resumed with PTRACE_SYSEMU, and then be passed to :meth:`release`.
        """
        return tid in self._masks or tid in self._released

    def release(self, tid: int) -> None:
        """Unblock the signals that were held back for a thread, just before the thread repeats its interrupted call."""
        ptrace.Registers(tid).rewind()
        if tid in self._masks:
            ptrace.swap_signal_mask(tid, self._masks.pop(tid))
            self._released.add(tid)
        else:  # another thread has taken the signal
            self._released.discard(tid)

    def deliver(self, thread: Thread, number: int) -> int:
        """Prepare a thread that has stopped at a signal. Return the signal to pass on, or 0 to drop it."""
        tid = thread.tid
        if number == signal.SIGSTOP and thread.identity.inner_pid == 1 and ptrace.sender(tid):
            number = 0
        if tid in self._released:  # on aarch64, its registers look as if the call had been interrupted again
            self._released.remove(tid)
            return number
        registers = ptrace.Registers(tid)
        if not registers.is_64_bit or tid in self._masks:
            return number
        name = _NAMES.get(registers.number, "")
        if name in self._waiting_calls and registers.is_in_interrupted_call():
            if not _may_wait(thread, name, registers.args):
                # The kernel queues a signal again if it is blocked when the thread resumes.
                self._masks[tid] = ptrace.swap_signal_mask(tid, ptrace.ALL_SIGNALS)
        elif name and registers.result == -errno.EINTR and (not number or _is_ignored(thread, number)):
            self._resume_call(tid, name, registers)
        return number

    def _resume_call(self, tid: int, name: str, registers: ptrace.Registers) -> None:
        args = registers.args
        if name in _EPOLL_WAITS and (timeout_s := signed(args[_TIMEOUT_ARGUMENT]) / 1000) >= 0:
            # The call starts again with its whole timeout, so frequent signals could postpone its end forever.
            now = time.monotonic()
            known_args, end = self._waits.get(tid, ([], 0.0))
            if known_args != args or now > end + timeout_s:
                self._waits[tid] = args, (end := now + timeout_s)
            if now >= end or not ptrace.IS_X86:
                del self._waits[tid]
                return registers.set_result(0)
        if ptrace.IS_X86:  # on aarch64, the call's first argument is lost
            registers.set_result(-ptrace.ERESTARTNOHAND)
        return None


def _may_wait(thread: Thread, name: str, args: list[int]) -> bool:
    with suppress(OSError, paths.Unknown):
        return name in calls.MAY_WAIT and calls.MAY_WAIT[name](thread, *args)
    return False


def may_catch(status: dict[str, str], number: int) -> bool:
    """Return whether a process may have a handler for a signal, according to its /proc/PID/status.

    gVisor omits this information, so any process may have a handler there.
    """
    return "SigCgt" not in status or _has_signal(status["SigCgt"], number)


def _has_signal(mask: str, number: int) -> bool:
    return bool(int(mask, 16) >> (number - 1) & 1)


def _is_ignored(thread: Thread, number: int) -> bool:
    status = procfs.status(thread.tid)
    if number == signal.SIGSTOP or may_catch(status, number):
        return False
    return _has_signal(status["SigIgn"], number) or number in _IGNORED_BY_DEFAULT or thread.identity.inner_pid == 1


def is_fatal_for_init(thread: Thread, number: int) -> bool:
    """Return whether a thread of a container's process 1 has caused a fault, such as SIGSEGV, and has no handler.

    The kernel does not kill such a process while it is traced, so it would repeat the faulty instruction forever.
    """
    if number not in _FAULTS or thread.identity.inner_pid != 1:
        return False
    return not may_catch(procfs.status(thread.tid), number)
