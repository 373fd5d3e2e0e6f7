"""The loader maps a program as the kernel would. The tests make its system calls in their own process."""

import ctypes
import errno
import os
import struct
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from knarr.cri_runtime.ptrace_isolation.loader import AT_BASE, AT_ENTRY, AT_EXECFN, AT_PHDR, AT_PHNUM, Elf, Image, load
from knarr.cri_runtime.syscalls.scratch import Scratch

PAGE = os.sysconf("SC_PAGESIZE")
LOAD, INTERPRETER = 1, 3
R, W, X = 4, 2, 1
SEGMENTS = [(INTERPRETER, R, 400, 400, 11, 11), (LOAD, R | X, 0, 0, 600, 600), (LOAD, R | W, 600, PAGE + 600, 4, PAGE)]
"""The type, flags, offset, address, size in the file and size in memory of each segment. See elf(5)."""
CODE_OFFSET = 500
LIBC = ctypes.CDLL(None, use_errno=True)
LIBC.mmap.restype = ctypes.c_ssize_t


def program(segments=SEGMENTS) -> bytes:
    """Return a position-independent program for this machine. Its data is followed by bytes that must not be loaded."""
    with Path(sys.executable).open("rb") as native:
        start = native.read(20)
    header = struct.pack("<16sH2sIQQQIHHH6x", start, 3, start[18:], 1, CODE_OFFSET, 64, 0, 0, 64, 56, len(segments))
    table = b"".join(struct.pack("<IIQQ8xQQQ", *segment, PAGE) for segment in segments)
    return ((header + table).ljust(400) + b"/lib/ld.so\0").ljust(CODE_OFFSET) + b"code".ljust(100) + b"datajunk"


def elf_of(path: Path, content: bytes | None = None) -> Elf:
    if content is not None:
        path.write_bytes(content)
    with path.open("rb") as file:
        return Elf(bytes(path), file.fileno())


@pytest.fixture
def run():
    """``run(image)`` loads a program into this process, and returns its auxiliary vector and the process's new name."""
    with ExitStack() as stack:

        def mmap(*args: int) -> int:
            address = LIBC.mmap(*map(ctypes.c_long, args))
            assert address != -1, os.strerror(ctypes.get_errno())
            if not args[0]:
                stack.callback(LIBC.munmap, ctypes.c_long(address), ctypes.c_long(args[1]))
            return address

        def run(image: Image, **replaced) -> tuple[dict[int, int], bytes]:
            vector, names = {}, []
            calls = {
                "mmap": mmap,
                "prctl": lambda option, address: names.append(ctypes.string_at(address)),
                "openat": lambda directory, address, flags: os.open(ctypes.string_at(address), flags),
                "close": os.close,
                **replaced,
            }
            scratch = Scratch(os.getpid(), 0)
            stack.callback(scratch.release)
            steps = load(os.getpid(), scratch, image, 0x7000 + CODE_OFFSET, vector)
            result = None
            try:
                while True:
                    name, *args = steps.send(result)
                    result = calls[name](*args) or 0
            except StopIteration:
                return vector, *names

        yield run


def permissions_at(address: int) -> str:
    for line in Path("/proc/self/maps").read_text().splitlines():
        start, end = (int(text, 16) for text in line.split()[0].split("-"))
        if start <= address < end:
            return line.split()[1]
    return ""


def test_a_dynamic_program_is_mapped_with_its_permissions_and_zeros(run, tmp_path):
    if os.statvfs(tmp_path).f_flag & os.ST_NOEXEC:
        pytest.skip("needs a temporary directory in which programs may run")
    elf = elf_of(tmp_path / "app", program())
    vector, name = run(Image(b"/bin/link", elf, elf))
    base = vector[AT_ENTRY] - CODE_OFFSET
    assert (name, ctypes.string_at(vector[AT_EXECFN]), elf.interpreter) == (b"link", b"/bin/link", b"/lib/ld.so")
    assert (vector[AT_PHDR], vector[AT_PHNUM], vector[AT_BASE]) == (base + 64, 3, 0x7000)
    assert [permissions_at(base + page * PAGE) for page in range(3)] == ["r-xp", "rw-p", "rw-p"]
    assert ctypes.string_at(vector[AT_ENTRY], 4) == b"code"
    assert ctypes.string_at(base + PAGE + 600, PAGE) == b"data".ljust(PAGE, b"\0")


@pytest.mark.parametrize(
    ("pages", "expected"),
    [
        ((0, 1, 2, 3), ["r--p", "r-xp", "r--p", "rw-p"]),
        ((0, 1, 3, 4), ["r--p", "r-xp", "---p", "r--p", "rw-p"]),
    ],
    ids=["without a gap", "with a gap"],
)
@pytest.mark.parametrize("constants_offset", [0, 2 * PAGE])
def test_each_segment_shows_its_own_part_of_the_file(run, tmp_path, pages, expected, constants_offset):
    if os.statvfs(tmp_path).f_flag & os.ST_NOEXEC:
        pytest.skip("needs a temporary directory in which programs may run")
    offsets = 0, PAGE, constants_offset, 3 * PAGE
    rows = [*zip((R, R | X, R, R | W), offsets, pages, strict=True)]
    segments = [SEGMENTS[0], *((LOAD, flags, offset, page * PAGE, 600, 600) for flags, offset, page in rows)]
    content = program(segments).ljust(PAGE) + b"".join(letter * PAGE for letter in (b"a", b"b", b"c"))
    elf = elf_of(tmp_path / "app", content)
    base = run(Image(b"app", elf, elf))[0][AT_ENTRY] - CODE_OFFSET
    assert [permissions_at(base + page * PAGE) for page in range(len(expected))] == expected
    for _, offset, page in rows:
        assert ctypes.string_at(base + page * PAGE, 600) == content[offset : offset + 600]


def test_a_static_program_is_left_as_the_kernel_has_loaded_it(run, tmp_path):
    elf = elf_of(tmp_path / "app", program(SEGMENTS[1:]))
    vector, name = run(Image(b"app", elf, None))
    assert (elf.interpreter, [*vector], name) == (b"", [AT_EXECFN], b"app")


def test_a_failed_call_is_reported_with_its_error(run, tmp_path):
    elf = elf_of(tmp_path / "app", program())
    with pytest.raises(OSError) as raised:
        run(Image(b"app", elf, elf), openat=lambda *args: -errno.EMFILE)
    assert raised.value.errno == errno.EMFILE


def test_the_headers_of_a_real_program_are_those_that_the_kernel_has_read():
    vector = dict(struct.iter_unpack("QQ", Path("/proc/self/auxv").read_bytes()))
    elf = elf_of(Path("/proc/self/exe"))
    assert len(elf.segments) == vector[AT_PHNUM]
    assert bool(elf.interpreter) == bool(vector[AT_BASE])
    assert (vector[AT_ENTRY] - elf.entry) % PAGE == 0


DAMAGE = {
    "empty": lambda data: b"",
    "a script": lambda data: b"#!/bin/sh\n" * 10,
    "32 bits": lambda data: data[:4] + b"\1" + data[5:],
    "another processor": lambda data: data[:18] + struct.pack("<H", 22) + data[20:],
    "cut off": lambda data: data[:100],
    "no segments": lambda data: program([]),
}


@pytest.mark.parametrize("damage", DAMAGE)
def test_other_files_are_not_executable(damage, tmp_path):
    with pytest.raises(OSError) as raised:
        elf_of(tmp_path / "app", DAMAGE[damage](program()))
    assert raised.value.errno == errno.ENOEXEC
