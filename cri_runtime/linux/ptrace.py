"""Wraps ptrace(2), with which one process can trace a thread and change the thread's system calls.

See syscall(2) for the registers that a system call uses on each architecture.
"""

import ctypes
import errno
import os
import struct
from operator import itemgetter

from knarr.linux.libc import check, prepared_syscall, syscall

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

TRACEME, PEEKTEXT, POKETEXT, CONT, ATTACH, DETACH, SYSCALL, SYSEMU = 0, 1, 4, 7, 16, 17, 24, 31
KILL, GETREGS = 8, 12
GETEVENTMSG, GETSIGINFO, GETREGSET, SETREGSET = 0x4201, 0x4202, 0x4204, 0x4205
SEIZE, INTERRUPT, LISTEN, GETSIGMASK, SETSIGMASK, GET_SYSCALL_INFO = 0x4206, 0x4207, 0x4208, 0x420A, 0x420B, 0x420E
O_TRACESYSGOOD, O_TRACEEXEC, O_TRACESECCOMP, O_EXITKILL = 0x1, 0x10, 0x80, 0x100000
EVENT_CLONE, EVENT_EXEC, EVENT_SECCOMP, EVENT_STOP = 3, 4, 7, 128
O_CHILDREN, EVENTS_OF_CHILDREN = 0x2 | 0x4 | 0x8, (1, 2, 3)
"""The ptrace options and event numbers for tracing fork(2), vfork(2) and clone(2)."""
SYSCALL_STOP = 0x85
"""The stop signal at the entry and the exit of a system call: SIGTRAP, with the bit of O_TRACESYSGOOD."""
ERESTARTSYS, ERESTARTNOINTR, ERESTARTNOHAND = 512, 513, 514
"""The kernel's internal error codes for a system call that a signal has interrupted.

With ERESTARTSYS, the call is restarted if the signal handler has SA_RESTART. With ERESTARTNOINTR, the call is always
restarted. With ERESTARTNOHAND, it is restarted only if no handler runs.
"""
_SIGTRAP, _SI_KERNEL = 5, 0x80
ALL_SIGNALS = 2**64 - 1

MACHINE = os.uname().machine
IS_X86 = MACHINE == "x86_64"
ARCHITECTURE, ARCHITECTURE_32 = (0xC000003E, 0x40000003) if IS_X86 else (0xC00000B7, 0x40000028)
"""The AUDIT_ARCH values that identify the system calls of 64-bit and of 32-bit programs on this machine."""
_NT_PRSTATUS, _NT_ARM_SYSTEM_CALL = 1, 0x404
_REGISTER_COUNT, _NUMBER, _RESULT, _COUNTER, _STACK = (27, 15, 10, 16, 19) if IS_X86 else (34, 8, 0, 32, 31)
_ARGUMENTS = (14, 13, 12, 7, 9, 8) if IS_X86 else (0, 1, 2, 3, 4, 5)
_CALL_INSTRUCTION_BYTES = 2 if IS_X86 else 4
_SVC_INSTRUCTION = 0xD4000001
_CALL_INSTRUCTION = 0x050F if IS_X86 else _SVC_INSTRUCTION
_RBX, _LOOP = 5, 0x050F9348
"""The position of the register rbx on x86-64, and the instructions ``xchg rax, rbx`` and ``syscall``."""
_ptrace = prepared_syscall("ptrace")
_Words = ctypes.c_uint64 * _REGISTER_COUNT
_Vector = ctypes.c_uint64 * 2
_GET, _SET, _STATUS = map(ctypes.c_long, (GETREGSET, SETREGSET, _NT_PRSTATUS))
_REGISTERS_BYTES = ctypes.sizeof(_Words)
_REGISTER_SET_BYTES_MAX = 1 << 17
_arguments_of = itemgetter(*_ARGUMENTS)
_vector = _Vector()
"""The ``struct iovec`` of every request for registers. Each request sets both fields, because the length may change."""


def request(kind: int, tid: int, data: int = 0) -> None:
    """Make a ptrace request that takes a single integer, such as a signal number or options. Raises OSError."""
    if _ptrace(kind, tid, None, ctypes.c_long(data) if data else None):
        check(-1, "ptrace", tid)


def _query(kind: int, tid: int, layout: str) -> tuple[int, ...]:
    result = ctypes.create_string_buffer(struct.calcsize(layout))
    syscall("ptrace", kind, tid, len(result), result, subject=tid)
    return struct.unpack(layout, result.raw)


def event_message(tid: int) -> int:
    """Return the message of a ptrace event: the former thread ID for an exec, or the child's ID for a fork.

    Raises OSError.
    """
    return _query(GETEVENTMSG, tid, "<Q")[0]


def sender(tid: int) -> int:
    """For a thread that a signal has stopped, return the pid of the signal's sender. Raises OSError.

    The pid is given as seen from the stopped thread's PID namespace.
    """
    return _query(GETSIGINFO, tid, "<16xi108x")[0]


def stack_of(tid: int) -> tuple[int, int]:
    """Return a stopped thread's stack pointer, and its pointer size in bytes. Raises OSError."""
    if (registers := Registers(tid)).is_64_bit:  # prefer the registers, because gVisor lacks GET_SYSCALL_INFO
        return registers.stack, 8
    architecture, stack = _query(GET_SYSCALL_INFO, tid, "<4xI8xQ")
    return stack, 8 if architecture == ARCHITECTURE else 4


def is_in_call(tid: int) -> bool:
    """Return whether a thread has stopped before its system call has run. Needs Linux 5.3, and raises OSError."""
    return _query(GET_SYSCALL_INFO, tid, "<B")[0] in (1, 3)


def register_set(tid: int, kind: int = _NT_PRSTATUS, size: int = _REGISTERS_BYTES) -> bytes:
    """Return at most ``size`` bytes of a stopped thread's registers, as PTRACE_GETREGSET does. Raises OSError."""
    buffer = ctypes.create_string_buffer(min(size, _REGISTER_SET_BYTES_MAX))
    vector = _Vector(ctypes.addressof(buffer), len(buffer))
    syscall("ptrace", GETREGSET, tid, kind, vector, subject=tid)
    return buffer.raw[: vector[1]]


def swap_signal_mask(tid: int, mask: int) -> int:
    """Set the signal mask of a stopped thread, and return the previous one. Raises OSError."""
    (previous,) = _query(GETSIGMASK, tid, "<Q")
    syscall("ptrace", SETSIGMASK, tid, 8, struct.pack("<Q", mask), subject=tid)
    return previous


def repeat_breakpoint(tid: int) -> None:
    """If the instruction int3 has caused a thread's SIGTRAP, make the thread execute it again. Raises OSError.

    Other faults need no help, because they leave the program counter at their instruction.
    """
    number, code = _query(GETSIGINFO, tid, "<i4xi116x")
    if IS_X86 and (number, code) == (_SIGTRAP, _SI_KERNEL) and (registers := Registers(tid)).is_64_bit:
        registers.step_back(1)


class Registers:
    """The registers of a stopped thread. The methods raise OSError, and may be used only if ``is_64_bit`` is true."""

    __slots__ = ("_tid", "_values", "is_64_bit")

    def __init__(self, tid: int) -> None:
        self._tid = tid
        self._values = _Words()
        self._transfer(_GET, self._values)
        self.is_64_bit = _vector[1] == _REGISTERS_BYTES

    @property
    def number(self) -> int:
        """The number of the current system call."""
        number: int = self._values[_NUMBER]
        return number

    @property
    def args(self) -> tuple[int, ...]:
        """The arguments of the current system call. On aarch64, the call's result overwrites the first argument."""
        args: tuple[int, ...] = _arguments_of(self._values)
        return args

    @property
    def counter(self) -> int:
        """The program counter."""
        return int(self._values[_COUNTER])

    @property
    def stack(self) -> int:
        """The stack pointer."""
        return int(self._values[_STACK])

    @property
    def result(self) -> int:
        """The result of the system call that has just ended, or its negated errno."""
        return ctypes.c_int64(self._values[_RESULT]).value

    @property
    def is_at_entry(self) -> bool:
        """Whether a thread in a system call stop is about to make the call, instead of returning from it."""
        return self.result == -errno.ENOSYS if IS_X86 else self._values[7] == 0

    def set_result(self, result: int) -> None:
        """Set the result that the system call returns to the thread."""
        self._values[_RESULT] = result
        self._transfer(_SET, self._values)

    def is_in_interrupted_call(self) -> bool:
        """Return whether the signal that stopped this thread interrupted a restartable system call (ERESTARTSYS)."""
        if IS_X86:
            return self.result == -ERESTARTSYS
        # On aarch64, the kernel has already discarded the call's result and moved the program counter back. So check
        # whether the counter points to a system call instruction.
        word = ctypes.c_uint64()
        try:
            syscall("ptrace", PEEKTEXT, self._tid, self._values[_COUNTER], ctypes.byref(word), subject=self._tid)
        except OSError:  # the address is unreadable, perhaps because a bad jump caused the signal
            return False
        return word.value & 0xFFFFFFFF == _SVC_INSTRUCTION

    def rewind(self) -> None:
        """Move the program counter back, so that the thread repeats its system call.

        The thread must have been stopped by PTRACE_SYSEMU.
        """
        self._values[_COUNTER] -= _CALL_INSTRUCTION_BYTES
        if IS_X86:
            self._values[_RESULT] = self._values[_NUMBER]
            self._values[_NUMBER] = -1
        self._transfer(_SET, self._values)

    def step_back(self, size: int) -> None:
        """Move the program counter back by ``size`` bytes."""
        self._values[_COUNTER] -= size
        self._transfer(_SET, self._values)

    def skip_call(self, result: int) -> None:
        """Skip the system call that the thread is about to enter, and make the call return ``result``."""
        self._set_number(self._values, -1)
        self.set_result(result)

    def replace_call(self, number: int, args: Sequence[int]) -> None:
        """Replace the system call that the thread is about to enter. This object keeps the original register values."""
        values = self._with_arguments(args)
        self._set_number(values, number)
        self._transfer(_SET, values)

    def make_call(self, number: int, args: Sequence[int], is_at_instruction: bool) -> None:
        """Make the thread execute the system call ``number`` when it resumes.

        The thread must be stopped at the exit of another system call. ``is_at_instruction`` must be true if the program
        counter points to the system call instruction, and false if it points just after that instruction. This object
        keeps the original register values.
        """
        values = self._with_arguments(args)
        values[_RESULT if IS_X86 else _NUMBER] = number
        values[_COUNTER] -= 0 if is_at_instruction else _CALL_INSTRUCTION_BYTES
        self._transfer(_SET, values)

    def plant_instruction(self, code: int = _CALL_INSTRUCTION) -> int:
        """Write a system call instruction at the program counter, and return the eight bytes that were there.

        To restore the original code, pass the returned value to :meth:`poke`.
        """
        word = ctypes.c_uint64()
        syscall("ptrace", PEEKTEXT, self._tid, self._values[_COUNTER], ctypes.byref(word), subject=self._tid)
        self.poke(code)
        return word.value

    def plant_loop(self, number: int) -> int:
        """Like :meth:`plant_instruction`, for code that saves the last result and then makes the call ``number``.

        If seccomp stops that call, :meth:`replace_call` runs another one, after which the thread arrives at the same
        stop again. This works only on x86-64, and only in a program that has not run yet.
        """
        self._values[_RBX] = number
        self._transfer(_SET, self._values)
        return self.plant_instruction(_LOOP)

    @property
    def saved_result(self) -> int:
        """The result that the code of :meth:`plant_loop` has saved."""
        return ctypes.c_int64(self._values[_RBX]).value

    def leave_loop(self) -> None:
        """Skip the call of :meth:`plant_loop`, and give the thread the registers with which a program starts."""
        self._values[_RBX] = 0
        self.skip_call(0)

    def poke(self, word: int) -> None:
        """Overwrite the eight bytes at the program counter."""
        syscall("ptrace", POKETEXT, self._tid, self._values[_COUNTER], word, subject=self._tid)

    def _with_arguments(self, args: Sequence[int]) -> ctypes.Array[ctypes.c_uint64]:
        values = _Words.from_buffer_copy(self._values)
        for index, value in zip(_ARGUMENTS, args, strict=False):
            values[index] = value
        return values

    def _set_number(self, values: ctypes.Array[ctypes.c_uint64], number: int) -> None:
        if IS_X86:
            values[_NUMBER] = number
        else:
            word = ctypes.c_int(number)
            vector = _Vector(ctypes.addressof(word), ctypes.sizeof(word))
            syscall("ptrace", SETREGSET, self._tid, _NT_ARM_SYSTEM_CALL, vector, subject=self._tid)

    def _transfer(self, kind: ctypes.c_long, values: ctypes.Array[ctypes.c_uint64]) -> None:
        _vector[0] = ctypes.addressof(values)
        _vector[1] = _REGISTERS_BYTES
        if _ptrace(kind, self._tid, _STATUS, _vector):
            check(-1, "ptrace", self._tid)
