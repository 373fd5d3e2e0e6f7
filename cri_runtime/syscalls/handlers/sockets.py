"""Handlers for socket system calls. They emulate the owners, permissions and peer credentials of Unix sockets."""

import errno
import os
import socket
import stat
import struct

from knarr.cri_runtime.syscalls import memory
from knarr.cri_runtime.syscalls.creation import Creation
from knarr.cri_runtime.syscalls.files import File
from knarr.cri_runtime.syscalls.model import permissions
from knarr.cri_runtime.syscalls.model.credentials import mask_of, require
from knarr.cri_runtime.syscalls.peers import CLIENT, SERVER
from knarr.cri_runtime.syscalls.results import Result
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.cri_runtime.syscalls.walk import CWD, INT
from knarr.linux import procfs
from knarr.linux.constants import AF_NETLINK, AF_PACKET, SO_PEERCRED

SO_PEERGROUPS = 59
ADDRESS_BYTES = 128
UNIX = struct.pack("=H", socket.AF_UNIX)
"""The first bytes of the address of a Unix socket."""
LENGTH = struct.Struct("=i")
PEER = struct.Struct("=iII")
"""The layout of ``struct ucred``, which holds the pid, user ID and group ID that SO_PEERCRED returns."""
_NET_RAW = mask_of("NET_RAW")


def create(thread: Thread, family: int, kind: int, protocol: int, *_: int) -> Result:
    """Handle socket(2) for a raw, a packet or a netlink socket."""
    if family & INT == AF_NETLINK:
        return thread.sockets.open_netlink(thread, kind & INT)
    is_unsupported = family & INT != AF_PACKET and not protocol & INT  # the kernel checks this first
    require(is_unsupported or thread.may_skip(_NET_RAW))
    return None


def read_address(thread: Thread, address: int, size: int) -> bytes:
    """Read a socket address from the thread's memory. Raises OSError."""
    require(size & INT <= ADDRESS_BYTES, errno.EINVAL)
    return memory.read(thread.tid, address, size & INT)


def path_in(address: bytes) -> bytes:
    """Return the path in a socket address, or empty bytes if the address is abstract or has another family."""
    return address[len(UNIX) :].partition(b"\0")[0] if address.startswith(UNIX) else b""


def find_socket(thread: Thread, address: bytes) -> File | None:
    """Return the file that a socket address leads to, if any, after checking that the thread may use it."""
    if not (path := path_in(address)) or thread.may_skip(permissions.DAC_OVERRIDE):
        return None
    file = thread.paths.find(thread, CWD, path)
    permissions.check_access(thread.credentials, file, permissions.WRITE)
    return file


def bind(thread: Thread, fd: int, address: int, size: int, *_: int) -> Result:
    data = read_address(thread, address, size)
    if not (path := path_in(data)):
        return thread.sockets.bind(thread, fd, data)
    place = thread.paths.locate(thread, CWD, path)
    if place.file:  # the error depends on the socket, so let the kernel refuse a path that always exists
        return thread.sockets.bind(thread, fd, (UNIX + b"/").ljust(max(len(data), 4), b"\0"))
    return thread.sockets.bind_file(thread, fd, data, Creation(thread, place, stat.S_IFSOCK | 0o777))


def connect(thread: Thread, fd: int, address: int, size: int, *_: int) -> Result:
    data = read_address(thread, address, size)
    if data.startswith(UNIX):
        thread.table.peers.publish(thread.identity, CLIENT, thread.credentials)
    return thread.sockets.connect(thread, fd, data, find_socket(thread, data))


def may_wait(thread: Thread, fd: int, *_: int) -> bool:
    """Return whether this call of connect(2) may block in the kernel."""
    return not int(procfs.status(thread.tid, f"fdinfo/{fd & INT}")["flags"], 8) & os.O_NONBLOCK


def listen(thread: Thread, fd: int, backlog: int, *_: int) -> Result:
    thread.table.peers.publish(thread.identity, SERVER, thread.credentials)
    return thread.sockets.listen(thread, fd, backlog)


def socketpair(thread: Thread, *_: int) -> None:
    thread.table.peers.publish(thread.identity, CLIENT, thread.credentials)


def getsockopt(thread: Thread, fd: int, level: int, option: int, address: int, size: int, *_: int) -> Result:
    """Handle the options SO_PEERCRED, SO_PEERGROUPS, IP_MULTICAST_IF and IPV6_V6ONLY."""
    if level & INT != socket.SOL_SOCKET:
        return thread.sockets.report_option(thread, fd, level & INT, address, size)
    # SO_PEERGROUPS is refused. Programs then fall back to looking up the groups of the peer's user.
    require(option & INT == SO_PEERCRED, errno.ENOPROTOOPT)
    (room,) = LENGTH.unpack(memory.read(thread.tid, size, LENGTH.size))
    require(room >= 0, errno.EINVAL)

    def answer(real: bytes, role: int) -> int:
        pid, uid, gid = PEER.unpack(real)
        peer = 0, uid, gid
        if pid and uid == os.geteuid():  # a process of the node that no container has published acts as root
            peer = thread.table.peers.look_up(pid, role, thread.identity) or (0, 0, 0)
        data = PEER.pack(*peer)[:room]
        memory.write(thread.tid, address, data)
        memory.write(thread.tid, size, LENGTH.pack(len(data)))
        return 0

    return thread.sockets.ask_peer(thread, fd, answer)
