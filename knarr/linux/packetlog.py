"""Receive the packets that nftables rules log to a group (``log group N``).

Source: Linux uapi header linux/netfilter/nfnetlink_log.h.
"""

import socket
import struct
from collections.abc import Iterator

from knarr.linux.constants import AF_NETLINK
from knarr.linux.netlink import (
    NETLINK_NETFILTER,
    RECEIVE_BYTES,
    RESPONSE_TIMEOUT,
    Request,
    attr,
    encode,
    error_of,
    parse_attrs,
    split,
)

SUBSYSTEM = 4 << 8
PACKET, CONFIGURE = 0, 1
COMMAND, MODE, QUEUE_THRESHOLD = 1, 2, 5
BIND, COPY_PACKET = 1, 2
PAYLOAD = 9
HEADERS_BYTES = 128
SOL_NETLINK, NETLINK_NO_ENOBUFS = 270, 5


class PacketLog:
    """Receives the packets of one NFLOG group. Only one process can listen to a group at a time."""

    def __init__(self, group: int) -> None:
        """Start listening to the group. Raises NetlinkError."""
        kind = socket.SOCK_RAW | socket.SOCK_CLOEXEC
        self._socket = socket.socket(AF_NETLINK, kind, NETLINK_NETFILTER)
        self._socket.bind((0, 0))
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, RESPONSE_TIMEOUT)
        self._socket.setsockopt(SOL_NETLINK, NETLINK_NO_ENOBUFS, 1)  # uvloop would stop watching after that error
        mode = struct.pack("!IBx", HEADERS_BYTES, COPY_PACKET)
        try:
            for attribute in (
                attr(COMMAND, bytes([BIND])),
                attr(MODE, mode),
                attr(QUEUE_THRESHOLD, struct.pack("!I", 1)),  # do not batch packets
            ):
                self._configure(group, attribute)
        except OSError:
            self._socket.close()
            raise
        self._socket.setblocking(False)

    def fileno(self) -> int:
        """Return the socket's file descriptor, which becomes readable when packets arrive."""
        return self._socket.fileno()

    def read(self) -> Iterator[bytes]:
        """Yield the packets that have arrived, starting at the IP header. Packets are lost if the buffer overflows."""
        while True:
            try:
                data = self._socket.recv(RECEIVE_BYTES)
            except BlockingIOError:
                return
            for _, message in split(data):
                if message.kind == SUBSYSTEM | PACKET:
                    yield parse_attrs(message.payload[4:]).get(PAYLOAD, b"")

    def close(self) -> None:
        """Release the group."""
        self._socket.close()

    def _configure(self, group: int, attribute: bytes) -> None:
        header = struct.pack("!BBH", socket.AF_UNSPEC, 0, group)
        request = Request(SUBSYSTEM | CONFIGURE, 0, header + attribute, f"read packet log {group}")
        self._socket.send(encode(request, 1))
        for _, message in split(self._socket.recv(RECEIVE_BYTES)):
            if message.kind != SUBSYSTEM | PACKET and (error := error_of(message, request)):
                raise error
