"""Answers a container's questions about its interfaces, addresses and routes. See rtnetlink(7).

A real netlink socket would describe the host. The container therefore gets a Unix datagram socket that is connected to
its tracer, and sees netlink addresses at both ends.
"""

import errno
import os
import socket
import struct
from collections.abc import Iterator
from contextlib import suppress

from knarr.cri_runtime.ptrace_isolation import interfaces
from knarr.cri_runtime.ptrace_isolation.interfaces import Interface
from knarr.cri_runtime.syscalls.handlers.sockets import UNIX
from knarr.linux.constants import AF_NETLINK, AF_PACKET, O_PATH

NETLINK = struct.pack("=H", AF_NETLINK)
"""The first bytes of a netlink address."""
_CLIENT_PREFIX = b"\0knarr-netlink-"
_HEADER, _ATTRIBUTE, _NUMBER = struct.Struct("=IHHII"), struct.Struct("=HH"), struct.Struct("=i")
_LINK, _ADDRESS, _ROUTE = struct.Struct("=BxHiII"), struct.Struct("=4BI"), struct.Struct("=8BI")
_ERROR, _DONE, _GET_LINK, _GET_ADDRESS, _GET_ROUTE = 2, 3, 18, 22, 26
_MULTI, _DUMP = 0x2, 0x300
_PERMANENT, _OF_LINK, _OF_HOST, _MAIN_TABLE = 0x80, 253, 254, 254


def visible_address(port: int) -> bytes:
    """Return the netlink address with this port ID. The kernel has the ID 0."""
    return NETLINK + struct.pack("=2xII", port, 0)


def real_address(port: int) -> bytes:
    """Return the Unix socket address of the client that has this port ID."""
    return UNIX + _CLIENT_PREFIX + b"%d" % port


class Server:
    """The socket on which a tracer receives the netlink requests of its container. The methods raise OSError."""

    def __init__(self, netns: str) -> None:
        self._netns = netns
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.socket.setblocking(False)
        # The whole path may be too long for a socket address, so the directory stays open.
        path = f"/proc/{os.getpid()}/fd/{os.open(netns, O_PATH)}/netlink-{os.urandom(8).hex()}"
        self.socket.bind(path)
        self.address = UNIX + path.encode()

    def serve(self, _events: int) -> None:
        """Answer one datagram."""
        with suppress(OSError, struct.error):  # the client has exited, or has sent a truncated message
            data, client = self.socket.recvfrom(1 << 16)
            port = int(client.removeprefix(_CLIENT_PREFIX))
            while len(data) >= _HEADER.size:
                size = max(_HEADER.unpack_from(data)[0], _HEADER.size)
                for datagram in answer(data[:size], port, interfaces.read(self._netns)):
                    self.socket.sendto(datagram, client)
                data = data[size + 3 & ~3 :]


def answer(request: bytes, port: int, own: list[Interface]) -> list[bytes]:
    """Return the datagrams with which Linux would answer one request from a process without CAP_NET_ADMIN."""
    _, kind, flags, sequence, _ = _HEADER.unpack_from(request)
    body = request[_HEADER.size :]

    def message(kind: int, data: bytes, flags: int = 0) -> bytes:
        return _HEADER.pack(_HEADER.size + len(data), kind, flags, sequence, port) + data

    is_question = kind & 3 == 2
    if is_question and flags & _DUMP:
        rows = b"".join(message(kind - 2, row, _MULTI) for row in _dump(kind, body[0] if body else 0, own))
        return [*filter(None, [rows]), message(_DONE, bytes(4), _MULTI)]
    found = _look_up(kind, body, own) if is_question else errno.EPERM
    return [message(_ERROR, _NUMBER.pack(-found) + request) if isinstance(found, int) else message(kind - 2, found)]


def _dump(kind: int, family: int, own: list[Interface]) -> Iterator[bytes]:
    has_v4 = family in (socket.AF_UNSPEC, socket.AF_INET, AF_PACKET)
    if kind == _GET_LINK:
        yield from map(_link, own)
    if kind == _GET_ADDRESS and has_v4:
        for row in own:
            values = {1: row.ip, 2: row.ip, 3: row.name.encode() + b"\0", 4: b"" if row.is_loopback else row.broadcast}
            scope = _OF_HOST if row.is_loopback else 0
            yield _ADDRESS.pack(socket.AF_INET, row.prefix_length, _PERMANENT, scope, row.index) + _pack(values)
    if kind == _GET_ADDRESS and family != socket.AF_INET and os.path.exists("/proc/self/net/if_inet6"):
        yield _ADDRESS.pack(socket.AF_INET6, 128, _PERMANENT, _OF_HOST, 1) + _pack({1: (1).to_bytes(16)})
    if kind == _GET_ROUTE and has_v4:
        yield from (_route(row, b"", 0, row.gateway) for row in own if row.gateway)
        yield from (_route(row, row.subnet, row.prefix_length) for row in own[1:])


def _look_up(kind: int, body: bytes, own: list[Interface]) -> bytes | int:
    """Return the one link or route that a request asks for, or an errno."""
    if kind == _GET_LINK:
        index, name = _LINK.unpack_from(body)[2], _unpack(body[_LINK.size :]).get(3, b"").rstrip(b"\0")
        return next((_link(row) for row in own if index == row.index or name == row.name.encode()), errno.ENODEV)
    if kind != _GET_ROUTE:
        return errno.ENOTSUP
    target = _unpack(body[_ROUTE.size :]).get(1, bytes(4))
    for row in own if len(target) == 4 else ():
        if int.from_bytes(target) & int.from_bytes(row.netmask) == int.from_bytes(row.subnet):
            return _route(row, target, 32)
    return next(
        (_route(row, target, 32, row.gateway) for row in own if row.gateway and len(target) == 4), errno.ENETUNREACH
    )


def _link(row: Interface) -> bytes:
    broadcast, state = (bytes(6), b"\0") if row.is_loopback else (b"\xff" * 6, b"\6")
    values = {3: row.name.encode() + b"\0", 13: _NUMBER.pack(0), 16: state, 4: _NUMBER.pack(row.mtu), 6: b"noqueue\0"}
    return _LINK.pack(0, row.kind, row.index, row.flags, 0) + _pack({**values, 1: row.hardware, 2: broadcast})


def _route(row: Interface, target: bytes, prefix_length: int, gateway: bytes = b"") -> bytes:
    protocol, scope = (3, 0) if gateway else (2, _OF_LINK)
    values = {15: _NUMBER.pack(_MAIN_TABLE), 1: target, 7: target and row.ip, 5: gateway, 4: _NUMBER.pack(row.index)}
    return _ROUTE.pack(socket.AF_INET, prefix_length, 0, 0, _MAIN_TABLE, protocol, scope, 1, 0) + _pack(values)


def _pack(values: dict[int, bytes]) -> bytes:
    """Encode attributes, given by their numbers in linux/if_link.h, if_addr.h or rtnetlink.h. Skip empty ones."""
    return b"".join(
        _ATTRIBUTE.pack(_ATTRIBUTE.size + len(value), kind) + value + bytes(-len(value) % 4)
        for kind, value in values.items()
        if value
    )


def _unpack(data: bytes) -> dict[int, bytes]:
    values = {}
    while len(data) >= _ATTRIBUTE.size:
        size, kind = _ATTRIBUTE.unpack_from(data)
        values[kind] = data[_ATTRIBUTE.size : size]
        data = data[max(size + 3 & ~3, _ATTRIBUTE.size) :]
    return values
