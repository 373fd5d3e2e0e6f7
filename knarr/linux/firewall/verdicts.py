"""Predicts whether a firewall chain drops a packet, by simulating the kernel's evaluation of its rules.

Unsupported matches, such as sets, rate limits and most iptables extensions, count as not matching. This is good enough
because such rules target particular packets. Blanket drops come from a chain's policy or from rules with few matches.

Source: Linux net/netfilter/nft_*.c, xt_conntrack.h, xt_addrtype.h, xt_mark.h. This module is pure (it does no I/O).
"""

import operator
import struct
from collections.abc import Callable, Iterable, Mapping, Sequence

from knarr.linux import nft
from knarr.linux.firewall.packets import Packet
from knarr.linux.firewall.ruleset import Chain, Expression, Rule, Table, number
from knarr.linux.netlink import parse_attrs, text

GOTO = -4
DEPTH_MAX = 16
"""How deep the kernel lets jumps nest."""

SILENT = frozenset({"counter", "log", "quota", "objref", "notrack", "dynset"})
"""Expressions that do not affect the verdict."""
SILENT_TARGETS = frozenset({"LOG", "NFLOG", "AUDIT", "MARK", "CONNMARK", "TCPMSS", "ULOG"})
DROP_TARGETS = frozenset({"REJECT", "DROP", "TARPIT"})
COMPARISONS: tuple[Callable[[bytes, bytes], bool], ...] = (
    operator.eq, operator.ne, operator.lt, operator.le, operator.gt, operator.ge,
)  # fmt: skip
LOCAL, UNICAST = 2, 1
"""Address types, as in the routing table."""


class _NoMatch(Exception):
    """The rule does not match this packet, or uses a match that is not implemented here."""


Verdict = tuple[int, str]
"""A verdict code (DROP, ACCEPT, RETURN, JUMP or GOTO) and the name of its target chain, if any."""


def first_drop(table: Table, chain: Chain, packet: Packet, rules: Sequence[Rule]) -> int | None:
    """Return the index of the rule that drops the packet, itself or through a chain that it jumps to.

    ``rules`` are the rules of the base chain ``chain`` to check. The result is ``len(rules)`` if the chain's policy
    drops the packet, and None if the packet passes.
    """
    for position, rule in enumerate(rules):
        code = _follow(table, rule, packet, 0)
        if code == nft.DROP:
            return position
        if code == nft.ACCEPT:
            return None
        if code == nft.RETURN:
            break
    return len(rules) if chain.policy == nft.DROP else None


def _follow(table: Table, rule: Rule, packet: Packet, depth: int) -> int | None:
    """Evaluate a rule and any chain that it jumps to. Return DROP, ACCEPT, RETURN, or None to try the next rule."""
    verdict = evaluate_rule(rule.expressions, packet)
    if verdict is None:
        return None
    code, target = verdict
    if code not in (nft.JUMP, GOTO):
        return code
    outcome = _walk(table, table.chains.get(target), packet, depth + 1)
    return nft.RETURN if outcome is None and code == GOTO else outcome


def _walk(table: Table, chain: Chain | None, packet: Packet, depth: int) -> int | None:
    if chain is None or depth > DEPTH_MAX:
        return None
    for rule in chain.rules:
        code = _follow(table, rule, packet, depth)
        if code is not None:
            return None if code == nft.RETURN else code
    return None


def evaluate_rule(expressions: Iterable[Expression], packet: Packet) -> Verdict | None:
    """Return a rule's verdict for the packet, or None if the rule does not match or has no verdict."""
    registers = bytearray(80)
    try:
        for name, attributes in expressions:
            if name == "immediate" and 2 in (data := parse_attrs(attributes[2])):
                verdict = parse_attrs(data[2])
                return number(verdict[1], signed=True), text(verdict.get(2, b""))
            if name == "reject" or (name == "target" and text(attributes[1]) in DROP_TARGETS):
                return nft.DROP, ""
            if name in STEPS:
                STEPS[name](attributes, registers, packet)
            elif name not in SILENT and not (name == "target" and text(attributes[1]) in SILENT_TARGETS):
                return None
    except _NoMatch:
        return None
    return None


# --- expressions: each loads a register or tests one ------------------------------------------------------------------

Attributes = Mapping[int, bytes]


def _register_offset(register: bytes) -> int:
    """Return a register's byte offset. nftables treats the same memory as four 16-byte or sixteen 4-byte registers."""
    index = number(register)
    return 16 * index if index < 8 else 4 * (index - 4)


def _fill(registers: bytearray, register: bytes, value: bytes) -> None:
    offset = _register_offset(register)
    padded = value + bytes(-len(value) % 4)
    registers[offset : offset + len(padded)] = padded


def _meta(attributes: Attributes, registers: bytearray, packet: Packet) -> None:
    if 1 not in attributes:
        return  # it sets a value
    # The NFT_META_* keys are PROTOCOL, MARK, IIFNAME, OIFNAME, NFPROTO and L4PROTO (always TCP).
    known = {
        1: struct.pack("!H", 0x86DD if packet.family == nft.NFPROTO_IPV6 else 0x0800),
        3: struct.pack("=I", packet.mark),
        6: packet.incoming.encode().ljust(16, b"\0"),
        7: packet.outgoing.encode().ljust(16, b"\0"),
        15: bytes([packet.family]),
        16: bytes([6]),
    }
    _fill(registers, attributes[1], _lookup(known, number(attributes[2])))


def _ct(attributes: Attributes, registers: bytearray, packet: Packet) -> None:
    if 1 not in attributes:
        return
    status = nft.CT_STATUS_DNAT if packet.is_translated else 0
    # The NFT_CT_* keys are STATE, STATUS and MARK.
    known = {0: struct.pack("=I", packet.state), 2: struct.pack("=I", status), 3: bytes(4)}
    _fill(registers, attributes[1], _lookup(known, number(attributes[2])))


def _fib(attributes: Attributes, registers: bytearray, packet: Packet) -> None:
    by_type = 3
    of_source = 1
    if number(attributes[2]) != by_type:
        raise _NoMatch
    is_local = packet.hook == nft.INPUT and not number(attributes[3]) & of_source
    _fill(registers, attributes[1], struct.pack("=I", LOCAL if is_local else UNICAST))


def _payload(attributes: Attributes, registers: bytearray, packet: Packet) -> None:
    headers = {1: packet.network_header, 2: packet.transport_header}
    if 1 not in attributes:
        return
    offset = number(attributes[3])
    length = number(attributes[4])
    content = _lookup(headers, number(attributes[2]))[offset : offset + length]
    if len(content) < length:
        raise _NoMatch
    _fill(registers, attributes[1], content)


def _lookup(values: Mapping[int, bytes], key: int) -> bytes:
    if key not in values:
        raise _NoMatch
    return values[key]


def _bitwise(attributes: Attributes, registers: bytearray, packet: Packet) -> None:
    if 4 not in attributes or 5 not in attributes:
        raise _NoMatch  # a shift
    mask, flip = (parse_attrs(attributes[key])[1] for key in (4, 5))
    offset = _register_offset(attributes[1])
    value = bytes(a & b ^ c for a, b, c in zip(registers[offset:], mask, flip, strict=False))
    _fill(registers, attributes[2], value)


def _cmp(attributes: Attributes, registers: bytearray, packet: Packet) -> None:
    expected = parse_attrs(attributes[3])[1]
    offset = _register_offset(attributes[1])
    _require(COMPARISONS[number(attributes[2])](bytes(registers[offset : offset + len(expected)]), expected))


def _range(attributes: Attributes, registers: bytearray, packet: Packet) -> None:
    first, last = (parse_attrs(attributes[key])[1] for key in (3, 4))
    offset = _register_offset(attributes[1])
    is_inside = first <= bytes(registers[offset : offset + len(first)]) <= last
    _require(is_inside != bool(number(attributes[2])))


def _match(attributes: Attributes, registers: bytearray, packet: Packet) -> None:
    """Evaluate an iptables match extension, and raise _NoMatch if it fails or is unsupported."""
    name = text(attributes[1])
    info = attributes[3]
    if name not in XTABLES:
        raise _NoMatch
    _require(XTABLES[name](info, packet))


def _require(matches: bool) -> None:
    if not matches:
        raise _NoMatch


STEPS: dict[str, Callable[[Attributes, bytearray, Packet], None]] = {
    "meta": _meta, "ct": _ct, "fib": _fib, "payload": _payload, "bitwise": _bitwise, "cmp": _cmp, "range": _range,
    "match": _match,
}  # fmt: skip


def _conntrack(info: bytes, packet: Packet) -> bool:
    """Evaluate iptables' conntrack match. Return False if it tests anything other than ``--ctstate``."""
    match_flags, inverts, states = struct.unpack_from("=HHH", info, 146)
    by_state = 1
    translated = 1 << 7
    if match_flags != by_state:
        return False
    matches = bool(states & packet.state or (packet.is_translated and states & translated))
    return matches != bool(inverts & by_state)


def _addrtype(info: bytes, packet: Packet) -> bool:
    """Evaluate iptables' addrtype match, assuming the data layout of revision 1."""
    # Revision 0 stores its inversion fields where these flags begin.
    source, destination, flags = struct.unpack_from("=HHI", info)
    inverts_source = 1
    inverts_destination = 2
    by_device = 12
    if flags & by_device:
        return False
    kind = 1 << (LOCAL if packet.hook == nft.INPUT else UNICAST)
    matches_source = not source or bool(source & 1 << UNICAST) != bool(flags & inverts_source)
    return matches_source and (not destination or bool(destination & kind) != bool(flags & inverts_destination))


def _mark(info: bytes, packet: Packet) -> bool:
    mark, mask, inverts = struct.unpack_from("=IIB", info)
    return bool(packet.mark & mask == mark) != bool(inverts)


XTABLES: dict[str, Callable[[bytes, Packet], bool]] = {
    "comment": lambda info, packet: True,
    "state": lambda info, packet: bool(struct.unpack_from("=I", info)[0] & packet.state),
    "conntrack": _conntrack,
    "addrtype": _addrtype,
    "mark": _mark,
}
