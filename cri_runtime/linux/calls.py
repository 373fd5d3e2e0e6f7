"""Generates tiny executables that make a fixed list of system calls, for helper processes inside containers.

A Python process would take over a megabyte and expose the node's files to the container. Each executable instead
contains a small loop in machine code (``calls.*.S``), a table with one row per call, and the data that the rows point
to. See syscall(2) for the calling conventions.
"""

import struct

from knarr.cri_runtime.linux.elf import BASE, START, elf
from knarr.linux.syscalls import number_of

ANY = (1 << 64) - 2
"""An errno bit mask that ignores all errors from 1 to 63."""
REPORT_FD = 3
"""The file descriptor to which a generated program reports a failed system call before it exits."""
ROW = struct.Struct("<9Q")
"""The binary layout of one system call: its number, five arguments, the ignored errnos, and the error message's address
and length.
"""
PADDING = [0] * 5
WORD = (1 << 64) - 1

CODE = {
    "x86_64": bytes.fromhex(
        "4c8d0d59000000498b01498b7908498b7110498b51184d8b51204d8b41280f0548f7d87435483dff0f0000772d83f83f7707490f"
        "a3413072214189c0b801000000bf03000000498b7138498b51400f054489c7b8e70000000f054983c148eba7"
    ),
    "aarch64": bytes.fromhex(
        "09030010280140a9210941a9231142a9010000d4e00300eb000200541ffc3ff1c80100541ffc00f188000054211940f92124c09a"
        "21010037ea0300aa080880d2600080d2218943a9010000d4e0030aaac80b80d2010000d429210191eaffff17"
    ),
}
"""The assembled ``calls.x86_64.S`` and ``calls.aarch64.S``. After they change, the test ``test_code.py`` prints the
new bytes."""


class Call:
    """One system call.

    An argument is a number, bytes (passed by address, NUL-terminated), or a tuple of arguments (passed as the address
    of their array). ``tolerated`` is a mask of errnos to ignore. On any other errno the process writes ``report`` to
    REPORT_FD, and exits.
    """

    __slots__ = ("args", "name", "report", "tolerated")

    def __init__(self, name: str, *args: object, tolerated: int = 0, report: bytes = b"") -> None:
        self.name = name
        self.args = args
        self.tolerated = tolerated
        self.report = report


def errnos(*codes: int) -> int:
    """Return a bit mask of the given errno values, which must be below 64."""
    return sum(1 << code for code in codes)


class _Data:
    """The data section of a generated executable. Identical values are stored only once."""

    def __init__(self, base: int) -> None:
        self.content = bytearray()
        self._base = base
        self._known: dict[bytes, int] = {}

    def word(self, value) -> int:  # type: ignore[no-untyped-def]
        """Return the register value for a system call argument.

        Bytes and tuples are stored, and their address is returned.
        """
        if isinstance(value, int):
            return value & WORD
        if isinstance(value, tuple):
            value = struct.pack(f"<{len(value)}Q", *map(self.word, value))
        address = self._known.get(value)
        if address is None:
            self.content.extend(bytes(-len(self.content) % 8))
            address = self._known[value] = self._base + len(self.content)
            self.content.extend(value)
            self.content.append(0)
        return int(address)


def encode(calls: list[Call], machine: str, base: int) -> tuple[bytes, bytes]:
    """Encode system calls as a table and a data section. The data section must be loaded at the address ``base``."""
    data = _Data(base)
    rows = []
    for call in calls:
        arguments = [*map(data.word, call.args), *PADDING[len(call.args) :]]
        report = call.report
        rows.append(ROW.pack(number_of(call.name, machine), *arguments, call.tolerated, data.word(report), len(report)))
    return b"".join(rows), bytes(data.content)


def program(calls: list[Call], machine: str, first: bytes = b"") -> bytes:
    """Build an executable that runs the machine code ``first`` and then the system calls.

    The last call must not return.
    """
    code = first + CODE[machine]
    return elf(machine, code + b"".join(encode(calls, machine, BASE + START + len(code) + ROW.size * len(calls))))
