"""Lets a relay finish a client's TCP handshake only after the real server has accepted the relay's own connection.

Linux completes a handshake before the listening program hears of it, so a relay makes every closed port look open. A
``HandshakeGate`` prevents that in three steps:

1. A socket filter on the listener drops the client's SYN packet, while a raw socket receives a copy of it.
2. The relay connects to the server.
3. If the server accepts, :meth:`HandshakeGate.admit` sends the SYN again, with a tag that the filter lets through.
   Otherwise, :meth:`HandshakeGate.refuse` sends the client a reset or an ICMP error.

The raw socket gets a packet only after NAT and the firewall, just as the listener does. The tag is a value in the
urgent pointer, which TCP ignores without the URG flag. It grants nothing, because any client may connect. The filter
vanishes with the listener, so a crash leaves no state behind. Only IPv4 is supported.
"""

import ctypes
import errno
import socket
import struct
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from typing import NamedTuple

from knarr.linux import conntrack
from knarr.linux.constants import IP_HDRINCL
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink, NetlinkError
from knarr.network.datagrams import make_room_for_bursts

type Endpoint = tuple[str, int]

HOLD_S = 5.0
"""How long a relay keeps its connection to the server for an admitted client that does not finish its handshake."""

_SO_ATTACH_FILTER, _SO_DETACH_FILTER = 26, 27
_SYN, _RST, _ACK = 0x02, 0x04, 0x10
_TAG = 0x4B4E
_PACKETS_PER_READ = 64
_LOAD_BYTE, _LOAD_HALF, _LOAD_IP_LENGTH, _LOAD_INDEX, _AND, _IF_EQUAL, _IF_AT_LEAST, _RETURN = (
    b"\x50\x48\xb1\x01\x54\x15\x35\x06"
)
_WHOLE_PACKET = 0xFFFFFFFF


class Syn(NamedTuple):
    """The first packet of a connection, from its IP header on, and its addresses after NAT."""

    client: Endpoint
    server: Endpoint
    packet: bytes

    @property
    def segment(self) -> bytes:
        """The packet without its IP header."""
        return self.packet[(self.packet[0] & 0xF) * 4 :]


class HandshakeGate:
    """Holds back the handshakes of some listeners in the calling thread's network namespace."""

    def __init__(self) -> None:
        """Raises OSError, for example without CAP_NET_RAW."""
        self._lowest_port = 1 << 16
        with ExitStack() as on_error:
            kind = socket.SOCK_RAW | socket.SOCK_NONBLOCK
            self.socket = on_error.enter_context(socket.socket(socket.AF_INET, kind, socket.IPPROTO_TCP))
            self.socket.setsockopt(socket.IPPROTO_IP, IP_HDRINCL, 1)
            _attach_filter(self.socket, self._lowest_port)
            make_room_for_bursts(self.socket)
            self._conntrack = Netlink(NETLINK_NETFILTER)
            on_error.pop_all()

    def close(self) -> None:
        """Close the gate's sockets. The listeners must be closed or released too."""
        self.socket.close()
        self._conntrack.close()

    def guard(self, listener: socket.socket) -> None:
        """Make a listener accept only the clients that :meth:`admit` has let in. Raises OSError."""
        if (port := listener.getsockname()[1]) < self._lowest_port:
            _attach_filter(self.socket, port)
            self._lowest_port = port
        _attach_filter(listener, port)

    def release(self, listener: socket.socket) -> None:
        """Let a guarded listener accept all clients again."""
        listener.setsockopt(socket.SOL_SOCKET, _SO_DETACH_FILTER, 0)

    def read(self) -> Iterator[Syn]:
        """Yield some of the SYN packets that have arrived. They include repeated ones, and those for other programs."""
        for _ in range(_PACKETS_PER_READ):
            try:
                packet = self.socket.recv(1 << 16)
            except OSError:
                return
            source, destination = struct.unpack_from("!HH", packet, (packet[0] & 0xF) * 4)
            yield Syn((socket.inet_ntoa(packet[12:16]), source), (socket.inet_ntoa(packet[16:20]), destination), packet)

    def admit(self, syn: Syn) -> None:
        """Let the listener answer a client."""
        # The packet passes NAT again, so it needs its original addresses to be recognized as the same connection.
        client, server = syn.client, syn.server
        with suppress(NetlinkError):  # the kernel does not track this connection
            client, server = conntrack.original_endpoints(self._conntrack, socket.IPPROTO_TCP, client, server)
        segment = syn.segment
        self._send(_tcp_packet(client, server, segment[4:16], _TAG, segment[20:]), syn.server)

    def refuse(self, syn: Syn, error: int | None = errno.ECONNREFUSED) -> None:
        """Make the client's connect(2) fail with ECONNREFUSED or ENETUNREACH, or with EHOSTUNREACH for other errors."""
        if error == errno.ECONNREFUSED:
            acknowledged = (int.from_bytes(syn.segment[4:8]) + 1) % (1 << 32)
            fields = struct.pack("!IIBBH", 0, acknowledged, 5 << 4, _RST | _ACK, 0)
            packet = _tcp_packet(syn.server, syn.client, fields)
        else:
            kind = bytes((3, error != errno.ENETUNREACH))  # "destination unreachable", for a network (0) or a host (1)
            body = bytes(4) + syn.packet[:128]
            packet = _ip_header(syn.server, syn.client, socket.IPPROTO_ICMP) + kind + _checksum(kind + body) + body
        self._send(packet, syn.client)

    def _send(self, packet: bytes, next_hop: Endpoint) -> None:
        with suppress(OSError):  # the client repeats its SYN, as after any lost packet
            self.socket.sendto(packet, next_hop)


def _attach_filter(sock: socket.socket, lowest_port: int) -> None:
    """Match untagged SYNs for ports from ``lowest_port`` on. A raw socket gets only those, and a listener the rest."""
    is_raw = sock.type == socket.SOCK_RAW
    program = (
        (_LOAD_IP_LENGTH if is_raw else _LOAD_INDEX, 0, 0, 0),  # a listener's filter begins at the TCP header
        (_LOAD_BYTE, 0, 0, 13),
        (_AND, 0, 0, _SYN | _RST | _ACK),
        (_IF_EQUAL, 0, 5, _SYN),
        (_LOAD_HALF, 0, 0, 18),
        (_IF_EQUAL, 3, 0, _TAG),
        (_LOAD_HALF, 0, 0, 2),
        (_IF_AT_LEAST, 0, 1, lowest_port),
        (_RETURN, 0, 0, _WHOLE_PACKET if is_raw else 0),
        (_RETURN, 0, 0, 0 if is_raw else _WHOLE_PACKET),
    )
    code = ctypes.create_string_buffer(b"".join(struct.pack("=HBBI", *instruction) for instruction in program))
    sock.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, struct.pack("@HP", len(program), ctypes.addressof(code)))


def _tcp_packet(source: Endpoint, destination: Endpoint, fields: bytes, urgent: int = 0, rest: bytes = b"") -> bytes:
    """Build a packet. ``fields`` is the part of the TCP header from the sequence number to the window."""
    header = _ip_header(source, destination, socket.IPPROTO_TCP)
    before = struct.pack("!HH", source[1], destination[1]) + fields
    after = urgent.to_bytes(2) + rest
    pseudo_header = header[12:] + struct.pack("!HH", socket.IPPROTO_TCP, len(before) + 2 + len(after))
    return header + before + _checksum(pseudo_header + before + after) + after


def _ip_header(source: Endpoint, destination: Endpoint, protocol: int) -> bytes:
    """Build an IP header. The kernel fills in its length, ID and checksum (raw(7))."""
    return struct.pack(
        "!B7xBB2x4s4s", 0x45, 64, protocol, socket.inet_aton(source[0]), socket.inet_aton(destination[0])
    )


def _checksum(data: bytes) -> bytes:
    """Return the Internet checksum. The ones' complement sum of 16-bit words is their number modulo 0xFFFF."""
    return (-int.from_bytes(data + bytes(len(data) % 2)) % 0xFFFF).to_bytes(2)
