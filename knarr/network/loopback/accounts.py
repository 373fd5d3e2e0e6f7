"""Prevents the host's other users from reaching the ports of containers, which are on the shared loopback interface.

For TCP, the kernel is asked which user owns the other end of a connection. That does not work for UDP, because the
sender may have closed its socket by the time a datagram is read. Instead, each datagram for a container's server
carries a secret, the node's *password*, in its IP header. A socket filter drops datagrams without this password.
"""

import ctypes
import functools
import os
import socket
import struct
from collections.abc import Sequence
from contextlib import suppress

from knarr.linux import procfs
from knarr.linux.constants import AF_NETLINK
from knarr.network.loopback import addresses
from knarr.network.loopback.addresses import Endpoint

SO_ATTACH_FILTER, IP_OPTIONS = 26, 4
PASSWORD_BYTES = 16
_NOBODY = "0.0.0.0", 0
_CLIENT_STATES = "01", "04", "05"
"""The possible states of a client's socket, as codes in /proc/net/tcp: ESTABLISHED, FIN_WAIT1 and FIN_WAIT2."""
_CONNECTED, _UNCONNECTED = 1, 7
_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY = 4, 20
_DIAG_REQUEST = struct.Struct("=IHHIIBBxxI2s2s16s16sIQ")
_DIAG_ANSWER = struct.Struct("=IH10x4x2s2x16s40xII")
_REQUEST, _DUMP, _DUMP_BYTES = 0x1, 0x300, 1 << 15

_INSTRUCTION = struct.Struct("=HBBI")
_LOAD_WORD, _LOAD_HALF, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x28, 0x15, 0x06
IP_HEADER = 2**32 - 0x100000
"""The special offset (SKF_NET_OFF) at which a socket filter finds a packet's IP header. Offset 0 is the UDP header."""
_Comparison = tuple[int, int, int]
"""One test in a socket filter: the BPF instruction that loads a field, the field's offset, and the expected value."""


def is_own_client(client: Endpoint, server: Endpoint) -> bool:
    """Return whether the client's end of a TCP connection belongs to this user or to root."""
    if (owner := _owner_of(socket.IPPROTO_TCP, client, server)) is not None or _names_owners():
        return owner in (0, os.geteuid())
    # Fall back to the tables in /proc, which are slower than sock_diag(7).
    owners = set()
    for table, prefix in (("tcp", b""), ("tcp6", bytes(10) + b"\xff\xff")):
        source = prefix + socket.inet_aton(client[0]), client[1]
        for state in _CLIENT_STATES:
            with suppress(FileNotFoundError):  # the kernel has no IPv6
                owners |= {row[3] for row in procfs.sockets("self", table, state) if row[:2] == source and row[2]}
    return bool(owners) and owners <= {0, os.geteuid()}


def may_reach(server: Endpoint, kind: int) -> bool:
    """Return whether it is safe to send traffic to ``server``, the host address of a container's port.

    It is not safe if another user of the host has bound that address. ``kind`` is the socket type, such as SOCK_STREAM.
    """
    # An unbound UDP port is allowed, because a client may call connect(2) before its server has started.
    if kind == socket.SOCK_DGRAM:
        return _owner_of(socket.IPPROTO_UDP, _NOBODY, server) in (None, 0, os.geteuid())
    return _owner_of(socket.IPPROTO_TCP, server, _NOBODY) in (0, os.geteuid()) or not _names_owners()


def find_receiver(destination: Endpoint, source: Endpoint | None = None) -> tuple[int, bool]:
    """Find the UDP socket that would receive a datagram for an IPv4 address, if the host had that address.

    Return the socket's inode number, or 0 if there is none, and whether the socket is bound to all addresses.
    """
    if _names_owners(socket.IPPROTO_UDP):
        _, inode, bound = _look_up(socket.IPPROTO_UDP, source or _NOBODY, destination) or (0, 0, b"?")
        return inode, not any(bound)
    inodes: dict[bytes, int] = {}
    for family in (socket.AF_INET6, socket.AF_INET):
        rows = udp_sockets(family, is_connected=False)
        inodes |= {ip[-4:]: inode for ip, port, inode in rows if port == destination[1] and not any(ip[:-6])}
    exact = inodes.get(socket.inet_aton(destination[0]))
    return (exact, False) if exact else (inodes.get(bytes(4), 0), bytes(4) in inodes)


def udp_sockets(family: int, is_connected: bool) -> set[tuple[bytes, int, int]]:
    """Return the local address, port and inode number of the host's connected or unconnected UDP sockets.

    Linux's /proc/net/udp is not reliable for this, because it skips a row if an earlier socket is closed meanwhile.
    """
    state = _CONNECTED if is_connected else _UNCONNECTED
    found: set[tuple[bytes, int, int]] = set()
    if not _names_owners(socket.IPPROTO_UDP):
        with suppress(FileNotFoundError):  # the kernel has no IPv6
            rows = procfs.sockets("self", "udp" if family == socket.AF_INET else "udp6", f"{state:02}")
            found.update(row[:3] for row in rows)
        return found
    header = _DIAG_REQUEST.size, _SOCK_DIAG_BY_FAMILY, _REQUEST | _DUMP, 0, 0
    with socket.socket(AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(_DIAG_REQUEST.pack(*header, family, socket.IPPROTO_UDP, 1 << state, b"", b"", b"", b"", 0, 0))
        answers = b""
        while True:
            answers = answers or kernel.recv(_DUMP_BYTES)
            size, kind, port, ip, _, inode = _DIAG_ANSWER.unpack(answers[: _DIAG_ANSWER.size].ljust(_DIAG_ANSWER.size))
            if kind != _SOCK_DIAG_BY_FAMILY:  # the end of the list, or an error because the kernel has no IPv6
                return found
            found.add((ip[:4] if family == socket.AF_INET else ip, int.from_bytes(port), inode))
            answers = answers[size:]


@functools.cache
def _names_owners(protocol: int = socket.IPPROTO_TCP) -> bool:
    """Return whether the kernel can report a socket's owner with sock_diag(7). gVisor cannot."""
    if protocol == socket.IPPROTO_UDP:
        with socket.socket(type=socket.SOCK_DGRAM) as probe:
            probe.bind(("127.0.0.1", 0))
            return _owner_of(protocol, _NOBODY, probe.getsockname()) is not None
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return _owner_of(protocol, probe.getsockname(), _NOBODY) is not None


def _owner_of(protocol: int, first: Endpoint, second: Endpoint) -> int | None:
    found = _look_up(protocol, first, second)
    return found[0] if found else None


def _look_up(protocol: int, first: Endpoint, second: Endpoint) -> tuple[int, int, bytes] | None:
    """Return the user ID, inode number and local IP address of the socket with these two endpoints, if it exists.

    For TCP, ``first`` is the socket's local address and ``second`` is its peer's. For UDP, the order is reversed.
    """
    ports = first[1].to_bytes(2), second[1].to_bytes(2)
    ips = socket.inet_aton(first[0]), socket.inet_aton(second[0])
    header = _DIAG_REQUEST.size, _SOCK_DIAG_BY_FAMILY, _REQUEST, 0, 0
    request = _DIAG_REQUEST.pack(*header, socket.AF_INET, protocol, 2**32 - 1, *ports, *ips, 0, 2**64 - 1)
    with suppress(OSError), socket.socket(AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(request)
        _, kind, _, local, uid, inode = _DIAG_ANSWER.unpack_from(kernel.recv(1024).ljust(_DIAG_ANSWER.size, b"\0"))
        return (uid, inode, local) if kind == _SOCK_DIAG_BY_FAMILY and inode else None
    return None


def read_password(table: str) -> bytes:
    """Return the value of IP_OPTIONS that puts the node's password into the IP header of each datagram.

    The password is disguised as the addresses in a "record route" IP option. Sending this option needs no privileges.
    The option's list of addresses is marked as full, so that the kernel does not add to the list.
    """
    password = bytes.fromhex(addresses.read_link(f"{table}/{addresses.PASSWORD}"))
    return bytes((1, 7, 3 + PASSWORD_BYTES, 4 + PASSWORD_BYTES)) + password


def socket_filter(password: bytes, peers: Sequence[Endpoint] = ()) -> bytes:
    """Return a BPF program that accepts a packet only if it carries the node's password or comes from one of ``peers``.

    ``password`` is the result of :func:`read_password`.
    """
    choices = [[(_LOAD_WORD, IP_HEADER + 12, _word(ip)), (_LOAD_HALF, 0, port)] for ip, port in peers]
    # The password is checked after the peers, because a peer's packet may be too short for that check. The kernel drops
    # a packet if the filter reads beyond the packet's end.
    words = enumerate(struct.iter_unpack("!I", password))
    choices.append([(_LOAD_WORD, IP_HEADER + 20 + 4 * index, word) for index, (word,) in words])
    return b"".join(map(_accept_if, choices)) + _INSTRUCTION.pack(_RETURN, 0, 0, 0)


def _word(ip: str) -> int:
    return int.from_bytes(socket.inet_aton(ip))


def _accept_if(comparisons: list[_Comparison]) -> bytes:
    code = _INSTRUCTION.pack(_RETURN, 0, 0, 2**32 - 1)
    for load, offset, value in reversed(comparisons):
        rest = len(code) // _INSTRUCTION.size
        code = _INSTRUCTION.pack(load, 0, 0, offset) + _INSTRUCTION.pack(_JUMP_IF_EQUAL, 0, rest, value) + code
    return code


def describe_filter(program: bytes, address: int) -> bytes:
    """Return the value for the socket option SO_ATTACH_FILTER, given a BPF program and its address in memory."""
    return struct.pack("@HP", len(program) // _INSTRUCTION.size, address)


def require_password(sock: socket.socket, password: bytes) -> None:
    """Make a UDP socket send the node's password with each datagram, and drop incoming datagrams that lack it.

    Raises OSError.
    """
    program = socket_filter(password)
    buffer = ctypes.create_string_buffer(program)
    sock.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, describe_filter(program, ctypes.addressof(buffer)))
    sock.setsockopt(socket.IPPROTO_IP, IP_OPTIONS, password)
