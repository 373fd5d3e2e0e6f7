"""The machines of a cluster on one page: their nodes, the members of the store, what is wrong, what to do. Pure."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from control.api import meta
from control.api.nodes import CONTROL_PLANE, is_ours, machine_of, release_of
from control.api.revocations import RETURNED
from control.api.times import human_duration
from raftstore.errors import DISK_FULL

HEADER = ("MACHINE", "NODE", "STATUS", "SINCE", "PODS", "VERSION", "ROLE", "STORE", "LAG", "REASON")
LAG_MAX = 5000
"""How many log entries a member may lack before it is worth a word. The leader keeps as many."""


@dataclass(frozen=True)
class Member:
    """The store's member beside an API server, as the server tells it."""

    id: int
    leader: int
    """0: it knows none."""
    term: int
    applied_index: int
    is_learner: bool = False
    errors: Sequence[str] = ()
    """The errors in its status."""

    @property
    def disk_trouble(self) -> str:
        """Its message while it waits for space; else empty."""
        return next((each for each in self.errors if each.startswith(DISK_FULL)), "")

    @property
    def is_apart(self) -> bool:
        """Whether the server uses an etcd cluster, and no member beside it."""
        return self.id == 0


@dataclass(frozen=True)
class Machine:
    """One machine: its node, if it has one, and its member of the store. None: it has none, or does not answer."""

    address: str
    node: Any = None
    is_control_plane: bool = False
    member: Member | None = None
    member_name: str = ""
    """The name of its member, if that is known."""
    is_unread: bool = False
    """Whether no API server listed the nodes. The machine may have one although ``node`` is None."""

    @property
    def name(self) -> str:
        """The name of its node, or else that of its member of the store, which is the same, or its address."""
        return str(self.node.metadata.name) if self.node is not None else self.member_name or self.address

    @property
    def is_ready(self) -> bool:
        """Whether its node is Ready."""
        return self.node is not None and meta.condition_is(self.node.status.conditions, "Ready")


def machines(
    nodes: Iterable[Any] | None, members: Mapping[str, Member | None], names: Mapping[str, str] | None = None
) -> list[Machine]:
    """All machines. ``members`` has the host of each known API server, with None for one that does not answer.

    ``names``: what the members at these hosts are called. ``nodes`` is None if they could not be read.
    """
    everyone, left = list[Machine](), dict(members)
    for node in sorted(nodes or (), key=lambda node: (machine_of(node), node.metadata.name)):
        address = machine_of(node)
        is_first = all(each.address != address for each in everyone)  # a machine may play several nodes
        role = is_first and (address in members or CONTROL_PLANE in node.metadata.labels)
        everyone.append(Machine(address, node, role, left.pop(address, None)))
    called = names or {}
    return everyone + [
        Machine(address, None, True, member, called.get(address, ""), nodes is None) for address, member in left.items()
    ]


def leader_of(everyone: Iterable[Machine]) -> Member | None:
    """The leader of the store. One that was cut off may still take itself for it, in an older term."""
    members = [each.member for each in everyone if each.member and not each.member.is_apart]
    leading = (member for member in members if member.leader == member.id)
    return max(leading, key=lambda member: member.term, default=None)


def rows(everyone: Sequence[Machine], now: float) -> list[tuple[str, ...]]:
    """The table, if there are several machines."""
    if len({each.address for each in everyone}) < 2:
        return []
    leader = leader_of(everyone)
    return [(*_node_cells(each, now), *_store_cells(each, leader), _reason(each)) for each in everyone]


def _node_cells(each: Machine, now: float) -> tuple[str, ...]:
    if each.node is None:
        return each.address, each.member_name or "-", "-", "-", "-", "-"
    ready = meta.find_condition(each.node.status.conditions, "Ready")
    since = human_duration(max(0.0, now - ready.lastTransitionTime.seconds)) if ready is not None else "-"
    state, release = "Ready" if each.is_ready else "NotReady", release_of(each.node) or "older"
    return each.address, each.name, state, since, each.node.spec.podCIDR, release


def _store_cells(each: Machine, leader: Member | None) -> tuple[str, str, str]:
    if not each.is_control_plane:
        return "node", "-", "-"
    if (member := each.member) is None:
        return "control-plane", "no answer", "-"
    if member.is_apart:
        return "control-plane", "etcd" if member.leader else "no leader", "-"
    if member.disk_trouble:
        return "control-plane", "disk full", "-"
    if leader is None or member.leader != leader.id:
        return "control-plane", "no leader", "-"
    state = "leader" if member is leader else "learner" if member.is_learner else "member"
    return "control-plane", state, str(max(leader.applied_index - member.applied_index, 0))


def _reason(each: Machine) -> str:
    ready = None if each.node is None else meta.find_condition(each.node.status.conditions, "Ready")
    return "" if ready is None or each.is_ready else str(ready.message)


def advice(everyone: Sequence[Machine]) -> Iterator[str]:
    """The faults of the cluster and their remedies, a sentence each."""
    planes = [each for each in everyone if each.is_control_plane]
    is_apart = any(each.member and each.member.is_apart for each in planes)
    yield from (_about_etcd if is_apart else _about_members)(planes)
    if any(each.is_unread for each in everyone):
        yield "no API server listed the nodes in time, so the table lacks them"
    if len({release_of(each.node) for each in everyone if each.node is not None and is_ours(each.node)}) > 1:
        yield (
            "the machines run different versions of knarr: install the same on all, and run 'ctl upgrade' on one after "
            "the other, control planes first"
        )
    for each in everyone:
        if not each.is_control_plane and each.node is not None and RETURNED in each.node.metadata.annotations:
            yield (
                f"node {each.name} was deleted, and has registered again with its old certificate. To accept that, run "
                f"'ctl annotate node {each.name} {RETURNED}-'; else 'ctl certificate revoke node/{each.name}'"
            )
        if not each.is_control_plane and not each.is_ready:
            yield (
                f"node {each.name} does not report that it is ready: 'ctl status' and 'ctl up' there help. If the "
                f"machine is lost for good, run 'ctl delete node {each.name}'"
            )


def _about_etcd(planes: Sequence[Machine]) -> Iterator[str]:
    """Control planes whose store is an etcd cluster. None needs another."""
    if any(each.member and not each.member.leader for each in planes):
        yield "etcd has no leader, so the cluster refuses changes: more than half of etcd's members must run"
    for each in planes:
        if each.member is None:
            yield _about_silent(each)


def _about_silent(plane: Machine, afterwards: str = "") -> str:
    """A control plane that does not answer here. It may be deleted only if its name is known."""
    start = f"{plane.name} does not answer: start it ('ctl up' there)"
    if plane.node is None and not plane.member_name:
        return start
    return f"{start}. If the machine is lost for good, run 'ctl delete node {plane.name}'{afterwards}"


def _about_members(planes: Sequence[Machine]) -> Iterator[str]:
    """Control planes with a member of the store each."""
    silent = [each for each in planes if each.member is None]
    leader = leader_of(planes)
    if planes and leader is None:
        names = " and ".join(each.name for each in silent) or "the control planes"
        yield (
            f"the store has no leader, so the cluster refuses changes: more than half of its {len(planes)} members "
            f"must run and reach each other. Start {names} ('ctl up' there), or check the network"
        )
        if len(silent) * 2 >= len(planes) > len(silent):
            survivor = next(each.name for each in planes if each.member)
            yield f"if {names} are lost for good and switched off, 'ctl recover' on {survivor} goes on without them"
    for each in planes:
        if each.member and each.member.disk_trouble:
            yield f"on {each.name}, {each.member.disk_trouble}: free some there"
    for each in silent if leader else ():
        yield _about_silent(each, ", and let another join as a control plane")
    for each in planes if leader else ():
        if each.member and each.member.disk_trouble:
            continue
        if each.member and leader and each.member.leader != leader.id:
            yield f"{each.name} is cut off from the other control planes: check the network between them"
        elif each.member and leader and leader.applied_index - each.member.applied_index > LAG_MAX:
            yield f"{each.name} is behind with its copy of the store: check the speed of its disk and network"
        elif each.member and each.member_name and each.node is None and not each.is_unread:
            yield f"{each.name} has a copy of the store, but no node at {each.address}: 'ctl up' there registers it"
    if len(planes) == 2 and not silent:
        yield "the cluster needs both of its control planes: let a third one join ('ctl token create --control-plane')"
