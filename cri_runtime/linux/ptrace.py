"""Traces a thread, and makes it execute a system call. Source: ptrace(2), and syscall(2) for the registers."""

import ctypes
import os
import struct

from knarr.linux.libc import syscall
from knarr.linux.syscalls import NUMBERS, number_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from typing import Any

TRACEME, PEEKTEXT, ATTACH = 0, 1, 16
CONT, DETACH, SYSCALL, SEIZE, INTERRUPT, LISTEN = 7, 17, 24, 0x4206, 0x4207, 0x4208
GETEVENTMSG, GETREGSET, SETREGSET, GETSIGMASK, SETSIGMASK = 0x4201, 0x4204, 0x4205, 0x420A, 0x420B
GET_SYSCALL_INFO = 0x420E
O_TRACESYSGOOD, O_TRACEEXEC, O_TRACESECCOMP = 0x1, 0x10, 0x80
EVENT_EXEC, EVENT_SECCOMP, EVENT_STOP = 4, 7, 128
O_CHILDREN, EVENTS_OF_CHILDREN = 0x2 | 0x4 | 0x8, (1, 2, 3)
"""The ptrace options and event numbers for tracing fork(2), vfork(2) and clone(2)."""
SYSCALL_STOP = 0x85
"""The stop signal at the entry and the exit of a system call: SIGTRAP, with the bit of O_TRACESYSGOOD."""
EXIT = 2
ERESTARTSYS = 512
"""The kernel's internal error for a call that a signal has interrupted. It becomes EINTR, or the call is repeated."""
ALL_SIGNALS = 2**64 - 1
NT_PRSTATUS = 1

MACHINE = os.uname().machine
ARCHITECTURE = {"x86_64": 0xC000003E, "aarch64": 0xC00000B7}.get(MACHINE)
"""The AUDIT_ARCH value of native 64-bit system calls."""
LAYOUTS = {"x86_64": (27, 10, (14, 13, 12, 7, 9), 16, 2), "aarch64": (34, 8, (0, 1, 2, 3, 4), 32, 4)}
"""The register layout of each architecture, as (register count, index of the system call number, indexes of the first
five arguments, index of the program counter, length of the system call instruction).
"""
RESULT_REGISTERS = {"x86_64": 10, "aarch64": 0}
_ORIG_RAX = 15
_SVC_INSTRUCTION = 0xD4000001


def request(kind: int, tid: int, data: int = 0) -> None:
    """Make a ptrace request that takes a single integer, such as a signal number or options. Raises OSError."""
    syscall("ptrace", kind, tid, 0, data, subject=tid)


def _query(kind: int, tid: int, layout: str) -> tuple[int, ...]:
    result = ctypes.create_string_buffer(struct.calcsize(layout))
    syscall("ptrace", kind, tid, len(result), result, subject=tid)
    return struct.unpack(layout, result.raw)


def event_message(tid: int) -> int:
    """Return the ptrace event message, which is the former thread ID after an exec or the child's ID after a fork.

    Raises OSError.
    """
    return int(_query(GETEVENTMSG, tid, "<Q")[0])


class SyscallStop:
    """The system call at which a traced thread has stopped.

    ``number`` and ``args`` are valid on entry, which includes the stop for a seccomp filter, and ``result`` on exit.
    """

    def __init__(self, tid: int) -> None:
        """Read the system call information of a stopped thread. Raises OSError."""
        info = _query(GET_SYSCALL_INFO, tid, "<B3xIQQq6Q")
        kind, self.architecture, self.counter, self.stack, value, *self.args = info
        self.is_entry = kind != EXIT
        self.number = self.result = value


def names_by_number(names: "Iterable[str]") -> dict[int, str]:
    """Index the names of system calls by their numbers, omitting those that this architecture lacks."""
    column = 1 if MACHINE == "aarch64" else 0
    return {number: name for name in names if (number := NUMBERS[name][column]) is not None}


def _transfer_registers(kind: int, tid: int, values: "Sequence[int]") -> list[int]:
    registers = (ctypes.c_uint64 * LAYOUTS[MACHINE][0])(*values)
    vector = (ctypes.c_uint64 * 2)(ctypes.addressof(registers), ctypes.sizeof(registers))
    syscall("ptrace", kind, tid, NT_PRSTATUS, ctypes.byref(vector), subject=tid)
    return list(registers)


def set_result(tid: int, result: int) -> None:
    """Replace the return value of the system call that a traced thread is exiting. Raises OSError."""
    registers = _transfer_registers(GETREGSET, tid, ())
    registers[RESULT_REGISTERS[MACHINE]] = result
    _transfer_registers(SETREGSET, tid, registers)


def interrupted_call(tid: int) -> "int | None":
    """Return the number of the system call that a thread would repeat after the signal at which it has stopped.

    Raises OSError.
    """
    registers = _transfer_registers(GETREGSET, tid, ())
    _, number, _, counter, _ = LAYOUTS[MACHINE]
    if MACHINE == "x86_64":
        return registers[_ORIG_RAX] if registers[RESULT_REGISTERS[MACHINE]] == 2**64 - ERESTARTSYS else None
    # On aarch64, the kernel has already moved the program counter back, and has dropped the call's result.
    word = ctypes.c_uint64()
    try:
        syscall("ptrace", PEEKTEXT, tid, registers[counter], ctypes.byref(word), subject=tid)
    except OSError:  # the signal may be the result of a jump to this address
        return None
    return registers[number] if word.value & 0xFFFFFFFF == _SVC_INSTRUCTION else None


def swap_signal_mask(tid: int, mask: int) -> int:
    """Set the signal mask of a stopped thread, and return the previous one. Raises OSError."""
    (previous,) = _query(GETSIGMASK, tid, "<Q")
    syscall("ptrace", SETSIGMASK, tid, 8, struct.pack("<Q", mask), subject=tid)
    return previous


def set_up_call(tid: int, name: str, args: "Sequence[int]") -> tuple[list[int], int]:
    """Prepare a thread that is stopped at a system call exit to make an additional system call.

    Signals are blocked so that no handler runs in between. Return the saved state for :func:`restore`. Raises OSError.
    """
    _, number, arg_registers, counter, length = LAYOUTS[MACHINE]
    saved = _transfer_registers(GETREGSET, tid, ())
    registers: list[Any] = list(saved)
    registers[number] = number_of(name, MACHINE)
    for register, value in zip(arg_registers, args, strict=False):
        registers[register] = value
    registers[counter] -= length
    _transfer_registers(SETREGSET, tid, registers)
    return saved, swap_signal_mask(tid, ALL_SIGNALS)


def restore(tid: int, state: tuple[list[int], int]) -> None:
    """Set a stopped thread's registers and signal mask. Raises OSError."""
    registers, mask = state
    _transfer_registers(SETREGSET, tid, registers)
    swap_signal_mask(tid, mask)
