"""Encodes socket addresses, and makes a thread execute socket calls. The functions raise OSError.

Each call that a thread executes costs two or three ptrace stops. The frequent calls that prepare a socket are therefore
made by the tracer on a copy of the descriptor, if the host allows such copies. Docker's default profile does not.
"""

import ctypes
import errno
import os
import socket
import struct
from collections.abc import Callable
from contextlib import ExitStack, suppress

from knarr.cri_runtime.ptrace_isolation.descriptors import call_on_copy
from knarr.cri_runtime.ptrace_isolation.network import LOCALHOST_6, Socket
from knarr.cri_runtime.syscalls import memory
from knarr.cri_runtime.syscalls.handlers.sockets import ADDRESS_BYTES, LENGTH, UNIX
from knarr.cri_runtime.syscalls.model.credentials import require
from knarr.cri_runtime.syscalls.results import Injection, Steps
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.cri_runtime.syscalls.walk import INT
from knarr.linux.constants import O_PATH, SO_DOMAIN
from knarr.network.loopback.addresses import LOCALHOST, Endpoint

INET, INET6 = (struct.pack("=H", family) for family in (socket.AF_INET, socket.AF_INET6))
MESSAGE_BYTES = 56
"""The size of ``struct msghdr``."""
_BATCHED_MESSAGE_BYTES, _MESSAGES_MAX = 64, 1024
_UNSPECIFIED = bytes(2)
_MAPPED = bytes(10) + b"\xff\xff"
_TYPES = {b"TCP": socket.SOCK_STREAM, b"UDP": socket.SOCK_DGRAM}


def parse(data: bytes) -> Endpoint | None:
    """Return the IP address and the port in a socket address. An IPv4-mapped IPv6 address is returned as IPv4."""
    port = int.from_bytes(data[2:4])
    if data.startswith(INET) and len(data) >= 16:
        return socket.inet_ntoa(data[4:8]), port
    if data.startswith(INET6) and len(data) >= 24:
        is_mapped = data.startswith(_MAPPED, 8)
        return socket.inet_ntoa(data[20:24]) if is_mapped else socket.inet_ntop(socket.AF_INET6, data[8:24]), port
    return None


def pack(like: bytes, ip: str, port: int) -> bytes:
    """Encode an IP address and a port as a socket address that has the same address family as ``like``."""
    if like.startswith(INET):
        return INET + port.to_bytes(2) + socket.inet_aton(LOCALHOST if ip == LOCALHOST_6 else ip) + bytes(8)
    packed = socket.inet_pton(socket.AF_INET6, ip) if ":" in ip else _MAPPED + socket.inet_aton(ip)
    return INET6 + port.to_bytes(2) + bytes(4) + packed + bytes(4)


def get_option(thread: Thread, fd: int, option: int) -> Steps:
    """Return the value of an integer option of a socket."""
    value, length = thread.scratch.put(bytes(LENGTH.size)), thread.scratch.put(LENGTH.pack(LENGTH.size))
    result = yield "getsockopt", fd, socket.SOL_SOCKET, option, value, length
    require(result == 0, -result)
    return int(LENGTH.unpack(memory.read(thread.tid, value, LENGTH.size))[0])


def set_option(thread: Thread, fd: int, level: int, option: int, value: bytes) -> Steps:
    """Set an option of a socket."""
    result = yield "setsockopt", fd, level, option, thread.scratch.put(value), len(value)
    require(result == 0, -result)
    return 0


def type_of(thread: Thread, fd: int, known: Socket) -> Steps:
    """Return a socket's type, such as SOCK_STREAM."""
    if not known.type:
        with suppress(OSError):  # gVisor lacks this attribute
            protocol = os.getxattr(f"/proc/{thread.tid}/fd/{fd & INT}", "system.sockprotoname")
            known.type = _TYPES.get(protocol.rstrip(b"\0").removesuffix(b"v6"), 0)
    known.type = known.type or (yield from get_option(thread, fd, socket.SO_TYPE))
    return known.type


def call_with(thread: Thread, name: str, fd: int, data: bytes) -> Steps:
    """Execute bind(2) or connect(2) with the socket address ``data``."""
    return (yield name, fd, thread.scratch.put(data), len(data))


def bind_for(thread: Thread, fd: int, known: Socket, data: bytes) -> Steps:
    """Bind a client's socket to an IP address that the tracer has chosen."""
    result = call_on_copy(thread, fd, known.inode, "bind", data, len(data))
    return (yield from call_with(thread, "bind", fd, data)) if result is None else result


def report(thread: Thread, data: bytes, address: int, size: int) -> None:
    """Write the socket address ``data`` to the thread's buffer at ``address``, as getsockname(2) does.

    ``size`` points to the length of the buffer. That length is replaced with the length of ``data``.
    """
    (room,) = LENGTH.unpack(memory.read(thread.tid, size, LENGTH.size))
    require(room >= 0, errno.EINVAL)
    memory.write(thread.tid, address, data[:room])
    memory.write(thread.tid, size, LENGTH.pack(len(data)))


def short_address(stack: ExitStack, host: bytes) -> bytes:
    """Return a Unix socket address for the host path ``host``.

    Such an address has room for only 108 bytes. A longer path is therefore shortened by opening its directory and
    referring to the descriptor through /proc. ``stack`` closes the descriptor.
    """
    directory, _, name = host.rpartition(b"/")
    if len(host) < 108:
        return UNIX + host + b"\0"
    stack.callback(os.close, fd := os.open(directory, O_PATH))
    return UNIX + b"/proc/%d/fd/%d/%s\0" % (os.getpid(), fd, name)


def with_family(thread: Thread, fd: int, data: bytes) -> Injection[bytes]:
    """Replace the family AF_UNSPEC in an address for an IPv4 socket, for which Linux takes it as AF_INET."""
    if data.startswith(_UNSPECIFIED) and (yield from get_option(thread, fd, SO_DOMAIN)) == socket.AF_INET:
        return INET + data[2:]
    return data


def real_name(thread: Thread, fd: int, known: Socket) -> Injection[bytes]:
    """Return the address to which a socket is bound on the host."""
    name, size = ctypes.create_string_buffer(ADDRESS_BYTES), ctypes.c_int(ADDRESS_BYTES)
    if call_on_copy(thread, fd, known.inode, "getsockname", name, ctypes.byref(size)) == 0:
        return name.raw
    buffer = thread.scratch.put(bytes(ADDRESS_BYTES))
    yield "getsockname", fd, buffer, thread.scratch.put(LENGTH.pack(ADDRESS_BYTES))
    return memory.read(thread.tid, buffer, ADDRESS_BYTES)


def headers_of(thread: Thread, messages: int, count: int) -> list[bytes]:
    """Return the ``struct msghdr`` of each message of sendmmsg(2)."""
    data = memory.read(thread.tid, messages, size := min(count & INT, _MESSAGES_MAX) * _BATCHED_MESSAGE_BYTES)
    return [data[start : start + MESSAGE_BYTES] for start in range(0, size, _BATCHED_MESSAGE_BYTES)]


def for_each_message(thread: Thread, messages: int, count: int, transfer: Callable[[int, int], Steps]) -> Steps:
    """Execute sendmmsg(2) or recvmmsg(2). ``transfer`` gets each message's number and address, and returns its size."""
    count = min(count & INT, _MESSAGES_MAX)
    for number in range(count):
        message = messages + number * _BATCHED_MESSAGE_BYTES
        try:
            if (size := (yield from transfer(number, message))) < 0:
                return number or size
            memory.write(thread.tid, message + MESSAGE_BYTES, LENGTH.pack(size))
        except OSError as err:
            return number or -(err.errno or errno.EIO)
        thread.scratch.release()
    return count
