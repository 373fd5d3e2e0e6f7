"""Gives each pod its own System V IPC objects and POSIX message queues, although they are in the host's namespace.

A directory beside the pod's /dev/shm has a file with the record of each object that the pod has created.
Docker containers that share their IPC namespace also share /dev/shm, and therefore use the same directory.
"""

import fcntl
import os
import zlib
from contextlib import suppress

from knarr.cri_runtime.syscalls import memory
from knarr.cri_runtime.syscalls.results import Steps
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.linux.libc import syscall
from knarr.linux.paths import Held

_NAME_MAX = 255


def directory_for(shm: str) -> str:
    """Return the directory for a container whose /dev/shm is ``shm``, or "" if it uses the host's IPC objects."""
    return "" if shm == os.path.realpath("/dev/shm") else f"{os.path.dirname(shm)}/ipc"


class IpcObjects:
    """A pod's IPC objects, as one of its tracers sees them. Implements the protocol ``IpcRecords``."""

    def __init__(self, directory: str) -> None:
        self._directory = directory
        self._key_mask = zlib.crc32(os.fsencode(directory))

    def serves(self, thread: Thread) -> bool:
        return bool(self._directory)

    def real_key(self, key: int) -> int:
        return key and key ^ self._key_mask

    def read(self, kind: str, number: int) -> bytes:
        with suppress(FileNotFoundError), open(self._record(kind, number), "rb", buffering=0) as file:
            return file.read()
        return b""

    def write(self, kind: str, number: int | str, record: bytes) -> None:
        # The file is not truncated, so that the pod's other tracers never read a part of a record.
        with Held(os.open(self._record(kind, number), os.O_CREAT | os.O_WRONLY, 0o600)) as fd:
            os.write(fd, record)

    def forget(self, kind: str, number: int | str) -> None:
        with suppress(FileNotFoundError):  # another container has removed the object too
            os.unlink(self._record(kind, number))

    def shows(self, kind: str, number: int) -> bool:
        return not self._directory or os.path.exists(self._record(kind, number))

    def use_queue(
        self, thread: Thread, call: str, address: int, flags: int, _mode: int, attributes: int, *_: int
    ) -> Steps:
        """Handle "mq_open" or "mq_unlink", by translating the queue's name and recording a new queue."""
        name = memory.read_string(thread.tid, address)
        # The kernel refuses the other names with the right error.
        is_translated = (
            self._directory and 0 < len(name) <= _NAME_MAX and b"/" not in name and name not in (b".", b"..")
        )
        if is_translated:
            name = b"knarr-%08x-%08x-%s" % (self._key_mask, zlib.crc32(name), name[:200])
        if is_translated and call == "mq_open" and flags & os.O_CREAT:
            self.write("mq", os.fsdecode(name), b"")  # the kernel creates the queue even if Landlock then refuses it
        result = yield call, thread.scratch.put(name), flags, 0o600, attributes
        if result >= 0 and is_translated and call == "mq_unlink":
            self.forget("mq", os.fsdecode(name))
        return result

    def _record(self, kind: str, number: int | str) -> str:
        return f"{self._directory}/{kind}get-{number}"


def hold(directory: str) -> int:
    """Keep the objects in ``directory`` until :func:`release` is called with the result. Raises OSError."""
    os.makedirs(directory, 0o700, exist_ok=True)
    fd = os.open(directory, os.O_RDONLY)
    fcntl.flock(fd, fcntl.LOCK_SH)
    return fd


def release(fd: int) -> None:
    """Remove the objects of an exited pod, unless another pod's supervisor still holds them."""
    with Held(fd), suppress(OSError):
        fcntl.flock(fd, fcntl.LOCK_UN)
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        for name in os.listdir(fd):
            os.unlink(name, dir_fd=fd)
            call, _, number = name.partition("-")
            with suppress(OSError):
                if call == "mqget":
                    syscall("mq_unlink", os.fsencode(number))
                    continue
                # The command is the third argument of semctl(2), but the second of shmctl(2) and msgctl(2). IPC_RMID is
                # 0, so passing 0 for both arguments works for all three calls.
                syscall(call.replace("get", "ctl"), int(number), 0, 0)
