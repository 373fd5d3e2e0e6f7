"""A fork server: starts programs as forks of one process that has imported their modules.

``python -P -m knarr.forks MODULE... ROOM`` imports the modules, and then serves requests on its standard input, a
socket of type SOCK_SEQPACKET. Forked programs share the memory of the modules, and start without loading them.

A program runs like a new interpreter with the same command line: in a session of its own, with its output in its log.
``ROOM`` is a word at least as long as the longest command line. The kernel shows a process's arguments from where they
were when the interpreter started, so each program's command line is written there.
"""

import ctypes
import gc
import importlib
import json
import os
import runpy
import socket
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

ARG_START, ARG_END = 45, 46
"""Fields of /proc/PID/stat, counted from the third: where the kernel finds the command line."""
REQUEST_BYTES_MAX = 1 << 17


def main(modules: Sequence[str]) -> list[str]:
    """Import the modules and serve. Returns in each forked process: the module to run there, and its arguments.

    Ends when the client is gone, or when a module's file has changed: then new processes are to run the new code.
    """
    connection = socket.socket(fileno=os.dup(0))
    for module in modules:
        importlib.import_module(module)
    files = _files()
    _show(sys.orig_argv[:4])
    gc.collect()
    gc.freeze()  # later collections would write to memory that is to be shared
    with suppress(OSError):  # the client is gone
        connection.send(b"{}")
        while request := connection.recv(REQUEST_BYTES_MAX):
            message = json.loads(request)
            if "reap" in message:
                connection.send(json.dumps({"status": os.waitpid(message["reap"], 0)[1]}).encode())
                continue
            if any(_written_at(path) != written_at for path, written_at in files):
                break
            ready, others = os.pipe()
            if (pid := os.fork()) == 0:
                connection.close()
                os.close(ready)
                _become(message["argv"], message["log"])
                os.close(others)
                return list(message["argv"][3:])
            os.close(others)
            os.read(ready, 1)  # until the process has closed its end: from then on it has its own command line
            os.close(ready)
            connection.send(json.dumps({"pid": pid}).encode())
    os._exit(0)


def _files() -> list[tuple[bytes, int]]:
    """The files of all imported modules, and when each was last written.

    The names are copies. To look at the modules before each fork would write to memory all over them, namely reference
    counts, and unshare it: 6 MiB per process.
    """
    paths = [os.fsencode(path) for module in [*sys.modules.values()] if (path := getattr(module, "__file__", None))]
    return [(path, _written_at(path)) for path in paths]


def _written_at(path: bytes) -> int:
    try:
        return os.stat(path).st_mtime_ns  # noqa: PTH116 - for a thousand files
    except OSError:
        return 0


def _become(argv: Sequence[str], log: str) -> None:
    """Give a forked process what a new one would have."""
    os.setsid()
    nothing = os.open(os.devnull, os.O_RDONLY)
    output = os.open(log, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
    for old, new in ((nothing, 0), (output, 1), (output, 2)):
        os.dup2(old, new)
    os.close(nothing)
    os.close(output)
    _show(argv)


def _show(argv: Sequence[str]) -> None:
    """Make ``argv`` the command line that others see. The rest of the room is filled with zeros."""
    with open("/proc/self/stat") as file:  # noqa: PTH123
        fields: list[Any] = file.read().rpartition(") ")[2].split()
    start, size = int(fields[ARG_START]), int(fields[ARG_END]) - int(fields[ARG_START])
    words = b"".join(os.fsencode(word) + b"\0" for word in argv)
    if len(words) <= size:
        ctypes.memmove(start, words.ljust(size, b"\0"), size)


if __name__ == "__main__":
    sys.argv = main(sys.argv[1:-1])
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
