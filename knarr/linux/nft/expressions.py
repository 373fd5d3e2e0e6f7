"""Encodes the expressions that make up nftables rules.

Each expression loads a register, tests a register, or performs an action. Arguments named ``direction`` are "in" or
"out", and those named ``end`` are "source" or "destination". A set is identified by its ``name`` and by its ``number``
within the batch. This module is pure (it does no I/O).
"""

import struct

from knarr.linux.netlink import (
    attr,
    nested,
)
from knarr.linux.nft.values import (
    CT_ESTABLISHED,
    CT_INVALID,
    CT_NEW,
    CT_RELATED,
    CT_STATUS_DNAT,
    CT_STATUS_DYING,
    NFPROTO_IPV4,
    R0,
    TCP_RST,
    be32,
    device_name,
    verdict_value,
)


def _expression(name: str, *attributes: bytes) -> bytes:
    return attr(1, name) + nested(2, *attributes)


def _meta(key: int, register: int) -> bytes:
    return _expression("meta", attr(1, be32(register)), attr(2, be32(key)))


def _payload(base: int, offset: int, length: int, register: int) -> bytes:
    return _expression(
        "payload", attr(1, be32(register)), attr(2, be32(base)), attr(3, be32(offset)), attr(4, be32(length))
    )


def _compare(register: int, value: bytes, equal: bool = True) -> bytes:
    return _compare_by(0 if equal else 1, register, value)


def _compare_by(operator: int, register: int, value: bytes) -> bytes:
    return _expression("cmp", attr(1, be32(register)), attr(2, be32(operator)), nested(3, attr(1, value)))


def _mask(register: int, mask: bytes, flip: bytes = b"") -> bytes:
    sizes = attr(1, be32(register)) + attr(2, be32(register)) + attr(3, be32(len(mask)))
    return _expression("bitwise", sizes, nested(4, attr(1, mask)), nested(5, attr(1, flip or bytes(len(mask)))))


def match_ipv4(equal: bool = True) -> list[bytes]:
    """Match IPv4 packets (``meta nfproto ipv4``), or all other packets if ``equal`` is False."""
    return [_meta(15, R0), _compare(R0, bytes([NFPROTO_IPV4]), equal)]


def match_arp(equal: bool = True) -> list[bytes]:
    """Match ARP frames in a bridge table (``meta protocol arp``), or all other frames if ``equal`` is False."""
    return [_meta(1, R0), _compare(R0, b"\x08\x06", equal)]


def match_arp_target(first: int, last: int) -> list[bytes]:
    """In a bridge table, match ARP frames whose target address is between ``first`` and ``last``, inclusive."""
    return [*match_arp(), _payload(1, 24, 4, R0), *_compare_range(be32(first), be32(last))]


def match_ipv4_frame() -> list[bytes]:
    """Match IPv4 frames in a bridge table (``meta protocol ip``)."""
    return [_meta(1, R0), _compare(R0, b"\x08\x00")]


def match_icmp_redirect() -> list[bytes]:
    """Match ICMP redirects (``icmp type redirect``)."""
    return [*match_protocol(1), _payload(2, 0, 1, R0), _compare(R0, bytes([5]))]


def match_device(direction: str, name: str, equal: bool = True) -> list[bytes]:
    """Match the name of the incoming ("in") or outgoing ("out") device. A trailing ``*`` matches any suffix."""
    padded = name[:-1].encode() if name.endswith("*") else device_name(name)
    return [load_device_name(direction, R0), _compare(R0, padded, equal)]


def match_device_kind(direction: str, kind: str) -> list[bytes]:
    """Match the type of the incoming ("in") or outgoing ("out") device, such as ``bridge``."""
    return [_meta(26 if direction == "in" else 27, R0), _compare(R0, kind.encode().ljust(16, b"\0"))]


def load_device(direction: str, register: int) -> bytes:
    """Load the index of the incoming (direction "in") or outgoing ("out") device into a register."""
    return _meta(4 if direction == "in" else 5, register)


def load_device_name(direction: str, register: int) -> bytes:
    """Load the name of the incoming (direction "in") or outgoing ("out") device into four registers."""
    return _meta(6 if direction == "in" else 7, register)


def match_network(end: str, address: bytes, mask: bytes, equal: bool = True) -> list[bytes]:
    """Match an IPv4 address against a subnet. ``end`` selects the "source" or "destination" address."""
    return [load_ipv4(end, R0), _mask(R0, mask), _compare(R0, address, equal)]


def match_local_destination() -> list[bytes]:
    """Match packets that are addressed to this host (``fib daddr type local``)."""
    by_type = 3
    of_destination = 1 << 1
    load = _expression("fib", attr(1, be32(R0)), attr(2, be32(by_type)), attr(3, be32(of_destination)))
    return [load, _compare(R0, struct.pack("=I", 2))]


def match_dnatted() -> list[bytes]:
    """Match connections whose destination was translated (``ct status dnat``)."""
    return _match_status(CT_STATUS_DNAT)


def match_refusal() -> list[bytes]:
    """Match a TCP reset that refuses a new connection (``ct status dying tcp flags rst``).

    The connection is "dying" because the kernel deletes its conntrack entry when the first reply is a reset.
    """
    return [*_match_status(CT_STATUS_DYING), *match_flags(TCP_RST, TCP_RST)]


def match_flags(mask: int, flags: int) -> list[bytes]:
    """Match TCP packets whose flags equal ``flags`` after ``mask`` is applied."""
    return [*match_protocol(6), _payload(2, 13, 1, R0), _mask(R0, bytes([mask])), _compare(R0, bytes([flags]))]


def match_closed_port() -> list[bytes]:
    """Match ICMP "port unreachable" errors that relate to a tracked connection."""
    return [*match_protocol(1), *_match_state(CT_RELATED), _payload(2, 0, 2, R0), _compare(R0, bytes([3, 3]))]


def _match_status(bit: int) -> list[bytes]:
    load = _expression("ct", attr(1, be32(R0)), attr(2, be32(2)))
    return [load, _mask(R0, struct.pack("=I", bit)), _compare(R0, bytes(4), equal=False)]


def _match_state(bits: int) -> list[bytes]:
    load = _expression("ct", attr(1, be32(R0)), attr(2, be32(0)))
    return [load, _mask(R0, struct.pack("=I", bits)), _compare(R0, bytes(4), equal=False)]


def match_established() -> list[bytes]:
    """Match packets of established or related connections (``ct state established,related``)."""
    return _match_state(CT_ESTABLISHED | CT_RELATED)


def match_new() -> list[bytes]:
    """Match packets of connections that have not received a reply yet (``ct state new``)."""
    return _match_state(CT_NEW)


def match_reply() -> list[bytes]:
    """Match packets that travel back to the side that opened the connection (``ct direction reply``)."""
    return [_expression("ct", attr(1, be32(R0)), attr(2, be32(1))), _compare(R0, b"\1")]


def match_invalid() -> list[bytes]:
    """Match packets that belong to no valid connection (``ct state invalid``). NAT does not apply to them."""
    return _match_state(CT_INVALID)


def match_mark(number: int, equal: bool = True) -> list[bytes]:
    """Match connections whose conntrack mark is ``number``, or all others if ``equal`` is False."""
    load = _expression("ct", attr(1, be32(R0)), attr(2, be32(3)))
    return [load, _compare(R0, struct.pack("=I", number), equal)]


def match_packet_mark(bit: int, is_set: bool = True) -> list[bytes]:
    """Match packets whose mark has ``bit`` set, or those whose mark lacks it."""
    value = struct.pack("=I", bit)
    return [_meta(3, R0), _mask(R0, value), _compare(R0, value, is_set)]


def match_socket_mark(bit: int, is_set: bool = True) -> list[bytes]:
    """Match packets whose receiving socket has ``bit`` set in its mark, or those whose socket lacks it."""
    value = struct.pack("=I", bit)
    return [_expression("socket", attr(1, be32(1)), attr(2, be32(R0))), _mask(R0, value), _compare(R0, value, is_set)]


def change_mark(clear: int, set_: int) -> list[bytes]:
    """Clear the bits ``clear`` in the packet mark, and then set the bits ``set_``, which must be among them."""
    keep = struct.pack("=I", ~clear & 0xFFFFFFFF)
    add = struct.pack("=I", set_)
    store = _expression("meta", attr(2, be32(3)), attr(3, be32(R0)))
    return [_meta(3, R0), _mask(R0, keep, add), store]


def match_protocol(number: int) -> list[bytes]:
    """Match a transport protocol by its number (``meta l4proto``)."""
    return [load_protocol(R0), _compare(R0, bytes([number]))]


def match_ports(first: int, last: int, end: str = "destination") -> list[bytes]:
    """Match "source" or "destination" ports from ``first`` to ``last``, inclusive."""
    return [load_port(R0, end), *_compare_range(first.to_bytes(2), last.to_bytes(2))]


def match_addresses(end: str, first: int, last: int) -> list[bytes]:
    """Match "source" or "destination" IPv4 addresses from ``first`` to ``last``, inclusive."""
    return [load_ipv4(end, R0), *_compare_range(be32(first), be32(last))]


def _compare_range(first: bytes, last: bytes) -> list[bytes]:
    at_least, at_most = 5, 3
    return [_compare_by(at_least, R0, first), _compare_by(at_most, R0, last)]


def match_address(end: str, name: str, number: int) -> list[bytes]:
    """Match packets whose "source" or "destination" address, as selected by ``end``, is in the named set."""
    lookup_expression = _expression("lookup", attr(1, name), attr(2, be32(R0)), attr(4, be32(number)))
    return [load_ipv4(end, R0), lookup_expression]


def load_ipv4(end: str, register: int) -> bytes:
    """Load the packet's source or destination address into a register."""
    return _payload(1, 12 if end == "source" else 16, 4, register)


def load_protocol(register: int) -> bytes:
    """Load the transport protocol's number into a register."""
    return _meta(16, register)


def load_port(register: int, end: str = "destination") -> bytes:
    """Load the "source" or "destination" port of TCP, UDP or SCTP into a register."""
    return _payload(2, 0 if end == "source" else 2, 2, register)


def load_original_destination(register: int) -> list[bytes]:
    """Load the destination address, protocol and port from before NAT into three consecutive registers."""
    # These keys are NFT_CT_DST_IP, NFT_CT_PROTOCOL and NFT_CT_PROTO_DST.
    return [_load_tracked(key, into) for into, key in enumerate((20, 10, 12), register)]


def load_sender(register: int, is_reply: bool = False) -> list[bytes]:
    """Load the address and port of a connection's client into two registers, whichever way the packet travels.

    If ``is_reply`` is true, load those of the server to which NAT has sent the connection.
    """
    # These keys are NFT_CT_SRC_IP and NFT_CT_PROTO_SRC.
    return [_load_tracked(key, into, is_reply) for into, key in enumerate((19, 11), register)]


def _load_tracked(key: int, register: int, is_reply: bool = False) -> bytes:
    return _expression("ct", attr(1, be32(register)), attr(2, be32(key)), attr(3, bytes([is_reply])))


def load(value: bytes, register: int) -> bytes:
    """Load a constant into a register."""
    return _expression("immediate", attr(1, be32(register)), nested(2, attr(1, value)))


def match_element(name: str, number: int, register: int, is_in: bool = True) -> bytes:
    """Match if the named set contains the value in ``register``. ``is_in=False`` inverts the match."""
    inverted = b"" if is_in else attr(5, be32(1))
    return _expression("lookup", attr(1, name), attr(2, be32(register)), attr(4, be32(number)), inverted)


def update_set(name: str, number: int, register: int, timeout_s: float, is_counted: bool = False) -> bytes:
    """Add the value in ``register`` to a dynamic set for ``timeout_s``. If the set is full, the rule does not match."""
    body = [attr(1, name), attr(2, be32(number)), attr(3, be32(1)), attr(4, be32(register))]
    body.append(attr(6, struct.pack("!Q", int(timeout_s * 1000))))
    if is_counted:
        body.append(nested(7, attr(1, "counter"), nested(2)))
    return _expression("dynset", *body)


def lookup(name: str, number: int, register: int, into: int) -> bytes:
    """Look up the key in ``register`` in a map, and load the value into ``into``. A missing key skips the rule."""
    return _expression("lookup", attr(1, name), attr(2, be32(register)), attr(3, be32(into)), attr(4, be32(number)))


def lookup_chain(name: str, number: int, register: int) -> bytes:
    """Look up the key in ``register`` in a verdict map, and jump to its chain. A missing key skips the rule."""
    return lookup(name, number, register, 0)


def numgen(count: int, register: int, is_random: bool = False, first: int = 0) -> bytes:
    """Load one of ``count`` numbers from ``first`` on into a register, in turn or at random, in native byte order."""
    numbers = (attr(2, be32(count)), attr(4, be32(first)))
    return _expression("numgen", attr(1, be32(register)), *numbers, attr(3, be32(int(is_random))))


def match_one_in(count: int, is_random: bool = False) -> list[bytes]:
    """Match one in every ``count`` packets, either in turn or at random."""
    return [numgen(count, R0, is_random), _compare(R0, bytes(4))]


def hash_of(source: int, length: int, count: int, register: int) -> bytes:
    """Hash the value in the register ``source``, and load the result modulo ``count`` into ``register``."""
    value = (attr(1, be32(source)), attr(3, be32(length)), attr(5, be32(1)))
    return _expression("hash", *value, attr(2, be32(register)), attr(4, be32(count)), attr(7, be32(0)))


def dnat(address: int, port: int) -> bytes:
    """Send the connection to the address and port in these registers."""
    destination = 1
    return _expression(
        "nat", attr(1, be32(destination)), attr(2, be32(NFPROTO_IPV4)), attr(3, be32(address)), attr(5, be32(port))
    )


def keep_source() -> list[bytes]:
    """Translate the source address to itself (``snat to ip saddr``), so that later rules cannot masquerade it."""
    source = 0
    to_itself = _expression("nat", attr(1, be32(source)), attr(2, be32(NFPROTO_IPV4)), attr(3, be32(R0)))
    return [load_ipv4("source", R0), to_itself]


def zero_tcp_ack() -> list[bytes]:
    """Set the packet's TCP acknowledgment number to zero, and update the checksum."""
    checksum_of_internet = 1
    checksum_offset = 16
    target = attr(2, be32(2)) + attr(3, be32(8)) + attr(4, be32(4)) + attr(5, be32(R0))
    checksum = attr(6, be32(checksum_of_internet)) + attr(7, be32(checksum_offset))
    return [load(bytes(4), R0), _expression("payload", target + checksum)]


def masquerade() -> bytes:
    """Give the connection the outgoing device's address as its source."""
    return _expression("masq")


def log_packet(group: int) -> bytes:
    """Send a copy of the packet to an NFLOG group, which :mod:`knarr.linux.packetlog` can read."""
    return _expression("log", attr(1, struct.pack("!H", group)))


def counter() -> bytes:
    """Count the packets that reach this expression."""
    return _expression("counter")


def xt_match(name: str, revision: int, info: bytes) -> bytes:
    """Encode an iptables match extension. ``info`` is the extension's binary options structure."""
    return _expression("match", attr(1, name), attr(2, be32(revision)), attr(3, info))


def xt_target(name: str, revision: int, info: bytes) -> bytes:
    """Encode an iptables target extension. ``info`` is the extension's binary options structure."""
    return _expression("target", attr(1, name), attr(2, be32(revision)), attr(3, info))


def verdict(code: int, chain: str = "") -> bytes:
    """End the rule: DROP, ACCEPT, RETURN, or JUMP to ``chain``."""
    return _expression("immediate", attr(1, be32(0)), nested(2, verdict_value(code, chain)))
