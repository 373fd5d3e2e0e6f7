"""Finishes execve(2) without namespaces, where the kernel would look for a program's interpreter on the host."""

import errno
import os
import struct
from functools import partial

from knarr.cri_runtime.ptrace_isolation import loader
from knarr.cri_runtime.ptrace_isolation.loader import Elf, Image
from knarr.cri_runtime.ptrace_isolation.paths import LayerFile
from knarr.cri_runtime.syscalls import memory, scratch
from knarr.cri_runtime.syscalls.model.credentials import require
from knarr.cri_runtime.syscalls.programs import check_executable, privileges_of
from knarr.cri_runtime.syscalls.results import NewDescriptor, Steps
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.cri_runtime.syscalls.tracer import finish_exec, set_auxiliary_values
from knarr.cri_runtime.syscalls.walk import CWD
from knarr.linux.paths import Held

_SCRIPTS_MAX = 5
_FIRST_LINE_BYTES = 256
_POINTER = struct.Struct("=Q")


def execute(file: LayerFile, name: bytes, argv: int, envp: int) -> Steps:
    """Make a thread execute a program or a script, which it has called ``name``."""
    thread = file.thread
    prefix: list[bytes] = []
    for _attempt in range(_SCRIPTS_MAX):
        opened = NewDescriptor(os.open(file.node.host, os.O_RDONLY), 0)
        line = os.pread(opened.fd, _FIRST_LINE_BYTES, 0).partition(b"\n")[0]
        if not line.startswith(b"#!"):
            # A file without a name is reached through the thread's descriptor, which the exec may close.
            program = Elf(opened.path if file.node.host.startswith(b"/proc/") else file.node.host, opened.fd)
            break
        words = line[2:].partition(b"\0")[0].strip(b" \t").replace(b"\t", b" ", 1).split(b" ", 1)
        require(words[0], errno.ENOEXEC)
        prefix = [*(word.lstrip(b" \t") for word in words), *(prefix or [name])]
        file = _find_interpreter(thread, words[0])
    else:
        raise OSError(errno.ELOOP, "too many interpreters")
    interpreter = None
    if program.interpreter:
        host = _find_interpreter(thread, program.interpreter).node.host
        with Held(os.open(host, os.O_RDONLY)) as fd:
            interpreter = Elf(host, fd)
    thread.after_exec = thread.credentials.execute(privileges_of(file))
    thread.load = partial(_load, Image(name, program, interpreter), opened)
    if prefix:
        pointers = b"".join(_POINTER.pack(thread.scratch.put(word)) for word in prefix)
        pointers += _read_pointers(thread, argv)[_POINTER.size :] + bytes(_POINTER.size)
        while not scratch.has_room(len(pointers)):  # other execs are about to release theirs
            yield ("sched_yield",)
        argv = thread.scratch.put(pointers)
    return (yield "execve", thread.scratch.put((interpreter or program).host), argv, envp)


def is_running(file: LayerFile) -> bool:
    """Return whether a process of the container executes a file. The kernel protects only the program's interpreter."""
    if not file.mode & 0o111:
        return False
    running = {thread.program for thread in file.thread.table.traced.values()}
    return any(program and os.path.samestat(os.fstat(program.fd), file.st) for program in running)


def _find_interpreter(thread: Thread, path: bytes) -> LayerFile:
    file = thread.paths.find(thread, CWD, path)
    assert isinstance(file, LayerFile)
    check_executable(file)
    return file


def _load(image: Image, file: NewDescriptor, thread: Thread, entry: int) -> Steps:
    thread.program, thread.load = file, None
    thread.auxiliary = vector = finish_exec(thread)
    yield from loader.load(thread.tid, thread.scratch, image, entry, vector)
    set_auxiliary_values(thread.tid, vector)
    return 0


def _read_pointers(thread: Thread, address: int) -> bytes:
    """Read a null-terminated array of pointers from the thread's memory, and return it without the terminator."""
    data = b""
    checked = 0
    while address:
        # Read up to the end of the page, because the next may not be mapped. The array need not be aligned.
        data += memory.read(thread.tid, address + len(data), 4096 - (address + len(data)) % 4096)
        while checked + _POINTER.size <= len(data):
            if not _POINTER.unpack_from(data, checked)[0]:
                return data[:checked]
            checked += _POINTER.size
    return data
