"""Lets a server find the emulated user at the other end of a Unix socket, even if that user is in another pod.

The kernel tells a server the pid of its peer, but always reports the user as root. The server's emulator may not know
that pid, because the peer may be in another pod, or may already have exited. All emulators on a node therefore share a
file, to which they write a process's user whenever that process connects or listens.

The file holds two tables. Entries normally go into the first table, which is limited to 8 MiB because many pids share
each slot. If a slot is occupied by another process that is still running, the new entry goes into the second table,
which has a slot for every pid. The second table is sparse, but the first is allocated in advance, so that sockets keep
working while the disk is full.
"""

import os
import struct
from contextlib import suppress

from knarr.cri_runtime.syscalls.model.credentials import EFFECTIVE, Credentials
from knarr.linux import procfs

CLIENT, SERVER = 0, 1
_SLOTS = 1 << 17
_ENTRY = struct.Struct("=4I2Q")


class Identity:
    """The numbers that identify a thread and its process.

    ``pid`` is the process ID on the node. ``inner_pid`` and ``inner_tid`` are the process ID and the thread ID in the
    thread's own PID namespace.
    """

    def __init__(self, tid: int) -> None:
        """Read the thread's IDs from /proc. Raises OSError."""
        status = procfs.status(tid)
        self.pid = int(status["Tgid"])
        self.inner_pid = int(status.get("NStgid", status["Tgid"]).split()[-1])  # gVisor lacks NStgid and NSpid
        self.inner_tid = int(status.get("NSpid", status["Pid"]).split()[-1])
        self.namespace = _pid_namespace(tid)
        self.started_ticks = procfs.Stat(self.pid).started_ticks


class Peers:
    """The file in which a node's emulators store the emulated user of each process that uses a Unix socket.

    The methods raise OSError.
    """

    def __init__(self, path: str) -> None:
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        with suppress(OSError):
            os.posix_fallocate(self._fd, 0, _SLOTS * 2 * _ENTRY.size)
        self._node_namespace = _pid_namespace("self")

    def publish(self, process: Identity, role: int, who: Credentials) -> None:
        """Write a process's effective user and group to the shared file. ``role`` is either CLIENT or SERVER."""
        ids = process.pid, process.inner_pid, who.uids[EFFECTIVE], who.gids[EFFECTIVE]
        shared, own = _offsets(process.pid, role)
        occupant, *_, started_ticks = self._read(shared)
        is_taken = occupant not in (0, process.pid) and _start_of(occupant) == started_ticks
        os.pwrite(self._fd, _ENTRY.pack(*ids, process.namespace, process.started_ticks), own if is_taken else shared)

    def look_up(self, pid: int, role: int, viewer: Identity) -> tuple[int, int, int] | None:
        """Return the pid, the emulated user ID and the emulated group ID of a socket's peer.

        The argument ``pid`` is the peer's pid on the node. The returned pid is the one that ``viewer`` sees, or 0 if
        the peer is not visible in the viewer's PID namespace. Return None if the file has no entry for the peer.
        """
        # Try both roles, because ``role`` is only a guess. The caller infers it from which end of the connection has an
        # address, but a client can have an address too.
        for offset in (*_offsets(pid, role), *_offsets(pid, 1 - role)):
            known_pid, inner_pid, uid, gid, namespace, started_ticks = self._read(offset)
            if known_pid == pid and _start_of(pid) in (None, started_ticks):  # otherwise the pid has been reused
                visible = {namespace: inner_pid, self._node_namespace: pid}
                return visible.get(viewer.namespace, 0), uid, gid
        return None

    def _read(self, offset: int) -> tuple[int, ...]:
        return _ENTRY.unpack(os.pread(self._fd, _ENTRY.size, offset).ljust(_ENTRY.size, b"\0"))


def _pid_namespace(process: int | str) -> int:
    """Return the number that identifies a process's PID namespace.

    The number is parsed from the target of the link /proc/PID/ns/pid. Calling stat(2) on that link would be simpler,
    but gVisor reports a different inode number.
    """
    return int(procfs.namespace(process, "pid").strip("pid:[]"))


def _offsets(pid: int, role: int) -> tuple[int, int]:
    """Return the file offsets of the two slots for ``pid``: one in the first table, and one in the second."""
    return (pid % _SLOTS * 2 + role) * _ENTRY.size, ((_SLOTS + pid) * 2 + role) * _ENTRY.size


def _start_of(pid: int) -> int | None:
    """Return the start time of a process in clock ticks, or None if the process has exited."""
    with suppress(OSError):
        return procfs.Stat(pid).started_ticks
    return None
