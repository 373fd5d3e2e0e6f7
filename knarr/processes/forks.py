"""A fork server, which starts Python programs quickly by forking a process that has already imported their modules.

``python -P -m knarr.processes.forks MODULE... PADDING`` imports the modules, and then serves requests on its standard
input, which is a SOCK_SEQPACKET socket. The forked programs share the modules' memory. A request can import more
modules, so the first programs need not wait for all imports. No module may start a thread on import, because threads do
not survive a fork. A program that ends normally exits without waiting for threads or running ``atexit`` functions.

Each program gets its own session, log file and command line. To change the command line that ``ps`` shows, the program
overwrites the server's arguments in memory. ``PADDING`` reserves the space for this, and must be at least as long as
the longest command line.
"""

import ctypes
import gc
import importlib
import json
import os
import runpy
import socket
import sys
from collections.abc import Collection, Sequence
from contextlib import suppress

from knarr.linux import procfs

REQUEST_BYTES_MAX = 1 << 17


def main(modules: Sequence[str]) -> list[str]:
    """Import the modules and serve fork requests. In each child, return the module to run and its arguments.

    The server itself never returns. It exits when the client disconnects, or when a module's file has changed, so that
    new processes run the new code.
    """
    connection = socket.socket(fileno=os.dup(0))
    files = module_mtimes() + _load(modules)
    _set_cmdline(sys.orig_argv[:4])
    with suppress(OSError):  # the client has disconnected
        connection.send(b"{}")
        while request := connection.recv(REQUEST_BYTES_MAX):
            message = json.loads(request)
            if "reap" in message:
                connection.send(json.dumps({"status": os.waitpid(message["reap"], 0)[1]}).encode())
                continue
            if "load" in message:
                files += _load(message["load"])
                connection.send(b"{}")
                continue
            if has_changed(files):
                break
            ready, child_end = os.pipe()
            if (pid := os.fork()) == 0:
                connection.close()
                os.close(ready)
                _init_child(message["argv"], message["log"])
                os.close(child_end)
                return list(message["argv"][3:])
            os.close(child_end)
            os.read(ready, 1)  # until the process has closed its end: from then on it has its own command line
            os.close(ready)
            connection.send(json.dumps({"pid": pid}).encode())
    os._exit(0)


def _load(modules: Sequence[str]) -> list[tuple[bytes, int]]:
    """Import the modules, and return the paths and modification times of the newly loaded files."""
    if all(module in sys.modules for module in modules):
        return []
    known = {*sys.modules}
    gc.disable()  # imports create many objects, but almost no garbage
    for module in modules:
        importlib.import_module(module)
    files = module_mtimes(known)
    gc.freeze()  # later collections would write to shared memory
    gc.enable()
    return files


def module_mtimes(excluded: Collection[str] = ()) -> list[tuple[bytes, int]]:
    """Return the path and modification time of each imported module that is not in ``excluded``.

    The paths are copied so that later checks need not touch the modules. Touching them would change reference counts,
    and cost 6 MiB of copy-on-write memory per process.
    """
    modules = [sys.modules[name] for name in sys.modules.keys() - excluded]
    paths = [os.fsencode(path) for module in modules if (path := getattr(module, "__file__", None))]
    return [(path, _mtime(path)) for path in paths]


def has_changed(files: Sequence[tuple[bytes, int]]) -> bool:
    """Whether a file in the result of :func:`module_mtimes` has been modified or removed since."""
    return any(_mtime(path) != mtime for path, mtime in files)


def _mtime(path: bytes) -> int:
    try:
        return os.stat(path).st_mtime_ns  # noqa: PTH116 - for a thousand files
    except OSError:
        return 0


def _init_child(argv: Sequence[str], log: str) -> None:
    """Set up the session, standard streams and command line of a forked process."""
    os.setsid()
    devnull = os.open(os.devnull, os.O_RDONLY)
    output = os.open(log, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
    for old, new in ((devnull, 0), (output, 1), (output, 2)):
        os.dup2(old, new)
    os.close(devnull)
    os.close(output)
    _set_cmdline(argv)


def _set_cmdline(argv: Sequence[str]) -> None:
    """Set the command line that other processes see to ``argv``, padded with zeros."""
    addresses = procfs.Stat("self").command_line_addresses
    start = addresses.start
    size = len(addresses)
    cmdline = b"".join(os.fsencode(word) + b"\0" for word in argv)
    if len(cmdline) <= size:
        ctypes.memmove(start, cmdline.ljust(size, b"\0"), size)


if __name__ == "__main__":
    sys.argv = main(sys.argv[1:-1])
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
    # Skip the interpreter's shutdown, which would clean up every preloaded module, and take longer than the program
    # took to stop.
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(0)
