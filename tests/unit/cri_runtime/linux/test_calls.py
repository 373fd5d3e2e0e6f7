"""Programs built from lists of system calls, run on the real kernel."""

import errno
import gc
import os
import struct

from knarr.cri_runtime.linux import calls, elf
from knarr.cri_runtime.linux.calls import Call
from knarr.cri_runtime.linux.elf import sealed_memfd
from knarr.linux.constants import AT_FDCWD

MACHINE = os.uname().machine
ECHO = Call("execve", b"/bin/sh", (b"sh", b"-c", b"echo $WORD", 0), (b"WORD=there", 0))


def run(*rows: Call) -> tuple[int, bytes, bytes]:
    """Run a program of these calls; return its exit code, output and report."""
    program = sealed_memfd("test", calls.program([*rows], MACHINE))
    out_read, out_write = os.pipe()
    report_read, report_write = os.pipe()
    streams = [(os.POSIX_SPAWN_DUP2, out_write, 1), (os.POSIX_SPAWN_DUP2, report_write, calls.REPORT_FD)]
    pid = os.posix_spawn(f"/proc/{os.getpid()}/fd/{program}", ["test"], {}, file_actions=streams)
    for fd in (program, out_write, report_write):
        os.close(fd)
    with os.fdopen(out_read, "rb") as output, os.fdopen(report_read, "rb") as report:
        outputs = output.read(), report.read()
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), *outputs


def test_calls_are_made_in_order_and_the_last_executes() -> None:
    assert run(Call("write", 1, b"from\n", 5), ECHO) == (0, b"from\nthere\n", b"")


def test_a_tolerated_errno_is_ignored_and_any_other_is_reported() -> None:
    bad = errno.EBADF
    close = Call("close", 99, tolerated=calls.errnos(errno.ENOENT, bad))
    assert run(close, Call("close", 99, tolerated=calls.ANY), ECHO)[1] == b"there\n"
    assert run(Call("close", 99, tolerated=calls.errnos(errno.ENOENT), report=b"told"), ECHO) == (bad, b"", b"told")


def test_arguments_are_numbers_bytes_and_arrays_of_them() -> None:
    rows, data = calls.encode([Call("close", -1, b"name", (7, b"name"))], MACHINE, 0x1000)
    row = calls.ROW.unpack(rows)
    assert row[1] == calls.WORD
    name = row[2] - 0x1000
    array = row[3] - 0x1000
    assert data[name : name + 5] == b"name\0"
    assert struct.unpack_from("<2Q", data, array) == (7, row[2])


def test_encoding_creates_no_reference_cycles() -> None:
    """Supervisors start processes for as long as their pod lives, and must stay small."""
    gc.collect()
    gc.disable()
    try:
        calls.encode([Call("close", (1, (b"name",)), report=b"told")], MACHINE, 0)
        assert gc.collect() == 0
    finally:
        gc.enable()


def test_a_program_has_a_scratch_buffer() -> None:
    opened = Call("openat", AT_FDCWD, b"/proc/version", os.O_RDONLY, 0)  # becomes descriptor 4
    rows = opened, Call("read", calls.REPORT_FD + 1, elf.SCRATCH, 5), Call("write", 1, elf.SCRATCH, 5)
    assert run(*rows, ECHO)[1] == b"Linuxthere\n"
