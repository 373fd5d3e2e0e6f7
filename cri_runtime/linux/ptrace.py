"""Traces a thread, and makes it execute a system call. Source: ptrace(2), and syscall(2) for the registers."""

import ctypes
import os
import struct

from knarr.linux.libc import syscall
from knarr.linux.syscalls import number_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import Any

CONT, DETACH, SYSCALL, SEIZE, INTERRUPT, LISTEN = 7, 17, 24, 0x4206, 0x4207, 0x4208
GETEVENTMSG, GETREGSET, SETREGSET, GETSIGMASK, SETSIGMASK = 0x4201, 0x4204, 0x4205, 0x420A, 0x420B
GET_SYSCALL_INFO = 0x420E
O_TRACESYSGOOD, O_TRACEEXEC = 0x1, 0x10
EVENT_EXEC, EVENT_STOP = 4, 128
O_CHILDREN, EVENTS_OF_CHILDREN = 0x2 | 0x4 | 0x8, (1, 2, 3)
"""The ptrace options and event numbers for tracing fork(2), vfork(2) and clone(2)."""
SYSCALL_STOP = 0x85
"""The stop signal at the entry and the exit of a system call: SIGTRAP, with the bit of O_TRACESYSGOOD."""
ENTRY = 1
NT_PRSTATUS = 1

MACHINE = os.uname().machine
ARCHITECTURE = {"x86_64": 0xC000003E, "aarch64": 0xC00000B7}.get(MACHINE)
"""The AUDIT_ARCH value of native 64-bit system calls."""
LAYOUTS = {"x86_64": (27, 10, (14, 13), 16, 2), "aarch64": (34, 8, (0, 1), 32, 4)}
"""The register layout of each architecture, as (register count, index of the system call number, indexes of the first
two arguments, index of the program counter, length of the system call instruction).
"""
RESULT_REGISTERS = {"x86_64": 10, "aarch64": 0}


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

    ``number`` and ``args`` are valid on entry, and ``result`` on exit.
    """

    def __init__(self, tid: int) -> None:
        """Read the system call information of a stopped thread. Raises OSError."""
        info = _query(GET_SYSCALL_INFO, tid, "<B3xIQQq3Q")
        kind, self.architecture, self.counter, self.stack, value, *self.args = info
        self.is_entry = kind == ENTRY
        self.number = self.result = value


def name_of(number: int, names: "Sequence[str]") -> "str | None":
    """Return the name of a system call number if that name is in ``names``, or else None."""
    return next((name for name in names if number_of(name, MACHINE) == number), None)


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


def set_up_call(tid: int, name: str, args: "Sequence[int]") -> tuple[list[int], int]:
    """Prepare a thread that is stopped at a system call exit to make an additional system call.

    Signals are blocked so that no handler runs in between. Return the saved state for :func:`restore`. Raises OSError.
    """
    _, number, arg_registers, counter, length = LAYOUTS[MACHINE]
    saved = _transfer_registers(GETREGSET, tid, ())
    (mask,) = _query(GETSIGMASK, tid, "<Q")
    registers: list[Any] = list(saved)
    registers[number] = number_of(name, MACHINE)
    for register, value in zip(arg_registers, args, strict=False):
        registers[register] = value
    registers[counter] -= length
    restore(tid, (registers, 2**64 - 1))
    return saved, mask


def restore(tid: int, state: tuple[list[int], int]) -> None:
    """Set a stopped thread's registers and signal mask. Raises OSError."""
    registers, mask = state
    _transfer_registers(SETREGSET, tid, registers)
    syscall("ptrace", SETSIGMASK, tid, 8, struct.pack("<Q", mask), subject=tid)
