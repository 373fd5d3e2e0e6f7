"""Plan the rules that let our packets pass the firewalls of other programs, and find what still drops them.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from knarr.linux import nft
from knarr.linux.firewall.marks import BEFORE, MARK
from knarr.linux.firewall.packets import Packet
from knarr.linux.firewall.ruleset import Chain, Rule, Table
from knarr.linux.firewall.verdicts import first_drop

COMMENT_PREFIX = "knarr: "
"""The comment prefix that identifies knarr's firewall rules. The name of the rule's owner follows it."""
TABLE_PREFIX = "knarr_"
FIREWALLD = "firewalld"


@dataclass(frozen=True)
class Insert:
    """A step that inserts the accept rule before the rule whose handle is ``before``, or at the end if that is 0."""

    table: Table
    chain: str
    comment: str
    before: int


@dataclass(frozen=True)
class Delete:
    """A step that deletes a firewall rule, identified by its handle."""

    table: Table
    chain: str
    comment: str
    handle: int


@dataclass(frozen=True)
class Trust:
    """A step that asks firewalld to trust a bridge, since knarr may not edit firewalld's table.

    ``table`` is that table's handle.
    """

    device: str
    table: int


@dataclass(frozen=True)
class Distrust:
    """A step that removes a bridge from firewalld's trusted zone."""

    device: str


Step = Insert | Delete | Trust | Distrust


@dataclass(frozen=True)
class Obstacle:
    """A firewall chain that drops cluster traffic, with a description of the effect and a suggested fix."""

    consequence: str
    place: str
    remedy: str
    explanation: str = ""

    @property
    def problem(self) -> str:
        """The description of the obstacle, without the remedy."""
        text = f"{self.consequence}: {self.place} drops the packets"
        return f"{text} ({self.explanation})" if self.explanation else text

    def __str__(self) -> str:
        return f"{self.problem}. {self.remedy}"


def plan(tables: Iterable[Table], packets: Sequence[Packet], owner: str) -> list[Step]:
    """Return the rule changes that let ``packets`` pass, including the deletion of ``owner``'s obsolete rules.

    The accept rule goes right before the first rule that would drop one of the packets, so earlier deny rules still
    apply. Tables that are locked by another process are not changed. For firewalld's table, the plan asks firewalld to
    trust the bridge instead.
    """
    comment = COMMENT_PREFIX + owner
    steps: list[Step] = []
    for table, chain in filters(tables):
        others = [rule for rule in chain.rules if not is_knarr_rule(rule)]
        # Check them without the mark: a saved and restored copy of the accept rule must not count.
        unmarked = [replace(packet, mark=0) for packet in _packets_entering(table, chain, packets)]
        if chain.hook == nft.INPUT:  # the proxy cannot redirect every Service port, so the others must pass too
            unmarked = [replace(packet, is_translated=False) for packet in unmarked]
        drops = {packet: first_drop(table, chain, packet, others) for packet in unmarked}
        dropped = {packet: position for packet, position in drops.items() if position is not None}
        if not table.is_owned:
            steps += _reconcile_chain(table, chain, others, min(dropped.values(), default=None), comment)
        elif table.name == FIREWALLD:
            steps += (Trust(packet.bridge, table.handle) for packet in dropped if packet.bridge)
    return steps


def withdraw(tables: Iterable[Table], owner: str) -> list[Delete]:
    """Return the steps that delete all rules of ``owner``."""
    return [
        Delete(table, chain.name, rule.comment, rule.handle)
        for table, chain in filters(tables)
        for rule in reversed(chain.rules)  # deleting a legacy rule renumbers those after it
        if rule.comment == COMMENT_PREFIX + owner
    ]


def obstacles(tables: Iterable[Table], packets: Sequence[Packet]) -> list[Obstacle]:
    """Return the chains that still drop any of the marked ``packets``, taking existing accept rules into account."""
    blocking = (
        Obstacle(
            packet.consequence, f"chain {chain.name} of {table}", remedy(table, chain, packet), _explain(table, packet)
        )
        for table, chain in filters(tables)
        for packet in _packets_entering(table, chain, packets)
        if first_drop(table, chain, packet, chain.rules) is not None
    )
    return list(dict.fromkeys(blocking))


def _explain(table: Table, packet: Packet) -> str:
    if table.name == FIREWALLD and table.is_owned and packet.bridge:
        return f"knarr's request to trust {packet.bridge} has had no effect yet, and is repeated if firewall-cmd fails"
    return ""


def remedy(table: Table, chain: Chain, packet: Packet) -> str:
    """Return the command that an administrator can run to let the packet through the firewall."""
    if table.name == FIREWALLD and table.is_owned:
        to_trust = f"--zone=trusted --add-interface={packet.bridge}"
        what = to_trust if packet.bridge else "--add-port=30000-32767/tcp --add-port=30000-32767/udp"
        return f"Run: firewall-cmd --permanent {what} && firewall-cmd --reload"
    if table.is_legacy:
        return f"Run: iptables-legacy -I {chain.name} -m mark --mark {MARK:#x}/{MARK:#x} -j ACCEPT"
    where = f"{str(table).removeprefix('table ')} {chain.name}"
    return f"Run: nft insert rule {where} meta mark and {MARK:#x} == {MARK:#x} accept"


def filters(tables: Iterable[Table]) -> Iterator[tuple[Table, Chain]]:
    """Yield other programs' filter chains that run after knarr has marked a packet."""
    for table in tables:
        if table.name.startswith(TABLE_PREFIX):
            continue
        for chain in table.chains.values():
            if chain.hook in (nft.INPUT, nft.FORWARD, nft.OUTPUT) and chain.priority > BEFORE:
                yield table, chain


def is_knarr_rule(rule: Rule) -> bool:
    """Whether the rule belongs to a knarr cluster on this host."""
    return rule.comment.startswith(COMMENT_PREFIX)


def _packets_entering(table: Table, chain: Chain, packets: Iterable[Packet]) -> Iterator[Packet]:
    return (
        packet for packet in packets if packet.hook == chain.hook and table.family in (nft.NFPROTO_INET, packet.family)
    )


def _reconcile_chain(
    table: Table, chain: Chain, others: Sequence[Rule], position: int | None, comment: str
) -> Iterator[Insert | Delete]:
    """Yield steps that put knarr's accept rule before ``others[position]``, or remove it if ``position`` is None."""
    own_rules = [rule for rule in chain.rules if rule.comment == comment]
    if len(own_rules) == 1 and position == sum(
        not is_knarr_rule(rule) for rule in chain.rules[: chain.rules.index(own_rules[0])]
    ):
        return
    for rule in reversed(own_rules):
        yield Delete(table, chain.name, comment, rule.handle)
    if position is not None:
        yield Insert(table, chain.name, comment, others[position].handle if position < len(others) else 0)


def remaining_obstacles(tables: Iterable[Table], packets: Sequence[Packet]) -> list[Obstacle]:
    """Return the obstacles that will remain for ``packets`` after all steps of :func:`plan`."""
    owned = [table for table in tables if table.is_owned]
    by_firewalld = [table for table in owned if table.name == FIREWALLD]
    others = [table for table in owned if table.name != FIREWALLD]
    return [*obstacles(others, packets), *obstacles(by_firewalld, [packet for packet in packets if not packet.bridge])]
