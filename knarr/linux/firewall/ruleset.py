"""Parse the kernel's packet filter: tables, chains and rules from netlink messages.

Source: Linux uapi header linux/netfilter/nf_tables.h.

This module is pure (it does no I/O).
"""

import sys
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple

from knarr.linux import nft
from knarr.linux.netlink import Message, parse_attrs, text

FAMILIES = {1: "inet", 2: "ip", 10: "ip6"}
XTABLES = frozenset({"filter", "mangle", "nat", "raw", "security"})
"""The tables that iptables-nft manages, in the families ip and ip6."""
NFTA_RULE_EXPRESSIONS = 4
"""The netlink attribute that holds a rule's expressions."""


class Expression(NamedTuple):
    """An nftables expression, with its name and its netlink attributes keyed by type number."""

    name: str
    attributes: Mapping[int, bytes]


@dataclass(frozen=True)
class Rule:
    """A firewall rule. ``handle`` is its kernel ID, or its 1-based position in the chain for iptables-legacy."""

    handle: int
    expressions: tuple[Expression, ...]
    comment: str = ""


@dataclass(frozen=True)
class Chain:
    """A firewall chain. ``hook`` is None unless it is a base chain of type ``filter``."""

    name: str
    hook: int | None = None
    priority: int = 0
    policy: int = nft.ACCEPT
    rules: tuple[Rule, ...] = ()


@dataclass(frozen=True)
class Table:
    """An nftables or iptables-legacy table. If ``is_owned`` is set, only the process that created it may change it."""

    family: int
    name: str
    chains: Mapping[str, Chain] = field(default_factory=dict)
    is_owned: bool = False
    is_legacy: bool = False
    handle: int = 0

    @property
    def key(self) -> Key:
        """The family and name, which identify the table."""
        return self.family, self.name

    @property
    def is_xtables(self) -> bool:
        """Whether iptables manages the table."""
        return self.is_legacy or (self.family != nft.NFPROTO_INET and self.name in XTABLES)

    def __str__(self) -> str:
        return f"table {FAMILIES.get(self.family, self.family)} {self.name}" + (" (legacy)" if self.is_legacy else "")


Key = tuple[int, str]
"""Family and name of a table."""


def tables(messages: Iterable[Message]) -> list[Table]:
    """Parse the tables in a netlink dump. Their chains are left empty."""
    # The attributes are NFTA_TABLE_NAME (1), NFTA_TABLE_HANDLE (4) and NFTA_TABLE_OWNER (7).
    return [
        Table(message.payload[0], text(attributes[1]), is_owned=7 in attributes, handle=number(attributes[4]))
        for message in messages
        if (attributes := parse_attrs(message.payload[4:]))
    ]


def chains(messages: Iterable[Message]) -> dict[Key, dict[str, Chain]]:
    """Parse the chains in a netlink dump, grouped by table. Their rules are left empty."""
    by_table: dict[Key, dict[str, Chain]] = {}
    for message in messages:
        # The NFTA_CHAIN_* attributes are TABLE (1), NAME (3), HOOK (4), POLICY (5) and TYPE (7).
        attributes = parse_attrs(message.payload[4:])
        name = text(attributes[3])
        chain = Chain(name)
        if 4 in attributes and text(attributes.get(7, b"")) == "filter":
            hook = parse_attrs(attributes[4])
            policy = number(attributes[5]) if 5 in attributes else nft.ACCEPT
            chain = Chain(name, number(hook[1]), number(hook[2], signed=True), policy)
        by_table.setdefault((message.payload[0], text(attributes[1])), {})[name] = chain
    return by_table


def rules(messages: Iterable[Message]) -> dict[str, list[Rule]]:
    """Parse the rules in a netlink dump of one table, grouped by chain."""
    by_chain: dict[str, list[Rule]] = {}
    for message in messages:
        chain, rule = _parse_rule(message.payload[4:])  # the header changes with every transaction
        by_chain.setdefault(chain, []).append(rule)
    return by_chain


@lru_cache(maxsize=1024)  # each network adds a rule to foreign chains, and reads them all again
def _parse_rule(encoded: bytes) -> tuple[str, Rule]:
    # The NFTA_RULE_* attributes are CHAIN (2), HANDLE (3) and USERDATA (7).
    attributes = parse_attrs(encoded)
    steps = tuple(expressions(attributes.get(NFTA_RULE_EXPRESSIONS, b"")))
    comment = next((text(step.attributes[3]) for step in steps if is_match(step, "comment")), "")
    return text(attributes[2]), Rule(number(attributes[3]), steps, comment or _comment(attributes.get(7, b"")))


def expressions(encoded: bytes) -> Iterable[Expression]:
    """Decode a list of expressions."""
    while len(encoded) >= 4:
        length = int.from_bytes(encoded[:2], sys.byteorder)
        yield expression(encoded[4:length])
        encoded = encoded[(length + 3) & ~3 :]


def expression(encoded: bytes) -> Expression:
    """Decode one expression, as :mod:`knarr.linux.nft` encodes it."""
    attributes = parse_attrs(encoded)
    return Expression(text(attributes[1]), parse_attrs(attributes.get(2, b"")))


def is_match(step: Expression, name: str) -> bool:
    """Whether the expression is the iptables match ``name``."""
    return step.name == "match" and text(step.attributes[1]) == name


def number(value: bytes, signed: bool = False) -> int:
    """Decode a number in network byte order."""
    return int.from_bytes(value, "big", signed=signed)


def _comment(userdata: bytes) -> str:
    """Extract the comment from a rule's user data, which is a list of type-length-value entries."""
    while len(userdata) >= 2:
        kind, length = userdata[:2]
        if kind == 0:
            return userdata[2 : 2 + length].rstrip(b"\0").decode(errors="replace")
        userdata = userdata[2 + length :]
    return ""
