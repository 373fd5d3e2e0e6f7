"""Installs iptables-compatible NAT rules without running the iptables program.

iptables has two variants, and each sees only its own rules. iptables-nft stores rules in nftables, with its matches and
targets as opaque expressions. iptables-legacy passes a whole table to the kernel as one block. Both use the same binary
structures for matches and targets.

Source: Linux uapi headers x_tables.h, xt_tcpudp.h, nf_nat.h, nf_tables_compat.h and ip_tables.h.
"""

import array
import errno
import socket
import struct
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

from knarr.linux import nft
from knarr.linux.netlink import NETLINK_NETFILTER, NLM_F_CREATE, NLM_F_EXCL, Netlink, Request, attr

TABLE = "nat"
HOOKS = {"PREROUTING": nft.PRE_ROUTING, "INPUT": nft.INPUT, "OUTPUT": nft.OUTPUT, "POSTROUTING": nft.POST_ROUTING}
"""The netfilter hook of each built-in chain in the ``nat`` table."""
PRIORITIES = {"PREROUTING": -100, "INPUT": 100, "OUTPUT": -100, "POSTROUTING": 100}
PROTOCOLS = {"": 0, "tcp": socket.IPPROTO_TCP, "udp": socket.IPPROTO_UDP}
REVISIONS = {"DNAT": 2}
"""The revision to use for each iptables extension, if it is not 0. iptables-nft always decodes an extension as the
newest revision that it knows.
"""
ONE_ADDRESS = b"\xff" * 4
MAPS_ADDRESS, MAPS_PORT = 1, 2
IPT_SO_SET_REPLACE = 64
LEGACY_ACCEPT = -2
LEGACY_RETURN = -5


@dataclass(frozen=True)
class Jump:
    """An iptables target that jumps to another chain (``-j CHAIN``)."""

    chain: str


@dataclass(frozen=True)
class Nat:
    """An iptables DNAT or SNAT target. If ``address`` is empty, only the port is translated."""

    kind: Literal["DNAT", "SNAT"]
    address: str
    port: int


@dataclass(frozen=True)
class Rule:
    """A NAT rule that matches a source or destination address. If ``protocol`` is set, it also matches the port."""

    end: Literal["source", "destination"]
    address: str
    target: Jump | Nat
    protocol: Literal["", "tcp", "udp"] = ""
    port: int = 0


Chains = Mapping[str, Sequence[Rule]]


def _port_match(rule: Rule) -> bytes:
    """Encode a port match as struct xt_tcp or xt_udp. Both begin with the source and destination port ranges."""
    one = (rule.port, rule.port)
    every = (0, 0xFFFF)
    ranges = (*one, *every) if rule.end == "source" else (*every, *one)
    return struct.pack("=4H8x", *ranges)


def _nat_target(target: Nat) -> bytes:
    """Encode a DNAT target as struct nf_nat_range2, or an SNAT target as struct nf_nat_ipv4_multi_range_compat."""
    flags = MAPS_PORT | (MAPS_ADDRESS if target.address else 0)
    address = nft.ipv4(target.address or "0.0.0.0")
    ports = struct.pack("!HH", target.port, target.port)
    if target.kind == "DNAT":
        return struct.pack("=I16s16s4s8x", flags, address, address, ports)
    return struct.pack("=II4s4s4s4x", 1, flags, address, address, ports)


# --- the nft variant -------------------------------------------------------------------------------------------------


def add_nftables_rules(chains: Chains) -> None:
    """Add rules in this thread's network namespace. Raises OSError, with EEXIST if a user-defined chain exists."""
    requests = [nft.add_table(TABLE, nft.NFPROTO_IPV4), *map(_add_chain, chains)]
    requests += [_add_rule(chain, rule) for chain, rules in chains.items() for rule in rules]
    with Netlink(NETLINK_NETFILTER) as kernel:
        kernel.request(*nft.transaction(requests))


def _add_chain(name: str) -> Request:
    if name in HOOKS:
        return nft.add_base_chain(TABLE, name, "nat", HOOKS[name], PRIORITIES[name], nft.NFPROTO_IPV4)
    body = attr(1, TABLE) + attr(3, name)
    return nft.request(nft.NEWCHAIN, NLM_F_CREATE | NLM_F_EXCL, body, f"add chain {name}", family=nft.NFPROTO_IPV4)


def _add_rule(chain: str, rule: Rule) -> Request:
    protocol = PROTOCOLS[rule.protocol]
    expressions = nft.match_network(rule.end, nft.ipv4(rule.address), ONE_ADDRESS)
    if protocol:
        expressions += [*nft.match_protocol(protocol), nft.xt_match(rule.protocol, 0, _port_match(rule))]
    expressions.append(nft.counter())
    if isinstance(rule.target, Jump):
        expressions.append(nft.verdict(nft.JUMP, rule.target.chain))
    else:
        revision = REVISIONS.get(rule.target.kind, 0)
        expressions.append(nft.xt_target(rule.target.kind, revision, _nat_target(rule.target)))
    return nft.insert_rule(nft.NFPROTO_IPV4, TABLE, chain, expressions, xt_protocol=protocol)


# --- the legacy variant ----------------------------------------------------------------------------------------------


def add_legacy_rules(chains: Chains) -> None:
    """Install rules in iptables-legacy's ``nat`` table. Raises OSError, with EEXIST if the table is not empty."""
    # The target of a jump is an offset. No entry's size depends on it, so the first pass finds the offsets.
    _, starts, _ = _lay_out(chains, {})
    entries, starts, ends = _lay_out(chains, starts)
    chain_of = {hook: name for name, hook in HOOKS.items()}
    hooked = [chain_of.get(hook, "") for hook in range(5)]
    # The kernel returns the counters of the old entries, and refuses the table if their number is not this one.
    old_count = len(HOOKS) + 1
    counters = array.array("Q", bytes(16 * old_count))
    header = struct.pack(
        "32sIII5I5IIP",
        TABLE.encode(),
        sum(1 << hook for hook in HOOKS.values()),
        len(entries),
        sum(map(len, entries)),
        *(starts.get(name, 0) for name in hooked),
        *(ends.get(name, 0) for name in hooked),
        old_count,
        counters.buffer_info()[0],
    )
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        try:
            sock.setsockopt(socket.IPPROTO_IP, IPT_SO_SET_REPLACE, header + b"".join(entries))
        except BlockingIOError:
            raise OSError(errno.EEXIST, f"the legacy table {TABLE} has rules") from None


def _lay_out(chains: Chains, targets: Mapping[str, int]) -> tuple[list[bytes], dict[str, int], dict[str, int]]:
    """Encode a legacy table's entries. Also return the offsets of each chain's first and last entry."""
    entries: list[bytes] = []
    starts: dict[str, int] = {}
    ends: dict[str, int] = {}
    for name in (*HOOKS, *sorted(chains.keys() - HOOKS.keys())):
        if name not in HOOKS:
            entries.append(_label(name))
        starts[name] = sum(map(len, entries))
        entries += [_rule_entry(rule, targets) for rule in chains.get(name, ())]
        ends[name] = sum(map(len, entries))
        entries.append(_entry(_verdict(LEGACY_ACCEPT if name in HOOKS else LEGACY_RETURN)))
    entries.append(_label("ERROR"))
    return entries, starts, ends


def _rule_entry(rule: Rule, targets: Mapping[str, int]) -> bytes:
    address = nft.ipv4(rule.address)
    unused = bytes(4)
    if rule.end == "source":
        addresses = address + unused + ONE_ADDRESS + unused
    else:
        addresses = unused + address + unused + ONE_ADDRESS
    if isinstance(rule.target, Jump):
        target = _verdict(targets.get(rule.target.chain, 0))
    else:
        target = _extension(rule.target.kind, _nat_target(rule.target))
    match = _extension(rule.protocol, _port_match(rule)) if rule.protocol else b""
    return _entry(target, match, addresses, PROTOCOLS[rule.protocol])


def _entry(target: bytes, match: bytes = b"", addresses: bytes = b"", protocol: int = 0) -> bytes:
    """Encode a rule as a struct ipt_entry, followed by its match and its target."""
    layout = struct.Struct("=16s64xH6xHH20x")
    target_offset = layout.size + len(match)
    return layout.pack(addresses, protocol, target_offset, target_offset + len(target)) + match + target


def _label(name: str) -> bytes:
    """Encode the table entry that begins a user-defined chain, or that ends the table."""
    return _entry(_extension("ERROR", struct.pack("32s", name.encode())))


def _verdict(code: int) -> bytes:
    return _extension("", struct.pack("=i4x", code))


def _extension(name: str, info: bytes) -> bytes:
    """Encode an iptables extension as a struct xt_entry_match or xt_entry_target."""
    return struct.pack("=H29sB", 32 + len(info), name.encode(), REVISIONS.get(name, 0)) + info
