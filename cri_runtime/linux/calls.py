"""Generates executables that make a fixed list of system calls, for the helper processes that stay in a container.

As interpreters, process 1 of a pod and the init of a container would each take over a megabyte, and expose the node's
files. :func:`program` writes a row of nine numbers per :class:`Call`, followed by the data that the rows point to.
The machine code ``calls.*.S`` makes the calls in order.
Source: syscall(2) for registers and errors.
"""

import struct

from knarr.cri_runtime.linux.elf import BASE, START, elf
from knarr.linux.syscalls import number_of

ANY = (1 << 64) - 2
"""The mask of all errnos that can be tolerated."""
REPORT_FD = 3
"""Where a process reports that a call failed. It then exits with the errno as its exit code."""
ROW = struct.Struct("<9Q")
"""A row: the call's number, five arguments, the mask of tolerated errnos, address and length of the report."""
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
    """The mask of these errnos, each below 64."""
    return sum(1 << code for code in codes)


class _Data:
    """The data that the rows point at; each value is stored once."""

    def __init__(self, base: int) -> None:
        self.content = bytearray()
        self._base = base
        self._known: dict[bytes, int] = {}

    def word(self, value) -> int:  # type: ignore[no-untyped-def]
        """The value of an argument's register."""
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
    """Pure: the rows of the calls, which are position-independent, and the data that they point to, which must be
    loaded at ``base``."""
    data = _Data(base)
    rows = []
    for call in calls:
        arguments = [*map(data.word, call.args), *PADDING[len(call.args) :]]
        report = call.report
        rows.append(ROW.pack(number_of(call.name, machine), *arguments, call.tolerated, data.word(report), len(report)))
    return b"".join(rows), bytes(data.content)


def program(calls: list[Call], machine: str, first: bytes = b"") -> bytes:
    """Pure: an executable that runs the code ``first`` and then makes the ``calls``. The last must not return."""
    code = first + CODE[machine]
    return elf(machine, code + b"".join(encode(calls, machine, BASE + START + len(code) + ROW.size * len(calls))))
