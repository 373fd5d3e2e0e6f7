"""Read the parts of an ELF file that list the libraries it loads (System V gABI, chapters 4 and 5).

pyelftools was considered, but it reads all of ELF and DWARF, and only five tags of one segment are needed here.

This module is pure (it does no I/O).
"""

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from typing import BinaryIO

_MAGIC = b"\x7fELF"
_PT_LOAD, _PT_DYNAMIC, _PT_INTERP = 1, 2, 3
_DT_NULL, _DT_NEEDED, _DT_STRTAB, _DT_SONAME, _DT_RPATH, _DT_RUNPATH = 0, 1, 5, 14, 15, 29
_STRING_BYTES_MAX = 4096
_HEADERS_MAX = 1024


@dataclass(frozen=True)
class Elf:
    """The fields of a program or library that the dynamic linker uses."""

    bits: int
    """The word size, either 32 or 64."""
    machine: int
    """The CPU architecture, from the ``e_machine`` field of the ELF header."""
    interpreter: str | None
    """The path of the dynamic linker (PT_INTERP), or None for libraries and static programs."""
    needed: tuple[str, ...]
    rpath: tuple[str, ...]
    runpath: tuple[str, ...]
    soname: str


@dataclass(frozen=True)
class _Segment:
    kind: int
    offset: int
    vaddr: int
    filesz: int


def read_elf(file: BinaryIO) -> Elf | None:
    """Read a file's dynamic section. Return None if the file is not a valid ELF file."""
    ident = file.read(16)
    if len(ident) < 16 or not ident.startswith(_MAGIC) or ident[4] not in (1, 2) or ident[5] not in (1, 2):
        return None
    try:
        return _Reader(file, bits=32 * ident[4], order="<" if ident[5] == 1 else ">").read()
    except struct.error, UnicodeDecodeError, OverflowError, OSError, ValueError:
        return None


class _Reader:
    def __init__(self, file: BinaryIO, bits: int, order: str) -> None:
        self._file = file
        self._bits = bits
        self._order = order

    def read(self) -> Elf:
        machine = self._unpack("H", 18)[0]
        segments = list(self._segments())
        interpreter = next((self._text(s.offset) for s in segments if s.kind == _PT_INTERP), None)
        tags = [tag for s in segments if s.kind == _PT_DYNAMIC for tag in self._tags(s)]
        strings = next((self._offset(segments, value) for tag, value in tags if tag == _DT_STRTAB), 0)

        def values(tag_type: int) -> tuple[str, ...]:
            return tuple(self._text(strings + value) for tag, value in tags if tag == tag_type)

        return Elf(
            self._bits,
            machine,
            interpreter,
            values(_DT_NEEDED),
            _directories(values(_DT_RPATH)),
            _directories(values(_DT_RUNPATH)),
            next(iter(values(_DT_SONAME)), ""),
        )

    def _unpack(self, form: str, offset: int) -> tuple[int, ...]:
        form = self._order + form
        self._file.seek(offset)
        return struct.unpack(form, self._file.read(struct.calcsize(form)))

    def _segments(self) -> Iterator[_Segment]:
        wide = self._bits == 64
        table = self._unpack("Q" if wide else "I", 32 if wide else 28)[0]
        size, count = self._unpack("HH", 54 if wide else 42)
        for number in range(min(count, _HEADERS_MAX)):
            at = table + number * size
            if wide:
                kind, _, offset, vaddr, _, filesz = self._unpack("IIQQQQ", at)
            else:
                kind, offset, vaddr, _, filesz = self._unpack("IIIII", at)
            yield _Segment(kind, offset, vaddr, filesz)

    def _tags(self, dynamic: _Segment) -> Iterator[tuple[int, int]]:
        form = "qQ" if self._bits == 64 else "iI"
        size = struct.calcsize(self._order + form)
        for number in range(min(dynamic.filesz // size, _HEADERS_MAX * 8)):
            tag, value = self._unpack(form, dynamic.offset + number * size)
            if tag == _DT_NULL:
                return
            yield tag, value

    @staticmethod
    def _offset(segments: list[_Segment], vaddr: int) -> int:
        """Convert a virtual address to an offset in the file."""
        for s in segments:
            if s.kind == _PT_LOAD and s.vaddr <= vaddr < s.vaddr + s.filesz:
                return vaddr - s.vaddr + s.offset
        raise ValueError(f"address {vaddr:#x} is not in any segment")

    def _text(self, offset: int) -> str:
        self._file.seek(offset)
        return self._file.read(_STRING_BYTES_MAX).partition(b"\0")[0].decode()


def _directories(values: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(path for value in values for path in value.split(":") if path)
