"""Stops threads at their system calls, runs the handlers, and makes the threads execute the calls that those yield."""

import errno
import os
import signal
import sys
from collections.abc import Mapping
from contextlib import suppress

from knarr.cri_runtime.linux import ptrace
from knarr.cri_runtime.linux.syscalls32 import numbers_of
from knarr.cri_runtime.syscalls import signals
from knarr.cri_runtime.syscalls.handlers.opening import O_TMPFILE
from knarr.cri_runtime.syscalls.results import NewDescriptor, Steps
from knarr.cri_runtime.syscalls.table import Handler
from knarr.cri_runtime.syscalls.threads import Thread, Threads
from knarr.cri_runtime.syscalls.tracer import OPTIONS, Tracer
from knarr.linux.constants import AT_FDCWD

NUMBERS = numbers_of(ptrace.MACHINE)
_CREATING = os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | O_TMPFILE | os.O_DIRECTORY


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


class InjectingTracer(Tracer):
    """A tracer that calls ``handlers``, which are keyed by system call name, and runs the calls that they yield."""

    def __init__(self, threads: Threads, handlers: Mapping[str, Handler]) -> None:
        super().__init__(threads, signals.Signals({}))
        self._handlers = {NUMBERS[name]: handler for name, handler in handlers.items() if name in NUMBERS}
        self._operations: dict[int, _Operation] = {}
        self._executing: set[int] = set()
        """The threads that have a new program, and whose next stop is the end of their execve(2)."""
        self._errands: dict[int, list[Steps]] = {}
        """The calls that each thread must make before its next own system call."""
        self._intercepted: set[int] = set()
        """The threads with an errand that are outside a system call, and will stop at the start of their next one."""
        self._stops_at_entry: bool | None = None
        """Whether a thread stops at the start of a call once more after its seccomp stop, as it does in gVisor."""
        self._stops_at_every_call = False
        """Whether :meth:`_on_any_call` must see all system calls, including those that are not intercepted."""

    def attach(self, thread: Thread) -> None:
        """Start tracing a container's first process, or a process that ``docker exec`` starts. Raises OSError."""
        ptrace.request(ptrace.SEIZE, thread.tid, OPTIONS | ptrace.O_TRACESECCOMP)
        self._threads.traced[thread.tid] = thread

    def send_on_errand(self, thread: Thread, steps: Steps) -> None:
        """Make a thread execute ``steps`` before its next system call. A call that is waiting restarts afterward."""
        self._errands.setdefault(thread.tid, []).append(steps)
        with suppress(OSError):  # the thread was killed
            ptrace.request(ptrace.INTERRUPT, thread.tid)

    def _start_errand(self, thread: Thread, is_inside: bool) -> None:
        self._intercepted.remove(thread.tid)
        registers = ptrace.Registers(thread.tid)
        steps = _before_call(self._errands.pop(thread.tid), registers)
        name, *args = next(steps)
        self._operations[thread.tid] = _Operation(steps, registers, is_inside)
        registers.replace_call(NUMBERS[name], args)  # type: ignore[index, arg-type]

    def _forget(self, tid: int) -> Thread | None:
        self._operations.pop(tid, None)
        self._executing.discard(tid)
        self._errands.pop(tid, None)
        self._intercepted.discard(tid)
        if thread := super()._forget(tid):
            thread.scratch.release()
        return thread

    def _on_call(self, thread: Thread, is_seccomp_stop: bool) -> None:
        if thread.tid in self._intercepted:
            self._start_errand(thread, is_inside=not is_seccomp_stop)
        elif not is_seccomp_stop:
            self._on_step(thread)
        elif thread.tid not in self._operations:
            self._handle(thread)

    def _on_exec(self, thread: Thread) -> None:
        self._operations.pop(thread.tid, None)
        thread.scratch.release()
        self._executing.add(thread.tid)

    def _on_signal(self, thread: Thread, number: int) -> int:
        return self._signals.deliver(thread, number)

    def _on_resume(self, thread: Thread, event: int, usual: int) -> int:
        tid = thread.tid
        if usual == ptrace.LISTEN:
            return usual
        is_stepping = tid in self._operations or tid in self._executing
        if tid in self._errands and event == ptrace.EVENT_STOP and not is_stepping:
            self._intercepted.add(tid)
            self._signals.deliver(thread, 0)  # restarts a call that has failed with EINTR
        elif tid in self._errands and event != ptrace.EVENT_STOP and tid not in self._intercepted:
            ptrace.request(ptrace.INTERRUPT, tid)  # any other stop cancels the earlier request
        return ptrace.SYSCALL if is_stepping or tid in self._intercepted or self._stops_at_every_call else usual

    def _handle(self, thread: Thread) -> None:
        registers = ptrace.Registers(thread.tid)
        try:
            # A call may have no handler, because the program's own seccomp filter can also send calls to the tracer.
            handler = self._handlers.get(registers.number)
            result = handler(thread, *registers.args) if handler else None
            if result is None:
                return None
            if isinstance(result, NewDescriptor):
                result = _hand_over(thread, result)
            if not isinstance(result, int):
                name, *args = next(result)
                self._operations[thread.tid] = _Operation(result, registers, not self._stops_at_entry)
                return registers.replace_call(NUMBERS[name], args)  # type: ignore[index, arg-type]
        except StopIteration as stop:
            result = stop.value
        except Exception as err:
            result = _result_of(err)
        thread.scratch.release()
        return registers.skip_call(result)

    def _on_step(self, thread: Thread) -> None:
        tid = thread.tid
        if tid in self._executing:
            self._executing.remove(tid)
            registers = ptrace.Registers(tid)
            assert thread.load is not None
            operation = self._operations[tid] = _Operation(thread.load(thread, registers.counter), registers)
            operation.instruction = registers.plant_instruction()
            return self._advance(thread, operation, None)
        if tid not in self._operations:
            return self._on_any_call(thread)
        operation = self._operations[tid]
        if self._stops_at_entry is None:
            # Find out whether this stop is before or after the call. Before a call runs, the result register contains
            # -ENOSYS. This check runs only for the first rewritten call, which is chdir(2) in a container and otherwise
            # getpeername(2). Neither really returns -ENOSYS.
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

    def _on_any_call(self, thread: Thread) -> None:
        """Handle a thread that has stopped at the start or the end of a call, because all calls are being watched."""

    def _refuse(self, thread: Thread, registers: ptrace.Registers, code: int) -> None:
        """Fail a system call at its entry. It cannot be skipped, because the seccomp filter has yet to see it."""

        def fail() -> Steps:
            yield ("getpid",)
            return -code

        steps = fail()
        registers.replace_call(NUMBERS[str(next(steps)[0])], ())
        self._operations[thread.tid] = _Operation(steps, registers)

    def _advance(self, thread: Thread, operation: _Operation, result: int | None) -> None:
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
            operation.number = NUMBERS[name]  # type: ignore[index]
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


def _result_of(err: Exception) -> int:
    """Return the negative error number with which a system call fails because its handler has raised ``err``.

    Any error other than OSError is a bug, which is logged. The call then fails instead of running untranslated.
    """
    if isinstance(err, OSError):
        return -(err.errno or errno.EIO)
    sys.excepthook(type(err), err, err.__traceback__)
    return -errno.EIO


def _before_call(errands: list[Steps], registers: ptrace.Registers) -> Steps:
    """Run ``errands`` instead of a thread's system call, and then make the thread repeat that call."""
    yield ("getpid",)  # takes the place of the thread's call, even if there are no steps
    for steps in errands:
        with suppress(OSError):
            yield from steps
    registers.rewind()
    return registers.result


def _hand_over(thread: Thread, new: NewDescriptor) -> Steps:
    """Make the thread open a file that the tracer itself has open."""
    path = thread.scratch.put(new.path)
    if (fd := (yield "openat", AT_FDCWD, path, new.flags & ~_CREATING, 0)) == -errno.EMFILE:
        with suppress(OSError):
            new.undo()
    return fd
