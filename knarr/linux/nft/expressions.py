"""The expressions of a rule: each loads a register, tests one, or acts. Pure."""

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
    """``meta nfproto ipv4``, or its opposite."""
    return [_meta(15, R0), _compare(R0, bytes([NFPROTO_IPV4]), equal)]


def match_arp(equal: bool = True) -> list[bytes]:
    """``meta protocol arp``, or its opposite; for the family bridge."""
    return [_meta(1, R0), _compare(R0, b"\x08\x06", equal)]


def match_device(direction: str, name: str, equal: bool = True) -> list[bytes]:
    """``iifname NAME`` (direction "in") or ``oifname NAME`` ("out"), or its opposite. ``NAME*`` matches a prefix."""
    padded = name[:-1].encode() if name.endswith("*") else name.encode().ljust(16, b"\0")
    return [_meta(6 if direction == "in" else 7, R0), _compare(R0, padded, equal)]


def match_device_kind(direction: str, kind: str) -> list[bytes]:
    """``meta iifkind KIND`` (direction "in") or ``meta oifkind KIND`` ("out")."""
    return [_meta(26 if direction == "in" else 27, R0), _compare(R0, kind.encode().ljust(16, b"\0"))]


def load_device(direction: str, register: int) -> bytes:
    """Load the index of the incoming (direction "in") or outgoing ("out") device into a register."""
    return _meta(4 if direction == "in" else 5, register)


def match_network(end: str, address: bytes, mask: bytes, equal: bool = True) -> list[bytes]:
    """``ip saddr NET`` (end "source") or ``ip daddr NET`` ("destination"), or its opposite."""
    return [load_ipv4(end, R0), _mask(R0, mask), _compare(R0, address, equal)]


def match_local_destination() -> list[bytes]:
    """``fib daddr type local``: an address of this host."""
    by_type = 3
    of_destination = 1 << 1
    load = _expression("fib", attr(1, be32(R0)), attr(2, be32(by_type)), attr(3, be32(of_destination)))
    return [load, _compare(R0, struct.pack("=I", 2))]


def match_dnatted() -> list[bytes]:
    """``ct status dnat``: the connection's destination was translated."""
    return _match_status(CT_STATUS_DNAT)


def match_refusal() -> list[bytes]:
    """``ct status dying tcp flags rst``: this packet refuses a TCP connection. The kernel forgets a connection as soon
    as its first reply is a reset."""
    return [*_match_status(CT_STATUS_DYING), *match_flags(TCP_RST, TCP_RST)]


def match_flags(mask: int, flags: int) -> list[bytes]:
    """``tcp flags and MASK == FLAGS``"""
    return [*match_protocol(6), _payload(2, 13, 1, R0), _mask(R0, bytes([mask])), _compare(R0, bytes([flags]))]


def match_closed_port() -> list[bytes]:
    """``ct state related icmp type destination-unreachable icmp code port-unreachable``"""
    return [*match_protocol(1), *_match_state(CT_RELATED), _payload(2, 0, 2, R0), _compare(R0, bytes([3, 3]))]


def _match_status(bit: int) -> list[bytes]:
    load = _expression("ct", attr(1, be32(R0)), attr(2, be32(2)))
    return [load, _mask(R0, struct.pack("=I", bit)), _compare(R0, bytes(4), equal=False)]


def _match_state(bits: int) -> list[bytes]:
    load = _expression("ct", attr(1, be32(R0)), attr(2, be32(0)))
    return [load, _mask(R0, struct.pack("=I", bits)), _compare(R0, bytes(4), equal=False)]


def match_established() -> list[bytes]:
    """``ct state established,related``: not the first packet of its connection."""
    return _match_state(CT_ESTABLISHED | CT_RELATED)


def match_new() -> list[bytes]:
    """``ct state new``: there has been no reply yet."""
    return _match_state(CT_NEW)


def match_reply() -> list[bytes]:
    """``ct direction reply``: the packet goes to the side that has opened the connection."""
    return [_expression("ct", attr(1, be32(R0)), attr(2, be32(1))), _compare(R0, b"\1")]


def match_invalid() -> list[bytes]:
    """``ct state invalid``: the packet fits no connection, so the kernel does not translate its addresses."""
    return _match_state(CT_INVALID)


def match_mark(number: int, equal: bool = True) -> list[bytes]:
    """``ct mark NUMBER``, or its opposite."""
    load = _expression("ct", attr(1, be32(R0)), attr(2, be32(3)))
    return [load, _compare(R0, struct.pack("=I", number), equal)]


def match_packet_mark(bit: int) -> list[bytes]:
    """``meta mark and BIT == BIT``"""
    value = struct.pack("=I", bit)
    return [_meta(3, R0), _mask(R0, value), _compare(R0, value)]


def match_socket_mark(bit: int) -> list[bytes]:
    """``socket mark and BIT == BIT``: the socket that receives the packet has this mark."""
    value = struct.pack("=I", bit)
    return [_expression("socket", attr(1, be32(1)), attr(2, be32(R0))), _mask(R0, value), _compare(R0, value)]


def change_mark(clear: int, set_: int) -> list[bytes]:
    """``meta mark set meta mark and not CLEAR or SET``"""
    keep = struct.pack("=I", ~clear & 0xFFFFFFFF)
    add = struct.pack("=I", set_)
    store = _expression("meta", attr(2, be32(3)), attr(3, be32(R0)))
    return [_meta(3, R0), _mask(R0, keep, add), store]


def match_protocol(number: int) -> list[bytes]:
    """``meta l4proto NUMBER``"""
    return [load_protocol(R0), _compare(R0, bytes([number]))]


def match_ports(first: int, last: int) -> list[bytes]:
    """``th dport FIRST-LAST``"""
    at_least, at_most = 5, 3
    first_last = ((at_least, first), (at_most, last))
    return [load_port(R0), *(_compare_by(op, R0, struct.pack("!H", number)) for op, number in first_last)]


def match_address(end: str, name: str, number: int) -> list[bytes]:
    """``ip saddr @NAME`` (end "source") or ``ip daddr @NAME`` ("destination")."""
    lookup_expression = _expression("lookup", attr(1, name), attr(2, be32(R0)), attr(4, be32(number)))
    return [load_ipv4(end, R0), lookup_expression]


def load_ipv4(end: str, register: int) -> bytes:
    """Load the packet's source or destination address into a register."""
    return _payload(1, 12 if end == "source" else 16, 4, register)


def load_protocol(register: int) -> bytes:
    """Load the transport protocol's number into a register."""
    return _meta(16, register)


def load_port(register: int) -> bytes:
    """Load the destination port into a register; works for TCP, UDP and SCTP."""
    return _payload(2, 2, 2, register)


def load_original_destination(register: int) -> list[bytes]:
    """Load the original destination address, protocol and port, before translation, into this register and the next
    two."""
    to_server = attr(3, b"\0")
    keys = enumerate((20, 10, 12), register)
    return [_expression("ct", attr(1, be32(into)), attr(2, be32(key)), to_server) for into, key in keys]


def load_source_port(register: int) -> bytes:
    """Load the source port into a register."""
    return _payload(2, 0, 2, register)


def load_refused_port(register: int) -> bytes:
    """Load the source port of the packet that an ICMP error is about, if that packet has no IP options."""
    return _payload(2, 8 + 20, 2, register)


def load(value: bytes, register: int) -> bytes:
    """Store a constant."""
    return _expression("immediate", attr(1, be32(register)), nested(2, attr(1, value)))


def match_element(name: str, number: int, register: int, is_in: bool = True) -> bytes:
    """Whether the value at ``register`` is in a set."""
    inverted = b"" if is_in else attr(5, be32(1))
    return _expression("lookup", attr(1, name), attr(2, be32(register)), attr(4, be32(number)), inverted)


def update_set(name: str, number: int, register: int, timeout_s: float, is_counted: bool = False) -> bytes:
    """Keep the value at ``register`` in a dynamic set for ``timeout_s``. If the set is full, the rule ends."""
    body = [attr(1, name), attr(2, be32(number)), attr(3, be32(1)), attr(4, be32(register))]
    body.append(attr(6, struct.pack("!Q", int(timeout_s * 1000))))
    if is_counted:
        body.append(nested(7, attr(1, "counter"), nested(2)))
    return _expression("dynset", *body)


def lookup(name: str, number: int, register: int, into: int) -> bytes:
    """Look up the key at ``register`` in a map, and store its value at ``into``. Without an entry the rule ends."""
    return _expression("lookup", attr(1, name), attr(2, be32(register)), attr(3, be32(into)), attr(4, be32(number)))


def lookup_chain(name: str, number: int, register: int) -> bytes:
    """Jump to the chain that a verdict map has for the key at ``register``. Without an entry the rule ends."""
    return lookup(name, number, register, 0)


def numgen(count: int, register: int, is_random: bool = False) -> bytes:
    """``numgen inc mod COUNT``: store the next number below ``count``, or a random one, in native byte order."""
    return _expression("numgen", attr(1, be32(register)), attr(2, be32(count)), attr(3, be32(int(is_random))))


def match_one_in(count: int, is_random: bool = False) -> list[bytes]:
    """``numgen inc mod COUNT 0``: the first of every ``count`` packets, or a random one of them."""
    return [numgen(count, R0, is_random), _compare(R0, bytes(4))]


def hash_of(source: int, length: int, count: int, register: int) -> bytes:
    """``jhash ... mod COUNT seed 0x1``: store the hash of the value at ``source``, modulo ``count``."""
    value = (attr(1, be32(source)), attr(3, be32(length)), attr(5, be32(1)))
    return _expression("hash", *value, attr(2, be32(register)), attr(4, be32(count)), attr(7, be32(0)))


def dnat(address: int, port: int) -> bytes:
    """Send the connection to the address and port in these registers."""
    destination = 1
    return _expression(
        "nat", attr(1, be32(destination)), attr(2, be32(NFPROTO_IPV4)), attr(3, be32(address)), attr(5, be32(port))
    )


def keep_source() -> list[bytes]:
    """``snat to ip saddr``: the connection keeps its source address, regardless of later rules."""
    source = 0
    to_itself = _expression("nat", attr(1, be32(source)), attr(2, be32(NFPROTO_IPV4)), attr(3, be32(R0)))
    return [load_ipv4("source", R0), to_itself]


def zero_tcp_ack() -> list[bytes]:
    """``tcp ackseq set 0``"""
    checksum_of_internet = 1
    checksum_offset = 16
    target = attr(2, be32(2)) + attr(3, be32(8)) + attr(4, be32(4)) + attr(5, be32(R0))
    checksum = attr(6, be32(checksum_of_internet)) + attr(7, be32(checksum_offset))
    return [load(bytes(4), R0), _expression("payload", target + checksum)]


def masquerade() -> bytes:
    """Give the connection the outgoing device's address as its source."""
    return _expression("masq")


def log_packet(group: int) -> bytes:
    """``log group GROUP``: for :mod:`knarr.linux.packetlog`."""
    return _expression("log", attr(1, struct.pack("!H", group)))


def counter() -> bytes:
    """Count the packets that reach this expression."""
    return _expression("counter")


def xt_match(name: str, revision: int, info: bytes) -> bytes:
    """An iptables match; ``info`` is that match's binary structure."""
    return _expression("match", attr(1, name), attr(2, be32(revision)), attr(3, info))


def xt_target(name: str, revision: int, info: bytes) -> bytes:
    """An iptables target; ``info`` is that target's binary structure."""
    return _expression("target", attr(1, name), attr(2, be32(revision)), attr(3, info))


def verdict(code: int, chain: str = "") -> bytes:
    """End the rule: DROP, ACCEPT, RETURN, or JUMP to ``chain``."""
    return _expression("immediate", attr(1, be32(0)), nested(2, verdict_value(code, chain)))
