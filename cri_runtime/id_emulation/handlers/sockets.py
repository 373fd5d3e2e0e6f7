"""Handlers for socket system calls.

They emulate the owners, permissions and peer credentials of Unix sockets. They also check the capabilities that raw
sockets and privileged ports require.
"""

import errno
import os
import socket
import stat
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from knarr.cri_runtime.id_emulation import memory, paths
from knarr.cri_runtime.id_emulation.handlers import entries
from knarr.cri_runtime.id_emulation.model import permissions
from knarr.cri_runtime.id_emulation.model.credentials import mask_of, require
from knarr.cri_runtime.id_emulation.paths import CWD, INT, Caller
from knarr.cri_runtime.id_emulation.peers import CLIENT, SERVER
from knarr.linux import compat, procfs
from knarr.linux.constants import AF_PACKET, O_PATH, SO_PEERCRED
from knarr.linux.libc import syscall
from knarr.linux.paths import Held

SO_PEERGROUPS = 59
NET_BIND_SERVICE, NET_RAW = mask_of("NET_BIND_SERVICE"), mask_of("NET_RAW")
_ADDRESS_BYTES_MAX = 128
_FAMILY, _PORT, _LENGTH = struct.Struct("=H"), struct.Struct("!2xH"), struct.Struct("=i")
_PEER = struct.Struct("=iII")
"""The layout of ``struct ucred``, which holds the pid, user ID and group ID that SO_PEERCRED returns."""
_INTERNET = (socket.AF_INET, socket.AF_INET6)


def open_raw(thread: Caller, family: int, *_: int) -> None:
    """Handle socket(2) for a raw or a packet socket."""
    require(family & INT not in (*_INTERNET, AF_PACKET) or thread.credentials.effective & NET_RAW)


def _read_address(thread: Caller, address: int, size: int) -> tuple[int, bytes]:
    """Return the family and the bytes of a socket address. The family is 0 if the kernel will refuse the address."""
    if not _FAMILY.size < size & INT <= _ADDRESS_BYTES_MAX:
        return 0, b""
    data = memory.read(thread.tid, address, size & INT)
    return _FAMILY.unpack_from(data)[0], data


def _path_in(address: bytes) -> bytes:
    """Return the path from a Unix socket's address, or empty bytes if the address is abstract."""
    return address[_FAMILY.size :].partition(b"\0")[0]


def _duplicate(thread: Caller, fd: int) -> Held:
    with Held(compat.pidfd_open(thread.identity.pid)) as process:
        return Held(syscall("pidfd_getfd", process, fd & INT, 0))


def bind(thread: Caller, fd: int, address: int, size: int, *_: int) -> int | None:
    family, data = _read_address(thread, address, size)
    if family in _INTERNET and len(data) >= _PORT.size and not thread.credentials.effective & NET_BIND_SERVICE:
        (port,) = _PORT.unpack_from(data)
        require(not port or port >= int(procfs.read("", "sys/net/ipv4/ip_unprivileged_port_start")), errno.EACCES)
    if family != socket.AF_UNIX or not (path := _path_in(data)):
        return None
    place = thread.locate(CWD, path)
    require(place.file is None, errno.EADDRINUSE)

    def make(_: int) -> None:
        with _duplicate(thread, fd) as sock:
            # First try the exact address that the thread has passed, because getsockname(2) will report it.
            with suppress(FileNotFoundError), _directories_of(thread):
                syscall("bind", sock, data, len(data))
                return
            short = data[: _FAMILY.size] + os.fsencode(place.directory.path) + b"/" + place.name
            # The emulator cannot resolve the thread's path, which may lead through /proc/self. Refer to the socket's
            # directory by its descriptor instead.
            syscall("bind", sock, short, len(short))

    return entries.create(thread, place, stat.S_IFSOCK, make)


@contextmanager
def _directories_of(thread: Caller) -> Iterator[None]:
    """Switch the emulator to the thread's root directory and working directory for the duration of a ``with`` block."""
    with (
        Held(os.open("/", O_PATH)) as own_root,
        Held(os.open(".", O_PATH)) as own_directory,
        Held(paths.open_root(thread)) as root,
        Held(paths.open_descriptor(thread, CWD)) as directory,
    ):
        try:
            _enter(root, directory)
            yield
        finally:
            _enter(own_root, own_directory)


def _enter(root: int, directory: int) -> None:
    os.fchdir(root)
    os.chroot(".")
    os.fchdir(directory)


def connect(thread: Caller, _fd: int, address: int, size: int, *_: int) -> None:
    family, data = _read_address(thread, address, size)
    if family == socket.AF_UNIX:
        thread.table.peers.publish(thread.identity, CLIENT, thread.credentials)
        if (path := _path_in(data)) and not thread.credentials.effective & permissions.DAC_OVERRIDE:
            permissions.check_access(thread.credentials, thread.find(CWD, path), permissions.WRITE)


def may_wait(thread: Caller, fd: int, *_: int) -> bool:
    """Return whether this call of connect(2) may block in the kernel."""
    return not int(procfs.status(thread.tid, f"fdinfo/{fd & INT}")["flags"], 8) & os.O_NONBLOCK


def listen(thread: Caller, *_: int) -> None:
    thread.table.peers.publish(thread.identity, SERVER, thread.credentials)


def socketpair(thread: Caller, *_: int) -> None:
    thread.table.peers.publish(thread.identity, CLIENT, thread.credentials)


def describe_peer(thread: Caller, fd: int, _level: int, option: int, address: int, size: int, *_: int) -> int | None:
    """Handle getsockopt(2) for SO_PEERCRED and SO_PEERGROUPS."""
    # SO_PEERGROUPS is refused. Programs then fall back to looking up the groups of the peer's user.
    require(option & INT == SO_PEERCRED, errno.ENOPROTOOPT)
    with _duplicate(thread, fd) as copy, socket.socket(fileno=os.dup(copy)) as sock:
        pid, uid, _gid = _PEER.unpack(sock.getsockopt(socket.SOL_SOCKET, SO_PEERCRED, _PEER.size))
        if not pid or uid:
            return None
        is_server = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN) or (
            sock.getpeername() and not sock.getsockname()
        )
    peer = thread.table.peers.look_up(pid, SERVER if is_server else CLIENT, thread.identity)
    (room,) = _LENGTH.unpack(memory.read(thread.tid, size, _LENGTH.size))
    if peer is None or room < 0:
        return None
    data = _PEER.pack(*peer)[:room]
    memory.write(thread.tid, address, data)
    memory.write(thread.tid, size, _LENGTH.pack(len(data)))
    return 0
