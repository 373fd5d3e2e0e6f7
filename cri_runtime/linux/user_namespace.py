"""Creates a user namespace without entering it."""

import os
import signal

from knarr.cri_runtime.linux.namespace import clone3, setns, unshare
from knarr.cri_runtime.linux.process import write
from knarr.linux.constants import CLONE_NEWUSER

KINDS = ("net", "uts", "ipc")


def create_user_namespace(maps: dict[str, str], flags: int = 0) -> int:
    """Create a user namespace with the given "uid" and "gid" maps, and return its file descriptor.

    ``flags`` selects additional namespaces, which the new user namespace owns and the caller joins. The caller must be
    single-threaded. Raises OSError.
    """
    current = {kind: os.stat(f"/proc/self/ns/{kind}").st_ino for kind in KINDS}
    go, proceed = os.pipe2(os.O_CLOEXEC)
    ready, ready_writer = os.pipe2(os.O_CLOEXEC)
    pid, pidfd = clone3(CLONE_NEWUSER)
    if pid == 0:
        os.close(proceed)
        os.close(ready)
        _run_namespace_holder(flags, go, ready_writer)
    try:
        os.close(go)
        os.close(ready_writer)
        for name, text in maps.items():
            write(f"/proc/{pid}/{name}_map", text)
        os.write(proceed, b"1")
        if not os.read(ready, 1):
            raise OSError(0, "the namespaces could not be made", "")
        namespace = os.open(f"/proc/{pid}/ns/user", os.O_RDONLY | os.O_CLOEXEC)
        for kind in KINDS:
            _join(f"/proc/{pid}/ns/{kind}", current[kind])
        return namespace
    finally:
        os.kill(pid, signal.SIGKILL)
        try:
            os.waitpid(pid, 0)
        except ChildProcessError:
            pass  # the kernel has reaped it
        for fd in (pidfd, proceed, ready):
            os.close(fd)


def _run_namespace_holder(flags: int, go: int, ready_writer: int) -> None:
    try:
        signal.set_wakeup_fd(-1)
        if os.read(go, 1):
            unshare(flags)
            os.write(ready_writer, b"1")
            os.read(go, 1)  # until this process is killed, or its parent has exited
    finally:
        os._exit(0)


def _join(path: str, own: int) -> None:
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        if os.fstat(fd).st_ino != own:
            setns(fd)
    finally:
        os.close(fd)
