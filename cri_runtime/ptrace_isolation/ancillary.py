"""Translates the ancillary data of sendmsg(2) and recvmsg(2). See cmsg(3).

The traffic of a container's ::1 is carried over IPv4, its sockets have other addresses on the host, and its users are
emulated. The kernel's control messages would reveal all of that. This module is pure (it does no I/O).
"""

import socket
import struct
from collections.abc import Collection, Iterator

type Kind = tuple[int, int]
"""The level and the number of a socket option or of a control message."""
type Control = tuple[Kind, bytes]
type Arrival = tuple[int, str, str]
"""The index and the address of the interface that has received a datagram, and the address to which it was sent."""

_IP, _IPV6 = socket.IPPROTO_IP, socket.IPPROTO_IPV6
PASSCRED, CREDENTIALS = (socket.SOL_SOCKET, 16), (socket.SOL_SOCKET, 2)
_TOS, _TTL, _PKTINFO, _RECVTTL, _RECVTOS = ((_IP, number) for number in (1, 2, 8, 12, 13))
_RECVPKTINFO_6, _PKTINFO_6, _RECVHOPLIMIT, _HOPLIMIT, _RECVTCLASS, _TCLASS = (
    (_IPV6, number) for number in (49, 50, 51, 52, 66, 67)
)
CARRIERS = {_RECVHOPLIMIT: _RECVTTL, _RECVTCLASS: _RECVTOS}
"""Maps an option of IPv6 to the option of IPv4 that must be on too, so that the requested value is received."""
REQUESTS = PASSCRED, _PKTINFO, _RECVPKTINFO_6, *CARRIERS, *CARRIERS.values()
"""The socket options that ask for control messages which need translation."""
_OVER_IPV4 = {_HOPLIMIT: _TTL, _TCLASS: _TOS}
_ASKED_BY = {_TTL: _RECVTTL, _TOS: _RECVTOS, _HOPLIMIT: _RECVHOPLIMIT, _TCLASS: _RECVTCLASS}
_HEADER = struct.Struct("=Qii")
_INT = struct.Struct("=i")


def decode(data: bytes) -> Iterator[tuple[int, Control]]:
    """Yield each control message in a buffer, with the offset of its content. Stop at an invalid length."""
    offset = 0
    while offset + _HEADER.size <= len(data):
        length, level, number = _HEADER.unpack_from(data, offset)
        if not _HEADER.size <= length <= len(data) - offset:
            return
        yield offset + _HEADER.size, ((level, number), data[offset + _HEADER.size : offset + length])
        offset += length + 7 & ~7


def encode(messages: list[Control], room: int = 1 << 20) -> tuple[bytes, bool]:
    """Put control messages into a buffer of ``room`` bytes as the kernel does. Also return whether any was cut off."""
    data = b""
    is_truncated = False
    for kind, content in messages:
        left = room - len(data)
        length = min(_HEADER.size + len(content), left)
        is_truncated |= length < _HEADER.size + len(content)
        if left >= _HEADER.size:
            data += (_HEADER.pack(length, *kind) + content).ljust(length + 7 & ~7, b"\0")[:left]
    return data, is_truncated


def received(messages: list[Control], requested: Collection[Kind], arrival: Arrival) -> list[Control]:
    """Return what a container must see of a datagram's control messages."""
    index, *ips = arrival
    is_v6 = ":" in ips[0]
    local, destination = (socket.inet_pton(socket.AF_INET6, ip if is_v6 else f"::ffff:{ip}") for ip in ips)
    shown = []
    for kind, content in messages:
        if kind == _PKTINFO_6:
            shown.append((kind, destination + _INT.pack(index)))
        elif kind == _PKTINFO:
            shown += [] if is_v6 else [(kind, _INT.pack(index) + local[12:] + destination[12:])]
        elif is_v6 and (real := next((own for own, carrier in _OVER_IPV4.items() if carrier == kind), None)):
            shown.append((real, content.ljust(_INT.size, b"\0")))
        else:
            shown.append((kind, content))
    return [(kind, content) for kind, content in shown if kind not in _ASKED_BY or _ASKED_BY[kind] in requested]


def chosen_interface(messages: list[Control]) -> tuple[bytes, int] | None:
    """Return the source address and the interface's index that IP_PKTINFO asks for, if the messages include it."""
    content = dict(messages).get(_PKTINFO, b"")
    return (content[4:8], _INT.unpack_from(content)[0]) if len(content) >= 8 else None


def to_send(messages: list[Control], is_v6: bool) -> list[Control]:
    """Return the real control messages for a datagram whose source address the tracer has already chosen."""
    kept = [(kind, content) for kind, content in messages if kind not in (_PKTINFO, _PKTINFO_6)]
    if not is_v6:
        return kept
    default = _INT.pack(-1)
    return [
        (_OVER_IPV4.get(kind, kind), content) for kind, content in kept if kind not in _OVER_IPV4 or content != default
    ]
