"""Describe network policies: the traffic that they allow in each direction."""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from knarr.control.api.describers.common import Lines, head, indent_lines, local
from knarr.control.api.printers.common import NONE, selector

if TYPE_CHECKING:
    from knarr.protos.k8s import core_v1_pb2 as core
    from knarr.protos.k8s.networking_v1_pb2 import (
        NetworkPolicy,
        NetworkPolicyEgressRule,
        NetworkPolicyIngressRule,
        NetworkPolicyPeer,
        NetworkPolicyPort,
    )

ALL_PODS = f"{NONE} (Allowing the specific traffic to all pods in this namespace)"
RULE = "-" * 10


def describe_network_policy(policy: NetworkPolicy, recent_events: Sequence[core.Event] | None, now_s: float) -> Lines:
    """Describe a NetworkPolicy. Events are omitted."""
    spec = policy.spec
    pod_selector = selector(policy.spec.podSelector)
    created = local(policy.metadata.creationTimestamp.seconds, "%Y-%m-%d %H:%M:%S %z %Z")
    return [
        *head(policy, f"Created on:\t{created}"),
        "Spec:",
        f"  PodSelector:     {ALL_PODS if pod_selector == NONE else pod_selector}",
        *indent_lines(1, _side("Ingress", "From", "source", spec.ingress, is_on="Ingress" in spec.policyTypes)),
        *indent_lines(1, _side("Egress", "To", "destination", spec.egress, is_on="Egress" in spec.policyTypes)),
        f"  Policy Types: {', '.join(spec.policyTypes)}",
    ]


def _side(
    name: str, peers: str, end: str, rules: Sequence[NetworkPolicyIngressRule | NetworkPolicyEgressRule], is_on: bool
) -> Iterator[str]:
    direction = name.lower()
    if not is_on:
        yield f"Not affecting {direction} traffic"
        return
    yield f"Allowing {direction} traffic:"
    if not rules:
        yield f"  {NONE} (Selected pods are isolated for {direction} connectivity)"
    for number, rule in enumerate(rules):
        if number:
            yield f"  {RULE}"
        yield from indent_lines(1, [*map(_port, rule.ports)] or ["To Port: <any> (traffic allowed to all ports)"])
        selected_peers = getattr(rule, peers.lower())
        if not selected_peers:
            yield f"  {peers}: <any> (traffic not restricted by {end})"
        for peer in selected_peers:
            yield f"  {peers}:"
            yield from indent_lines(2, _peer(peer))


def _port(port: NetworkPolicyPort) -> str:
    if not port.HasField("port"):
        return f"To Port: <any>/{port.protocol}"
    number = port.port.strVal if port.port.type else port.port.intVal
    if port.endPort:
        return f"To Port Range: {number}-{port.endPort}/{port.protocol}"
    return f"To Port: {number}/{port.protocol}"


def _peer(peer: NetworkPolicyPeer) -> Iterator[str]:
    if peer.HasField("namespaceSelector"):
        yield f"NamespaceSelector: {selector(peer.namespaceSelector)}"
    if peer.HasField("podSelector"):
        yield f"PodSelector: {selector(peer.podSelector)}"
    if peer.HasField("ipBlock"):
        yield "IPBlock:"
        yield f"  CIDR: {peer.ipBlock.cidr}"
        yield f"  Except: {', '.join(getattr(peer.ipBlock, 'except'))}"
