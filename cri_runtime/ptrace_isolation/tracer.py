"""Stops a container's threads at their system calls, and runs the handlers."""

import errno
import os
import signal
import sys
import time
from contextlib import suppress

from knarr.cri_runtime.id_emulation import signals
from knarr.cri_runtime.id_emulation import tracer as shared
from knarr.cri_runtime.id_emulation.threads import Thread, Threads
from knarr.cri_runtime.linux import ptrace
from knarr.cri_runtime.linux.syscalls32 import numbers_of
from knarr.cri_runtime.ptrace_isolation import calls, loader
from knarr.cri_runtime.ptrace_isolation.handlers import space
from knarr.cri_runtime.ptrace_isolation.scratch import Steps
from knarr.cri_runtime.ptrace_isolation.tracee import Container, Tracee
from knarr.linux import procfs

_NUMBERS = numbers_of(ptrace.MACHINE)
_HANDLERS = {_NUMBERS[name]: handler for name, handler in calls.HANDLERS.items() if name in _NUMBERS}
_WRITES = {_NUMBERS[name]: name for name in space.WRITES}
_FAULTS = (signal.SIGSEGV, signal.SIGBUS, signal.SIGILL, signal.SIGFPE, signal.SIGTRAP, signal.SIGSYS)


class _Operation:
    """The state of a handler that is injecting system calls into a thread, including the thread's saved registers."""

    __slots__ = ("instruction", "is_inside", "mask", "number", "registers", "steps")

    def __init__(self, steps: Steps, registers: ptrace.Registers, is_inside: bool = True) -> None:
        self.steps = steps
        self.registers = registers
        self.is_inside = is_inside
        """Whether the thread's next stop is at the end of a call, instead of at the start."""
        self.number: int | None = None
        """The number of the injected call that the thread is about to make, unless that is the handler's first call."""
        self.mask: int | None = None
        """The thread's own signal mask, saved while signals are blocked between the injected calls."""
        self.instruction: int | None = None
        """The program's original code at the place where the tracer has put a system call instruction after an exec."""


class Tracer(shared.Tracer):
    """The tracer of one container."""

    def __init__(self, threads: Threads, container: Container) -> None:
        super().__init__(threads)
        self._signals = signals.Signals(calls_can_wait=False)
        self._container = container
        self._operations: dict[int, _Operation] = {}
        self._executing: set[int] = set()
        """The threads that have a new program, and whose next stop is the end of their execve(2)."""
        self._errands: dict[int, Steps] = {}
        """The calls that each thread must make before its next own system call."""
        self._intercepted: set[int] = set()
        """The threads with an errand that are outside a system call, and will stop at the start of their next one."""
        self._stops_at_entry: bool | None = None
        """Whether a thread stops at the start of a call once more after its seccomp stop, as it does in gVisor."""
        self._checks_writes = False
        """Whether a tmpfs is full. All threads then stop at every system call, so that their writes can be refused."""
        self.has_ended = False
        """Whether the container's first process has exited."""

    def attach(self, thread: Thread) -> None:
        """Start tracing a container's first process, or a process that ``docker exec`` starts. Raises OSError."""
        ptrace.request(ptrace.SEIZE, thread.tid, shared.OPTIONS | ptrace.O_TRACESECCOMP)
        self._threads.traced[thread.tid] = thread

    def send_on_errand(self, thread: Tracee, steps: Steps) -> None:
        """Make a thread execute ``steps`` before its next system call. A call that is waiting restarts afterward."""
        self._errands[thread.tid] = steps
        with suppress(OSError):  # the thread was killed
            ptrace.request(ptrace.INTERRUPT, thread.tid)

    def _start_errand(self, thread: Tracee, is_inside: bool) -> None:
        self._intercepted.remove(thread.tid)
        registers = ptrace.Registers(thread.tid)
        steps = _before_call(self._errands.pop(thread.tid), registers)
        name, *args = next(steps)
        self._operations[thread.tid] = _Operation(steps, registers, is_inside)
        registers.replace_call(_NUMBERS[name], args)  # type: ignore[index, arg-type]

    def measure_tmpfs(self) -> float | None:
        """Measure each tmpfs that is due, and return the seconds until the next one is, or None if none will be."""
        watched = [tmpfs for tmpfs in self._container.tmpfs if tmpfs.due_at is not None]
        if not watched:
            return None
        for tmpfs in watched:
            if (tmpfs.due_at or 0) <= time.monotonic():
                tmpfs.measure()
        was_checking, self._checks_writes = self._checks_writes, any(tmpfs.is_full for tmpfs in watched)
        if self._checks_writes and not was_checking:
            for tid in self._threads.traced.keys() - self._operations.keys() - self._executing:
                with suppress(OSError):  # the thread has exited
                    ptrace.request(ptrace.INTERRUPT, tid)
        return max(0, min(tmpfs.due_at or 0 for tmpfs in watched) - time.monotonic())

    def _on_status(self, tid: int, status: int) -> None:
        super()._on_status(tid, status)
        if tid == self._container.main_pid and not os.WIFSTOPPED(status):
            self.has_ended = True

    def _forget(self, tid: int) -> Thread | None:
        self._operations.pop(tid, None)
        self._executing.discard(tid)
        self._errands.pop(tid, None)
        self._intercepted.discard(tid)
        thread = super()._forget(tid)
        if isinstance(thread, Tracee):
            thread.scratch.release()
            for key in [key for key in self._container.listings if key[0] == tid]:
                del self._container.listings[key]
        return thread

    def _on_stop(self, tid: int, number: int, event: int) -> None:
        thread = self._follow_exec(tid) if event == ptrace.EVENT_EXEC else self._threads.traced[tid]
        assert isinstance(thread, Tracee)
        pending_signal = 0
        if tid in self._intercepted and (event == ptrace.EVENT_SECCOMP or number == ptrace.SYSCALL_STOP):
            self._start_errand(thread, is_inside=number == ptrace.SYSCALL_STOP)
        elif event == ptrace.EVENT_SECCOMP:
            if tid not in self._operations:
                self._on_call(thread)
        elif number == ptrace.SYSCALL_STOP:
            self._on_step(thread)
        elif event == ptrace.EVENT_EXEC:
            self._operations.pop(tid, None)
            thread.scratch.release()
            self._executing.add(tid)
        elif event in ptrace.EVENTS_OF_CHILDREN:
            self._add_child(thread, child := ptrace.event_message(tid))
            if event == ptrace.EVENT_CLONE and (sibling := thread.relative(child)):
                sibling.directories = thread.directories
        elif not event:
            pending_signal = self._signals.deliver(thread, 0 if self._is_ignored_by_main(thread, number) else number)
        elif number in shared.STOP_SIGNALS:
            return ptrace.request(ptrace.LISTEN, tid)
        is_stepping = tid in self._operations or tid in self._executing
        if tid in self._errands and event == ptrace.EVENT_STOP and not is_stepping:
            self._intercepted.add(tid)
            self._signals.deliver(thread, 0)  # restarts a call that has failed with EINTR
        elif tid in self._errands and event != ptrace.EVENT_STOP and tid not in self._intercepted:
            ptrace.request(ptrace.INTERRUPT, tid)  # any other stop cancels the earlier request
        is_stepping |= tid in self._intercepted or self._checks_writes
        return ptrace.request(ptrace.SYSCALL if is_stepping else ptrace.CONT, tid, pending_signal)

    def _is_ignored_by_main(self, thread: Tracee, number: int) -> bool:
        """Return whether the tracer must drop a signal for the container's first process.

        The kernel drops a signal for PID 1 of a PID namespace if that process has no handler for the signal. The tracer
        imitates this behavior.
        """
        if (
            number in (*_FAULTS, signal.SIGSTOP)
            or not thread.program
            or thread.identity.pid != self._container.main_pid
        ):
            return False
        return not signals.may_catch(procfs.status(thread.tid), number)

    def _on_call(self, thread: Tracee) -> None:
        registers = ptrace.Registers(thread.tid)
        try:
            # A call may have no handler, because the program's own seccomp filter can also send calls to the tracer.
            result = _HANDLERS[registers.number](thread, *registers.args) if registers.number in _HANDLERS else None
            if result is None:
                return None
            if not isinstance(result, int):
                name, *args = next(result)
                self._operations[thread.tid] = _Operation(result, registers, not self._stops_at_entry)
                return registers.replace_call(_NUMBERS[name], args)  # type: ignore[index, arg-type]
        except StopIteration as stop:
            result = stop.value
        except Exception as err:
            result = _result_of(err)
        thread.scratch.release()
        return registers.skip_call(result)

    def _on_step(self, thread: Tracee) -> None:
        tid = thread.tid
        if tid in self._executing:
            self._executing.remove(tid)
            registers = ptrace.Registers(tid)
            operation = self._operations[tid] = _Operation(_load(thread, registers.counter), registers)
            operation.instruction = registers.plant_instruction()
            return self._advance(thread, operation, None)
        if tid not in self._operations:
            return self._check_write(thread)
        operation = self._operations[tid]
        if self._stops_at_entry is None:
            # Find out whether this stop is before or after the call. Before a call runs, the result register contains
            # -ENOSYS. This check runs only for a container's first rewritten call, which is always chdir(2), and
            # chdir(2) never really returns -ENOSYS.
            self._stops_at_entry = ptrace.Registers(tid).result == -errno.ENOSYS
            operation.is_inside = not self._stops_at_entry
        if operation.is_inside:
            return self._advance(thread, operation, ptrace.Registers(tid).result)
        operation.is_inside = True
        if self._stops_at_entry and operation.number is not None:
            # Set the call's number again. gVisor patches a program's system call instruction, so that the instruction
            # always uses the number with which it was first executed.
            ptrace.Registers(tid).replace_call(operation.number, ())
        if operation.mask is not None and operation.instruction is None:
            ptrace.swap_signal_mask(tid, operation.mask)
            operation.mask = None
        return None

    def _check_write(self, thread: Tracee) -> None:
        """Refuse the system call at which a thread has stopped, if it is about to write to a tmpfs that is full."""
        registers = ptrace.Registers(thread.tid)
        if registers.number in _WRITES and registers.is_at_entry:
            try:
                space.check_write(thread, _WRITES[registers.number], registers.args)
            except OSError as err:
                if err.errno == errno.ENOSPC:
                    steps = _refuse(errno.ENOSPC)
                    registers.replace_call(_NUMBERS[str(next(steps)[0])], ())
                    self._operations[thread.tid] = _Operation(steps, registers)

    def _advance(self, thread: Tracee, operation: _Operation, result: int | None) -> None:
        """Pass the result of an injected system call to the handler, and inject the next call that the handler yields.

        If the handler has finished instead, restore the thread's registers and set the result of the original call.
        """
        tid = thread.tid
        is_loading = operation.instruction is not None
        try:
            name, *args = next(operation.steps) if result is None else operation.steps.send(result)
        except StopIteration as stop:
            result = stop.value
        except Exception as err:
            result = _result_of(err)
            # The exec has failed after the old program was discarded. Kill the process, as the kernel would.
            if is_loading:
                with suppress(ProcessLookupError):
                    os.kill(tid, signal.SIGKILL)
        else:
            operation.is_inside = False
            operation.number = _NUMBERS[name]  # type: ignore[index]
            if operation.mask is None:
                operation.mask = ptrace.swap_signal_mask(tid, ptrace.ALL_SIGNALS)
            return operation.registers.make_call(operation.number, args, is_loading)  # type: ignore[arg-type]
        del self._operations[tid]
        thread.scratch.release()
        if operation.instruction is not None:
            operation.registers.poke(operation.instruction)
        if operation.mask is not None:
            ptrace.swap_signal_mask(tid, operation.mask)
        return operation.registers.set_result(result or 0)


def _refuse(code: int) -> Steps:
    """Fail a system call at its entry. It cannot simply be skipped, because the seccomp filter has yet to see it."""
    yield ("getpid",)
    return -code


def _result_of(err: Exception) -> int:
    """Return the negative error number with which a system call fails because its handler has raised ``err``.

    Any error other than OSError is a bug, which is logged. The call then fails instead of running untranslated.
    """
    if isinstance(err, OSError):
        return -(err.errno or errno.EIO)
    sys.excepthook(type(err), err, err.__traceback__)
    return -errno.EIO


def _before_call(steps: Steps, registers: ptrace.Registers) -> Steps:
    """Run ``steps`` instead of a thread's system call, and then make the thread repeat that call."""
    yield ("getpid",)  # takes the place of the thread's call, even if there are no steps
    with suppress(OSError):
        yield from steps
    registers.rewind()
    return registers.result


def _load(thread: Tracee, entry: int) -> Steps:
    image = thread.next_image
    assert image is not None
    thread.program = image.path
    vector = shared.finish_exec(thread)
    yield from loader.load(thread.tid, thread.scratch, image, entry, vector)
    shared.set_auxiliary_values(thread.tid, vector)
    return 0
