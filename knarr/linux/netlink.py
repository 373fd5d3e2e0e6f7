"""A minimal netlink client that sends requests in batches.

A :class:`Netlink` socket sends any number of requests in one system call. The kernel processes them inside ``sendmsg``,
so the responses are already queued when the call returns. Attaching a pod to the network thus takes 1.5 ms of CPU time,
compared with 12 ms with pyroute2, which queries the devices again and converts all values.

Source: netlink(7), Linux uapi header linux/netlink.h.
"""

import os
import socket
import struct
import sys
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Self

from knarr.linux.constants import AF_NETLINK

NETLINK_ROUTE = 0
NETLINK_NETFILTER = 12

NLM_F_REQUEST, NLM_F_ACK, NLM_F_DUMP = 0x1, 0x4, 0x300
NLM_F_REPLACE, NLM_F_EXCL, NLM_F_CREATE, NLM_F_APPEND = 0x100, 0x200, 0x400, 0x800
NLMSG_ERROR, NLMSG_DONE = 2, 3
NLA_F_NESTED = 0x8000

SO_SNDBUFFORCE = 32
SEND_BYTES = 1 << 17
"""The largest batch that fits into a socket's default send buffer."""
SEND_RESERVE_BYTES = 32
"""The part of the send buffer that netlink does not let a batch use."""
RECEIVE_BYTES = 120 << 10
"""The size of the receive buffer.

It fits a dump message (32 KiB) or a logged packet (64 KiB), and stays below the 128 KiB at which malloc uses mmap.
"""
RESPONSE_TIMEOUT = struct.pack("@qq", 10, 0)
"""The receive timeout, as a struct timeval. It only guards against kernel bugs, since responses are immediate."""

HEADER = struct.Struct("=IHHII")  # length, type, flags, sequence, port


class NetlinkError(OSError):
    """The kernel rejected a request. ``errno`` is the cause and ``filename`` describes the request."""


@dataclass(frozen=True)
class Message:
    """A netlink response, made of its message type and the bytes after the header."""

    kind: int
    payload: bytes


@dataclass(frozen=True)
class Request:
    """A netlink message to send to the kernel.

    ``what`` describes the request in error messages. Errnos in ``tolerated`` count as success. If ``acknowledged`` is
    False, as it is inside a batch, the kernel responds only to report an error.
    """

    kind: int
    flags: int
    body: bytes
    what: str
    tolerated: frozenset[int] = frozenset()
    acknowledged: bool = True


# --- encoding --------------------------------------------------------------------------------------------------------


def attr(kind: int, value: bytes | str | int) -> bytes:
    """Encode a netlink attribute. Strings are NUL-terminated, and integers become native-endian 32-bit values."""
    if isinstance(value, str):
        value = value.encode() + b"\0"
    elif isinstance(value, int):
        value = struct.pack("=I", value)
    return struct.pack("=HH", len(value) + 4, kind) + value + bytes(-len(value) % 4)


def nested(kind: int, *attributes: bytes) -> bytes:
    """Encode an attribute that contains attributes."""
    return attr(kind | NLA_F_NESTED, b"".join(attributes))


def parse_attrs(buf: bytes) -> dict[int, bytes]:
    """Decode netlink attributes into a dict keyed by attribute type. If a type repeats, the last value wins."""
    attributes = {}
    while len(buf) >= 4:
        length, kind = struct.unpack_from("=HH", buf)
        if length < 4:
            break
        attributes[kind & 0x3FFF] = buf[4:length]
        buf = buf[(length + 3) & ~3 :]
    return attributes


def text(value: bytes) -> str:
    """Decode a text attribute, without its NUL. Comments and names from other programs may have any encoding."""
    return value.rstrip(b"\0").decode(errors="replace")


# --- the socket ------------------------------------------------------------------------------------------------------


class Netlink:
    """A netlink socket, which stays in the network namespace where it was opened. It is not thread-safe.

    Use it as a context manager, or call :meth:`close`.
    """

    def __init__(self, family: int = NETLINK_ROUTE) -> None:
        self._socket = socket.socket(AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, family)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, RESPONSE_TIMEOUT)
        self._socket.bind((0, 0))
        self._sequence = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()

    def make_room(self, size: int) -> int:
        """Enlarge the send buffer for a batch of ``size`` bytes, and return the size of the largest batch that fits.

        That may be less than ``size``, because only real root may exceed the sysctl ``net.core.wmem_max``.
        """
        if size <= SEND_BYTES:
            return SEND_BYTES
        for option in (socket.SO_SNDBUF, SO_SNDBUFFORCE):
            with suppress(PermissionError):
                self._socket.setsockopt(socket.SOL_SOCKET, option, size)
        return self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) - SEND_RESERVE_BYTES

    def request(self, *requests: Request) -> list[Message]:
        """Send ``requests`` to the kernel and return its responses.

        The kernel executes them in order, and continues after one that fails. Raises NetlinkError for the first that
        failed.
        """
        numbered = {self._sequence + n: request for n, request in enumerate(requests, 1)}
        self._sequence += len(requests)
        batch = b"".join(encode(request, sequence) for sequence, request in numbered.items())
        try:
            self.make_room(len(batch))
            self._socket.send(batch)
            return self._collect(numbered)
        except NetlinkError:
            raise
        except OSError as err:  # no memory, no response, or more responses than the socket's buffer holds
            raise NetlinkError(err.errno, err.strerror, requests[0].what) from err

    def _collect(self, requests: dict[int, Request]) -> list[Message]:
        """Read responses until each request has been acknowledged, has failed, or has finished its dump."""
        responses: list[Message] = []
        pending = {sequence for sequence, request in requests.items() if request.acknowledged}
        failure: NetlinkError | None = None
        while pending:
            for sequence, message in split(self._socket.recv(RECEIVE_BYTES)):
                request = requests.get(sequence)
                if request is None:
                    continue  # a late response to a batch that failed earlier
                if message.kind not in (NLMSG_ERROR, NLMSG_DONE):
                    responses.append(message)
                    continue
                failure = failure or error_of(message, request)
                if failure and not request.acknowledged:
                    raise failure  # if a batch cannot begin, no response to its content follows
                pending.discard(sequence)
        if failure:
            raise failure
        return responses


def encode(request: Request, sequence: int) -> bytes:
    """Encode a request with its netlink header. Dumps do not request an ACK, because NLMSG_DONE marks their end."""
    is_dump = request.flags & NLM_F_DUMP == NLM_F_DUMP
    flags = request.flags | NLM_F_REQUEST | (NLM_F_ACK if request.acknowledged and not is_dump else 0)
    header = HEADER.pack(HEADER.size + len(request.body), request.kind, flags, sequence, 0)
    return header + request.body + bytes(-len(request.body) % 4)


def size_of(request: Request) -> int:
    """Return the number of bytes that a request takes in a batch."""
    return HEADER.size + (len(request.body) + 3 & ~3)


def split(buf: bytes) -> Iterator[tuple[int, Message]]:
    """Yield the sequence number and the message for each netlink message in a datagram."""
    start = 0
    while len(buf) - start >= HEADER.size:
        length, kind, _, sequence, _ = HEADER.unpack_from(buf, start)
        yield sequence, Message(kind, buf[start + HEADER.size : start + length])
        start += (length + 3) & ~3


def error_of(message: Message, request: Request) -> NetlinkError | None:
    """Return the error in an NLMSG_ERROR or NLMSG_DONE message, or None if there is none or it is tolerated."""
    code = -int.from_bytes(message.payload[:4], sys.byteorder, signed=True)
    if code <= 0 or code in request.tolerated:
        return None
    return NetlinkError(code, os.strerror(code), request.what)
