"""Summarizes the hosts of a cluster: their nodes, their store members, and problems with their remedies.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from knarr.control.api import meta
from knarr.control.api.cluster.nodes import CONTROL_PLANE, host_address, release_of, runs_knarr_kubelet
from knarr.control.api.formats.times import human_duration
from knarr.control.api.security.revocations import RETURNED
from knarr.raftstore.errors import DISK_FULL

HEADER = ("MACHINE", "NODE", "STATUS", "SINCE", "PODS", "VERSION", "ROLE", "STORE", "LAG", "REASON")
LAG_MAX = 5000
"""How many log entries a store member may fall behind the leader before ``ctl status`` warns."""


@dataclass(frozen=True)
class Member:
    """The status of a store member, as reported by the API server on the same host."""

    id: int
    leader: int
    """The ID of the Raft leader, or 0 if this member knows of no leader."""
    term: int
    applied_index: int
    is_learner: bool = False
    errors: Sequence[str] = ()
    """The error messages that the member reports."""
    is_reported: bool = True
    """Whether the other fields hold real values. They do not for kube-apiserver, which reports no store status."""

    @property
    def disk_trouble(self) -> str:
        """The "disk full" error that this member reports, or an empty string if it reports none."""
        return next((error for error in self.errors if error.startswith(DISK_FULL)), "")

    @property
    def has_external_store(self) -> bool:
        """Whether the server uses an external etcd cluster instead of a local member."""
        return self.id == 0


@dataclass(frozen=True)
class Machine:
    """A host with its node and its store member. Either is None if the host has none or does not respond."""

    address: str
    node: Any = None
    is_control_plane: bool = False
    member: Member | None = None
    member_name: str = ""
    """The name of the host's store member, or an empty string if it is unknown."""
    is_node_unknown: bool = False
    """Whether the list of nodes could not be fetched, in which case ``node`` is None even if a node exists."""

    @property
    def name(self) -> str:
        """The host's node name, falling back to its store member's name and then to its address."""
        return str(self.node.metadata.name) if self.node is not None else self.member_name or self.address

    @property
    def is_ready(self) -> bool:
        """Whether the host's node is Ready."""
        return self.node is not None and meta.condition_is(self.node.status.conditions, "Ready")


def machines(
    nodes: Iterable[Any] | None, members: Mapping[str, Member | None], names: Mapping[str, str] | None = None
) -> list[Machine]:
    """Match nodes with store members by IP address, and return the resulting list of hosts.

    ``members`` and ``names`` are keyed by address, and an unresponsive member is None. ``nodes`` is None if the nodes
    could not be listed.
    """
    hosts = list[Machine]()
    remaining = dict(members)
    for node in sorted(nodes or (), key=lambda node: (host_address(node), node.metadata.name)):
        address = host_address(node)
        is_first = all(host.address != address for host in hosts)  # a host may run several nodes
        role = is_first and (address in members or CONTROL_PLANE in node.metadata.labels)
        hosts.append(Machine(address, node, role, remaining.pop(address, None)))
    member_names = names or {}
    return hosts + [
        Machine(address, None, True, member, member_names.get(address, ""), nodes is None)
        for address, member in remaining.items()
    ]


def leader_of(hosts: Iterable[Machine]) -> Member | None:
    """Return the store's leader, if any. If several members claim to lead, the highest term wins."""
    members = [host.member for host in hosts if host.member and not host.member.has_external_store]
    leading = (member for member in members if member.leader == member.id)
    return max(leading, key=lambda member: member.term, default=None)


def rows(hosts: Sequence[Machine], now: float) -> list[tuple[str, ...]]:
    """Return the rows of the hosts table in ``ctl status``, or an empty list for a single-host cluster."""
    if len({host.address for host in hosts}) < 2:
        return []
    leader = leader_of(hosts)
    return [(*_node_cells(host, now), *_store_cells(host, leader), _reason(host)) for host in hosts]


def _node_cells(host: Machine, now: float) -> tuple[str, ...]:
    if host.node is None:
        return host.address, host.member_name or "-", "-", "-", "-", "-"
    ready = meta.find_condition(host.node.status.conditions, "Ready")
    since = human_duration(max(0.0, now - ready.lastTransitionTime.seconds)) if ready is not None else "-"
    state = "Ready" if host.is_ready else "NotReady"
    release = release_of(host.node) or "older"
    return host.address, host.name, state, since, host.node.spec.podCIDR, release


def _store_cells(host: Machine, leader: Member | None) -> tuple[str, str, str]:
    if not host.is_control_plane:
        return "node", "-", "-"
    if (member := host.member) is None:
        return "control-plane", "no response", "-"
    if not member.is_reported:
        return "control-plane", "-", "-"
    if member.has_external_store:
        return "control-plane", "etcd" if member.leader else "no leader", "-"
    if member.disk_trouble:
        return "control-plane", "disk full", "-"
    if leader is None or member.leader != leader.id:
        return "control-plane", "no leader", "-"
    if member is leader:
        state = "leader"
    elif member.is_learner:
        state = "learner"
    else:
        state = "member"
    return "control-plane", state, str(max(leader.applied_index - member.applied_index, 0))


def _reason(host: Machine) -> str:
    ready = None if host.node is None else meta.find_condition(host.node.status.conditions, "Ready")
    return "" if ready is None or host.is_ready else str(ready.message)


def advice(hosts: Sequence[Machine]) -> Iterator[str]:
    """Yield one sentence for each problem of the cluster, including how to fix it."""
    planes = [host for host in hosts if host.is_control_plane]
    is_external = any(plane.member and plane.member.has_external_store for plane in planes)
    yield from (_etcd_problems if is_external else _member_problems)(planes)
    if any(host.is_node_unknown for host in hosts):
        yield "no API server listed the nodes in time, so the table lacks them"
    if len({release_of(host.node) for host in hosts if host.node is not None and runs_knarr_kubelet(host.node)}) > 1:
        yield (
            "the hosts run different versions of knarr: install the same version on all, and run 'ctl upgrade' on one "
            "at a time, control planes first"
        )
    for host in hosts:
        if not host.is_control_plane and host.node is not None and RETURNED in host.node.metadata.annotations:
            yield (
                f"node {host.name} was deleted, and has registered again with its old certificate. To accept that, run "
                f"'ctl annotate node {host.name} {RETURNED}-'; otherwise 'ctl certificate revoke node/{host.name}'"
            )
        if not host.is_control_plane and not host.is_ready:
            yield (
                f"node {host.name} is not ready: run 'ctl status' and 'ctl up' there. If the "
                f"host is permanently lost, run 'ctl delete node {host.name}'"
            )


def _etcd_problems(planes: Sequence[Machine]) -> Iterator[str]:
    """Yield a message for each problem of a cluster that uses an external etcd."""
    if any(plane.member and not plane.member.leader for plane in planes):
        yield "etcd has no leader, so the cluster refuses changes: more than half of etcd's members must run"
    for plane in planes:
        if plane.member is None:
            yield _unreachable_advice(plane)


def _unreachable_advice(plane: Machine, next_step: str = "") -> str:
    """Return advice on how to restart or remove an unreachable control plane."""
    start = f"{plane.name} does not respond: start it ('ctl up' there)"
    if plane.node is None and not plane.member_name:
        return start
    return f"{start}. If the host is permanently lost, run 'ctl delete node {plane.name}'{next_step}"


def _member_problems(planes: Sequence[Machine]) -> Iterator[str]:
    """Yield a message for each problem of the built-in store's members."""
    unreachable = [plane for plane in planes if plane.member is None]
    leader = leader_of(planes)
    if planes and leader is None:
        names = " and ".join(plane.name for plane in unreachable) or "the control planes"
        yield (
            f"the store has no leader, so the cluster refuses changes: more than half of its {len(planes)} members "
            f"must run and reach each other. Start {names} ('ctl up' there), or check the network"
        )
        if len(unreachable) * 2 >= len(planes) > len(unreachable):
            survivor = next(plane.name for plane in planes if plane.member)
            yield f"if {names} are permanently lost and powered off, 'ctl recover' on {survivor} continues without them"
    for plane in planes:
        if plane.member and plane.member.disk_trouble:
            yield f"on {plane.name}, {plane.member.disk_trouble}"
    if leader:
        for plane in unreachable:
            yield _unreachable_advice(plane, ", and join another host as a control plane")
        for plane in planes:
            if not plane.member or plane.member.disk_trouble:
                continue
            if plane.member.leader != leader.id:
                yield f"{plane.name} is cut off from the other control planes: check the network between them"
            elif leader.applied_index - plane.member.applied_index > LAG_MAX:
                yield f"the store member on {plane.name} is lagging: check the speed of its disk and network"
            elif plane.member_name and plane.node is None and not plane.is_node_unknown:
                remedy = "'ctl up' there registers it"
                yield f"{plane.name} has a copy of the store, but no node at {plane.address}: {remedy}"
    if len(planes) == 2 and not unreachable:
        yield "the cluster needs both of its control planes: join a third one ('ctl token create --control-plane')"
