"""Gives each pod its own System V IPC keys and objects, although all of them are in the host's IPC namespace.

A directory beside the pod's /dev/shm has an empty file for each object that one of the pod's containers has created.
Docker containers that share their IPC namespace also share /dev/shm, and therefore use the same directory.
"""

import errno
import fcntl
import os
import zlib
from contextlib import suppress

from knarr.cri_runtime.syscalls.results import Steps
from knarr.cri_runtime.syscalls.walk import INT
from knarr.linux.libc import syscall
from knarr.linux.paths import Held

_IPC_CREAT = 0o1000


def directory_for(shm: str) -> str:
    """Return the directory for a container whose /dev/shm is ``shm``, or "" if it uses the host's IPC objects."""
    return "" if shm == os.path.realpath("/dev/shm") else f"{os.path.dirname(shm)}/ipc"


class IpcObjects:
    """A pod's IPC objects, as one of its tracers sees them. Each method takes "shmget", "semget" or "msgget"."""

    def __init__(self, directory: str) -> None:
        self._directory = directory
        self._key_mask = zlib.crc32(os.fsencode(directory))

    def get(self, call: str, key: int, *args: int) -> Steps | None:
        """Handle one of those three calls, by translating the key and recording a new object."""
        return self._get(call, key & INT, args) if self._directory else None

    def _get(self, call: str, key: int, args: tuple[int, ...]) -> Steps:
        own_key = key and key ^ self._key_mask
        flags = args[0 if call == "msgget" else 1]
        # Mode 0600 is enough, because all of the container's users are the same user on the host.
        private = flags & ~0o777 | 0o600
        result = yield (call, own_key, private) if call == "msgget" else (call, own_key, args[0], private)
        if result >= 0 and (flags & _IPC_CREAT or not key):
            os.close(os.open(self._record(call, result), os.O_CREAT, 0o600))
        return result

    def shows(self, call: str, number: int) -> bool:
        """Return whether the object with the ID ``number`` belongs to the pod."""
        return not self._directory or os.path.exists(self._record(call, number))

    def forget(self, call: str, number: int) -> None:
        """Prepare for the removal of an object. Raises OSError if the object does not belong to the pod."""
        try:
            if self._directory:
                os.unlink(self._record(call, number))
        except FileNotFoundError:
            raise OSError(errno.EINVAL, "no such object") from None

    def _record(self, call: str, number: int) -> str:
        return f"{self._directory}/{call}-{number}"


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
                # The command is the third argument of semctl(2), but the second of shmctl(2) and msgctl(2). IPC_RMID is
                # 0, so passing 0 for both arguments works for all three calls.
                syscall(call.replace("get", "ctl"), int(number), 0, 0)
