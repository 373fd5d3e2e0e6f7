"""Loads a dynamically linked program from a container's image. See elf(5) and getauxval(3).

The kernel cannot load such a program, because it would look for the program's interpreter (such as /lib/ld-linux.so) on
the host. Instead, the thread executes the image's interpreter, with the program's arguments. Before the interpreter's
first instruction runs, the tracer maps the program into memory and corrects the auxiliary vector. To the interpreter,
the process then looks as if the kernel had loaded the program normally.
"""

import errno
import os
import struct
from itertools import pairwise

from knarr.cri_runtime.linux.ptrace import IS_X86
from knarr.cri_runtime.syscalls import memory
from knarr.cri_runtime.syscalls.model.credentials import require
from knarr.cri_runtime.syscalls.results import Injection, Steps
from knarr.cri_runtime.syscalls.scratch import REGION_BYTES, Scratch
from knarr.linux.constants import AT_FDCWD, PR_SET_NAME

AT_PHDR, AT_PHNUM, AT_BASE, AT_ENTRY, AT_EXECFN = 3, 5, 7, 9, 31
_HEADER = struct.Struct("<4sB11xHH4xQQ16xH")
_SEGMENT = struct.Struct("<IIQQ8xQQ8x")
_MAGIC, _CLASS_64, _MACHINE, _RELOCATABLE = b"\x7fELF", 2, 62 if IS_X86 else 183, 3
_LOAD, _INTERPRETER, _HEADERS = 1, 3, 6
_READ_ONLY = 4
"""The flags of a segment that is neither writable nor executable."""
_PROT_READ, _PROT_WRITE, _PROT_EXEC = 1, 2, 4
_PRIVATE, _FIXED, _ANONYMOUS, _NO_RESERVE = 0x2, 0x10, 0x20, 0x4000
_UNBACKED = _PRIVATE | _ANONYMOUS | _NO_RESERVE
SCRATCH_CALL = "mmap", 0, REGION_BYTES, _PROT_READ | _PROT_WRITE, _UNBACKED, -1, 0
"""The system call that maps the tracer's scratch memory into a process."""
_PAGE_BYTES = os.sysconf("SC_PAGESIZE")

type _Segment = tuple[int, ...]
"""The type, flags, file offset, address, size in the file and size in memory of a segment."""


class Elf:
    """The ELF headers of an executable file."""

    def __init__(self, host: bytes, fd: int) -> None:
        """Read the headers from the descriptor ``fd``. ``host`` is the file's path on the host.

        Raises OSError. The errno is ENOEXEC if the file is not an ELF executable for this node's architecture.
        """
        self.host = host
        magic, width, kind, machine, self.entry, self.headers_offset, count = _HEADER.unpack(
            os.pread(fd, _HEADER.size, 0).ljust(_HEADER.size, b"\0")
        )
        table = os.pread(fd, count * _SEGMENT.size, self.headers_offset) if magic == _MAGIC else b""
        require(
            (width, machine) == (_CLASS_64, _MACHINE) and table and len(table) == count * _SEGMENT.size, errno.ENOEXEC
        )
        self.is_relocatable = kind == _RELOCATABLE
        self.segments: list[_Segment] = [*_SEGMENT.iter_unpack(table)]
        names = (os.pread(fd, min(row[4], 4096), row[2]) for row in self.segments if row[0] == _INTERPRETER)
        self.interpreter = next(names, b"").partition(b"\0")[0]


class Image:
    """The program that a thread executes. ``name`` is the path that was passed to execve(2)."""

    def __init__(self, name: bytes, program: Elf, interpreter: Elf | None) -> None:
        self.name = name
        self.program = program
        self.interpreter = interpreter


def _checked(result: int) -> int:
    if -4096 < result < 0:
        raise OSError(-result, os.strerror(-result))
    return result


def map_scratch(scratch: Scratch) -> Steps:
    """Map the tracer's scratch memory into a process that has a new program."""
    scratch.address = _checked((yield SCRATCH_CALL))
    return 0


def load(tid: int, scratch: Scratch, image: Image, entry: int, vector: dict[int, int]) -> Steps:
    """Complete an execve(2) by mapping the tracer's scratch memory (see ``syscalls/scratch.py``) into the process.

    If the program is dynamically linked, the program's file is mapped too.

    ``entry`` is the address of the first instruction that the thread will run. The entries of the auxiliary vector that
    must be changed are added to ``vector``.
    """
    yield from map_scratch(scratch)
    memory.write(tid, scratch.address, image.name + b"\0")
    vector[AT_EXECFN] = scratch.address
    yield "prctl", PR_SET_NAME, scratch.address + image.name.rfind(b"/") + 1
    if image.interpreter is None:
        return 0
    program = image.program
    loads = [row for row in program.segments if row[0] == _LOAD]
    require(loads, errno.ENOEXEC)
    fd = _checked((yield "openat", AT_FDCWD, scratch.put(program.host), os.O_RDONLY | os.O_CLOEXEC))
    base, unmapped = (yield from _reserve(fd, loads)) if program.is_relocatable else (0, loads)
    for _, *segment in unmapped:
        yield from _map_segment(tid, fd, base, *segment)
    yield "close", fd
    addresses = (row[3] for row in program.segments if row[0] == _HEADERS)
    vector[AT_PHDR] = base + next(addresses, loads[0][3] - loads[0][2] + program.headers_offset)
    vector[AT_PHNUM] = len(program.segments)
    vector[AT_ENTRY] = base + program.entry
    vector[AT_BASE] = entry - image.interpreter.entry
    return 0


def _reserve(fd: int, loads: list[_Segment]) -> Injection[tuple[int, list[_Segment]]]:
    """Find room for a position-independent program. Return its base address, and the segments that must be mapped.

    If possible, the room is filled with the file itself, which maps the read-only segments without further calls.
    """
    _, _, first_offset, first_address, _, _ = loads[0]
    start = first_address & -_PAGE_BYTES
    size = max(address + memory_bytes for _, _, _, address, _, memory_bytes in loads) - start
    shift = first_address - first_offset

    def is_covered(segment: _Segment) -> bool:
        _, flags, offset, address, file_bytes, memory_bytes = segment
        return flags == _READ_ONLY and address - offset == shift and file_bytes == memory_bytes

    # A gap between two segments must stay inaccessible, and a shared page belongs to the later segment.
    is_gapless = all(
        before[3] + before[5] + _PAGE_BYTES - 1 & -_PAGE_BYTES == after[3] & -_PAGE_BYTES
        for before, after in pairwise(loads)
    )
    if not (is_gapless and is_covered(loads[0])):
        return _checked((yield "mmap", 0, size, 0, _UNBACKED, -1, 0)) - start, loads
    base = _checked((yield "mmap", 0, size, _PROT_READ, _PRIVATE, fd, start - shift)) - start
    return base, [segment for segment in loads if not is_covered(segment)]


def _map_segment(tid: int, fd: int, base: int, *segment: int) -> Steps:
    flags, offset, address, file_bytes, memory_bytes = segment
    protection = (_PROT_READ if flags & 4 else 0) | flags & _PROT_WRITE | (_PROT_EXEC if flags & 1 else 0)
    address += base
    start = address & -_PAGE_BYTES
    file_end = address + file_bytes
    zeros = file_end + _PAGE_BYTES - 1 & -_PAGE_BYTES if file_bytes else start
    if file_bytes:
        _checked((yield "mmap", start, file_end - start, protection, _PRIVATE | _FIXED, fd, offset - (address - start)))
        if memory_bytes > file_bytes and protection & _PROT_WRITE:
            memory.write(tid, file_end, bytes(zeros - file_end))
    if address + memory_bytes > zeros:
        _checked(
            (yield "mmap", zeros, address + memory_bytes - zeros, protection, _PRIVATE | _FIXED | _ANONYMOUS, -1, 0)
        )
    return 0
