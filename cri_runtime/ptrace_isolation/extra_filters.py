"""Makes a thread stop at system calls that most containers may make without the tracer, which is faster.

The thread gets a further seccomp filter, which its children inherit. The filter is not built with ``linux/bpf.py``,
because that module would make every pod's supervisor larger.
"""

import struct
from collections.abc import Iterable

from knarr.cri_runtime.ptrace_isolation.injection import NUMBERS
from knarr.cri_runtime.syscalls.results import Steps
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.linux.constants import SECCOMP_SET_MODE_FILTER

_INSTRUCTION = struct.Struct("=HBBI")
_LOAD_NUMBER, _ALLOW, _TRACE = (0x20, 0, 0, 0), (0x06, 0, 0, 0x7FFF0000), (0x06, 0, 0, 0x7FF00000)
_JUMP_IF_EQUAL = 0x15


def program(calls: Iterable[str]) -> bytes:
    """Return a seccomp filter that passes the named calls to the tracer."""
    numbers = [NUMBERS[name] for name in calls if name in NUMBERS]
    jumps = [(_JUMP_IF_EQUAL, len(numbers) - index, 0, number) for index, number in enumerate(numbers)]
    return b"".join(_INSTRUCTION.pack(*row) for row in (_LOAD_NUMBER, *jumps, _ALLOW, _TRACE))


def install(thread: Thread, calls: Iterable[str]) -> Steps:
    """Make a thread install the filter that :func:`program` returns."""
    code = program(calls)
    header = struct.pack("=QQ", len(code) // _INSTRUCTION.size, thread.scratch.put(code))
    return (yield "seccomp", SECCOMP_SET_MODE_FILTER, 0, thread.scratch.put(header))
