"""Stops threads at their system calls, runs the handlers, and makes the threads execute the calls that those yield."""

import errno
import os
import signal
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress

from knarr.cri_runtime.linux import ptrace
from knarr.cri_runtime.linux.syscalls32 import numbers_of
from knarr.cri_runtime.ptrace_isolation import fast_calls, handover
from knarr.cri_runtime.syscalls import signals
from knarr.cri_runtime.syscalls.notifications import Answer
from knarr.cri_runtime.syscalls.results import NewDescriptor, Steps
from knarr.cri_runtime.syscalls.table import Handler
from knarr.cri_runtime.syscalls.threads import Thread, Threads
from knarr.cri_runtime.syscalls.tracer import OPTIONS, Tracer

NUMBERS = numbers_of(ptrace.MACHINE)
_EXECVE = NUMBERS["execve"]
_NAMES = {number: name for name, number in NUMBERS.items()}
_NOTIFIED = fast_calls.NUMBERS if ptrace.IS_X86 else frozenset()

type _Call = tuple[int, list[int]]
"""The number and the arguments of a system call."""


class _Operation:
    """The state of a handler that is injecting system calls into a thread, including the thread's saved registers."""

    __slots__ = ("instruction", "is_inside", "is_looping", "mask", "number", "registers", "steps")

    def __init__(self, steps: Steps, registers: ptrace.Registers, is_inside: bool = True) -> None:
        self.steps = steps
        self.registers = registers
        self.is_inside = is_inside
        """Whether the thread's next stop is at the end of a call, instead of at the start."""
        self.is_looping = False
        """Whether the thread runs the code of ``Registers.plant_loop``, which needs one stop for a call, not two."""
        self.number: int | None = None
        """The number of the injected call that the thread is about to make, unless that is the handler's first call."""
        self.mask: int | None = None
        """The thread's own signal mask, saved while signals are blocked between the injected calls."""
        self.instruction: int | None = None
        """The program's original code at the place where the tracer has put a system call instruction after an exec."""

    def inject(self, tid: int, call: _Call) -> None:
        """Make the thread, which is between two system calls, execute ``call`` when it resumes."""
        if self.is_looping:
            return self.registers.replace_call(*call)
        self.is_inside = False
        self.number, args = call
        if self.mask is None:
            self.mask = ptrace.swap_signal_mask(tid, ptrace.ALL_SIGNALS)
        return self.registers.make_call(self.number, args, self.instruction is not None)


class InjectingTracer(Tracer):
    """A tracer that calls ``handlers``, which are keyed by system call name, and runs the calls that they yield."""

    def __init__(self, threads: Threads, handlers: Mapping[str, Handler]) -> None:
        super().__init__(threads, signals.Signals({}, _NOTIFIED))
        self._handlers = {NUMBERS[name]: handler for name, handler in handlers.items() if name in NUMBERS}
        self._operations: dict[int, _Operation] = {}
        self._diverted: dict[int, tuple[Steps, _Call]] = {}
        """The steps of each thread whose notification has turned out to need ptrace, and the first call of these."""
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
        self.close_listeners: Callable[[], bool] = lambda: False
        """What closes the container's seccomp listeners, and returns whether there were any."""
        self._has_closed_listeners = False

    def attach(self, thread: Thread) -> None:
        """Start tracing a container's first process, or a process that ``docker exec`` starts. Raises OSError."""
        ptrace.request(ptrace.SEIZE, thread.tid, OPTIONS | ptrace.O_TRACESECCOMP)
        self._threads.traced[thread.tid] = thread

    def send_on_errand(self, thread: Thread, steps: Steps) -> None:
        """Make a thread execute ``steps`` before its next system call. A call that is waiting restarts afterward."""
        self._errands.setdefault(thread.tid, []).append(steps)
        with suppress(OSError):  # the thread was killed
            ptrace.request(ptrace.INTERRUPT, thread.tid)

    def find(self, tid: int) -> Thread:
        """Return the thread that has sent a notification. Raises OSError."""
        try:
            return self._threads.traced[tid]
        except KeyError:
            raise OSError(errno.ESRCH, "the thread has been killed") from None

    def answer(self, thread: Thread, number: int, _architecture: int, args: list[int]) -> Answer:
        """Handle a call that has arrived as a notification.

        If the handler needs the thread to make calls, the thread is interrupted and gets a provisional answer. It then
        stops before it returns to its program, makes those calls, and receives their result instead.
        """
        thread.is_notifying, thread.interrupted = True, ()
        try:
            result = self._handlers[number](thread, *args)
            if result is None or isinstance(result, int):
                return result
            if isinstance(result, NewDescriptor):
                if result.is_final:
                    return result
                result = handover.reopen(thread, result)
            first = _encode(next(result))
            ptrace.request(ptrace.INTERRUPT, thread.tid)
        except Exception as err:
            thread.scratch.release()
            return int(err.value) if isinstance(err, StopIteration) else _result_of(err)
        finally:
            thread.is_notifying = False
        self._diverted[thread.tid] = result, first
        return 0

    def _start_errand(self, thread: Thread, is_inside: bool) -> None:
        self._intercepted.remove(thread.tid)
        registers = ptrace.Registers(thread.tid)
        steps = _before_call(self._errands.pop(thread.tid), registers)
        self._operations[thread.tid] = _Operation(steps, registers, is_inside)
        registers.replace_call(*_encode(next(steps)))

    def _forget(self, tid: int) -> Thread | None:
        self._operations.pop(tid, None)
        self._diverted.pop(tid, None)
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
        elif (operation := self._operations[thread.tid]).is_looping:
            result = ptrace.Registers(thread.tid).saved_result if operation.is_inside else None
            operation.is_inside = True
            self._advance(thread, operation, result)

    def _on_exec(self, thread: Thread) -> None:
        self._operations.pop(thread.tid, None)
        thread.scratch.release()
        if ptrace.IS_X86 and not self._stops_at_entry and _EXECVE in self._handlers:
            # The loop stops at execve(2), because the program's own seccomp filters have just allowed that call.
            operation = self._start_loading(thread)
            operation.is_looping, operation.is_inside = True, False
            operation.instruction = operation.registers.plant_loop(_EXECVE)
            operation.mask = ptrace.swap_signal_mask(thread.tid, ptrace.ALL_SIGNALS)
        else:
            self._executing.add(thread.tid)

    def _start_loading(self, thread: Thread) -> _Operation:
        registers = ptrace.Registers(thread.tid)
        assert thread.load is not None
        operation = self._operations[thread.tid] = _Operation(thread.load(thread, registers.counter), registers)
        return operation

    def _on_signal(self, thread: Thread, number: int) -> int:
        return self._signals.deliver(thread, number)

    def _on_resume(self, thread: Thread, event: int, usual: int) -> int:
        tid = thread.tid
        if usual == ptrace.LISTEN:
            return usual
        if tid in self._diverted:
            steps, first = self._diverted.pop(tid)
            operation = self._operations[tid] = _Operation(steps, ptrace.Registers(tid))
            operation.inject(tid, first)
        elif self._has_closed_listeners and tid not in self._operations:
            self._replace_lost_answer(thread)
        is_stepping = tid in self._operations or tid in self._executing
        if tid in self._errands and event == ptrace.EVENT_STOP and not is_stepping:
            self._intercepted.add(tid)
            self._signals.deliver(thread, 0)  # restarts a call that has failed with EINTR
        elif tid in self._errands and event != ptrace.EVENT_STOP and tid not in self._intercepted:
            ptrace.request(ptrace.INTERRUPT, tid)  # any other stop cancels the earlier request
        if is_stepping:
            return usual if tid in self._operations and self._operations[tid].is_looping else ptrace.SYSCALL
        is_watched = tid in self._intercepted or self._stops_at_every_call or self._has_closed_listeners
        return ptrace.SYSCALL if is_watched else usual

    def _give_up_listeners(self, _caller: Thread, *_: int) -> None:
        """Handle a request of seccomp(2) for a listener, which the kernel refuses while the thread already has one.

        Without its listener, the filter of ``fast_calls.py`` fails each of its calls with ENOSYS. From now on, the
        threads therefore stop at the end of every call, where the tracer replaces that result.
        """
        for thread in self._threads.traced.values():  # no thread may return from such a call unseen
            self.send_on_errand(thread, _finish(thread, 0))
        self._has_closed_listeners |= self.close_listeners()

    def _replace_lost_answer(self, thread: Thread) -> None:
        def handle() -> Steps:
            result = self._handlers[number](thread, *args)
            return (yield (_NAMES[number], *args[:5])) if result is None else (yield from _finish(thread, result))

        registers = ptrace.Registers(thread.tid)
        number, args = registers.number, registers.args
        if number in _NOTIFIED and registers.result == -errno.ENOSYS and not ptrace.is_in_call(thread.tid):
            operation = self._operations[thread.tid] = _Operation(handle(), registers)
            self._advance(thread, operation, None)

    def _handle(self, thread: Thread) -> None:
        registers = ptrace.Registers(thread.tid)
        try:
            # A call may have no handler, because the program's own seccomp filter can also send calls to the tracer.
            handler = self._handlers.get(registers.number)
            result = handler(thread, *registers.args) if handler else None
            if result is None:
                return None
            if isinstance(result, NewDescriptor):
                result = handover.reopen(thread, result)
            if not isinstance(result, int):
                call = _encode(next(result))
                self._operations[thread.tid] = _Operation(result, registers, not self._stops_at_entry)
                return registers.replace_call(*call)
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
            operation = self._start_loading(thread)
            operation.instruction = operation.registers.plant_instruction()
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
            call = _encode(next(operation.steps) if result is None else operation.steps.send(result))
        except StopIteration as stop:
            result = stop.value
        except Exception as err:
            result = _result_of(err)
            # The exec has failed after the old program was discarded. Kill the process, as the kernel would.
            if is_loading:
                with suppress(ProcessLookupError):
                    os.kill(tid, signal.SIGKILL)
        else:
            return operation.inject(tid, call)
        del self._operations[tid]
        thread.scratch.release()
        if operation.instruction is not None:
            operation.registers.poke(operation.instruction)
        if operation.mask is not None:
            ptrace.swap_signal_mask(tid, operation.mask)
        if operation.is_looping:
            return operation.registers.leave_loop()
        if result == -ptrace.ERESTARTSYS:
            thread.interrupted = operation.registers.args
        return operation.registers.set_result(result or 0)


def _finish(thread: Thread, result: int | NewDescriptor | Steps) -> Steps:
    """Turn any result of a handler into steps."""
    if isinstance(result, int):
        return result
    return (yield from handover.reopen(thread, result) if isinstance(result, NewDescriptor) else result)


def _encode(call: tuple[str | int, ...]) -> _Call:
    """Return the number and the arguments of a call that a handler has yielded, and exempt it from notification."""
    number = NUMBERS[str(call[0])]
    args: list[int] = [*call[1:]]  # type: ignore[list-item]
    if number in _NOTIFIED:
        args += [*[0] * (5 - len(args)), fast_calls.MARK]
    return number, args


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
