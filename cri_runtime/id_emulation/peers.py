"""Lets a server find the emulated user at the other end of a Unix socket, even if that user is in another pod.

The kernel tells a server only the pid of a client, which may be in another pod, or may already have exited. So an
emulator writes a process's user to a file whenever the process connects or listens. The pid gives the position in that
file, which is sparse and never grows beyond 8 MiB.
"""

import os
import struct
from contextlib import suppress

from knarr.cri_runtime.id_emulation.model.credentials import EFFECTIVE, Credentials
from knarr.linux import procfs

CLIENT, SERVER = 0, 1
_SLOTS = 1 << 17
_ENTRY = struct.Struct("=4I2Q")


class Identity:
    """The IDs of a thread and of its process, on the node and in the thread's own PID namespace."""

    def __init__(self, tid: int) -> None:
        """Read the thread's IDs from /proc. Raises OSError."""
        status = procfs.status(tid)
        self.pid = int(status["Tgid"])
        self.inner_pid = int(status.get("NStgid", status["Tgid"]).split()[-1])  # gVisor lacks these two fields
        self.inner_tid = int(status.get("NSpid", status["Pid"]).split()[-1])
        self.namespace = _pid_namespace(tid)
        self.started_ticks = procfs.Stat(self.pid).started_ticks


class Peers:
    """The node's shared file, which has the emulated users of processes with Unix sockets. Methods raise OSError."""

    def __init__(self, path: str) -> None:
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        self._node_namespace = _pid_namespace("self")

    def publish(self, process: Identity, role: int, who: Credentials) -> None:
        """Note the credentials with which a process acts as a CLIENT or as a SERVER."""
        ids = process.pid, process.inner_pid, who.uids[EFFECTIVE], who.gids[EFFECTIVE]
        os.pwrite(self._fd, _ENTRY.pack(*ids, process.namespace, process.started_ticks), _offset(process.pid, role))

    def look_up(self, pid: int, role: int, viewer: Identity) -> tuple[int, int, int] | None:
        """Return a process's pid as ``viewer`` sees it, and the process's emulated user and group.

        Return None if the process has no emulated user.
        """
        for candidate in (role, 1 - role):  # a client may have an address, so the role is not certain
            data = os.pread(self._fd, _ENTRY.size, _offset(pid, candidate)).ljust(_ENTRY.size, b"\0")
            known_pid, inner_pid, uid, gid, namespace, started_ticks = _ENTRY.unpack(data)
            if known_pid == pid and not _is_reused(pid, started_ticks):
                visible = {namespace: inner_pid, self._node_namespace: pid}
                return visible.get(viewer.namespace, 0), uid, gid
        return None


def _pid_namespace(process: int | str) -> int:
    """Return the number of a process's PID namespace.

    The number is read from the link's target in /proc, because the link's inode number is different in gVisor.
    """
    return int(procfs.namespace(process, "pid").strip("pid:[]"))


def _offset(pid: int, role: int) -> int:
    return (pid % _SLOTS * 2 + role) * _ENTRY.size


def _is_reused(pid: int, started_ticks: int) -> bool:
    with suppress(OSError):  # it has exited
        return procfs.Stat(pid).started_ticks != started_ticks
    return False
