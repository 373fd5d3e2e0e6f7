"""Decide whether egress rules admit the cluster DNS and the ingress controller.

In Kubernetes, both are pods in another namespace, so a client's egress rules apply to them. knarr serves them from the
node, so there are no pods for a rule to select. Instead, a rule admits them if it would admit the usual pods.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Iterator, Mapping

from knarr.control.api.formats.selectors import from_message
from knarr.network import ranges
from knarr.protos.k8s.networking_v1_pb2 import IPBlock, NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort

DNS, CONTROLLER = "DNS", "ingress controller"
NAME_LABEL = "kubernetes.io/metadata.name"
DNS_NAMESPACE = "kube-system"
DNS_POD = {"k8s-app": "kube-dns"}
DNS_PORT = 53
NAMED_PORTS = {
    (DNS, "UDP", "dns"): DNS_PORT,
    (DNS, "TCP", "dns-tcp"): DNS_PORT,
    (CONTROLLER, "TCP", "http"): 80,
    (CONTROLLER, "TCP", "https"): 443,
}
"""The names that the pods of CoreDNS and ingress-nginx give their ports."""
ALL_PORTS = (0, 65535)
USUAL_PODS = "10.244.0.0/16"

Labels = Mapping[str, Mapping[str, str]]
"""Maps the name of each namespace to its labels."""
Permission = tuple[str, str, int, int]
"""A server (``DNS`` or ``CONTROLLER``), a protocol, and the first and last port that a pod may connect to."""


def permissions(policy: NetworkPolicy, namespaces: Labels, pods: ranges.Ranges = ranges.EMPTY) -> Iterator[Permission]:
    """Yield what a policy's egress rules allow. ``pods`` holds the cluster's pod ranges, if they are known."""
    own = policy.metadata.namespace
    for rule in policy.spec.egress:
        if not rule.to or any(_selects_dns(peer, own, namespaces, bool(rule.ports), pods) for peer in rule.to):
            yield from _ports(DNS, rule.ports)
        if not rule.to or any(_selects_controller(peer, own, namespaces, pods) for peer in rule.to):
            yield from _ports(CONTROLLER, rule.ports)


def allows(granted: Iterable[Permission], server: str, protocol: str, port: int) -> bool:
    """Return whether one of the permissions covers a connection."""
    return any((name, kind) == (server, protocol) and first <= port <= last for name, kind, first, last in granted)


def _ports(server: str, ports: Iterable[NetworkPolicyPort]) -> Iterator[Permission]:
    for port in list(ports) or [NetworkPolicyPort(protocol="TCP"), NetworkPolicyPort(protocol="UDP")]:
        if not port.HasField("port"):
            yield server, port.protocol, *ALL_PORTS
        elif number := NAMED_PORTS.get((server, port.protocol, port.port.strVal), port.port.intVal):
            yield server, port.protocol, number, port.endPort or number


def _selects_dns(peer: NetworkPolicyPeer, own: str, namespaces: Labels, has_ports: bool, pods: ranges.Ranges) -> bool:
    if peer.HasField("ipBlock"):  # with a port, it may be the address of the DNS server in the user's next cluster
        return has_ports or _covers(peer.ipBlock, pods)
    if not from_message(peer.podSelector).matches(DNS_POD):
        return False
    if peer.HasField("namespaceSelector"):
        return from_message(peer.namespaceSelector).matches(_labels_of(DNS_NAMESPACE, namespaces))
    return own == DNS_NAMESPACE


def _selects_controller(peer: NetworkPolicyPeer, own: str, namespaces: Labels, pods: ranges.Ranges) -> bool:
    """Return whether a peer may include an ingress controller, whose namespace and labels differ between clusters."""
    if peer.HasField("ipBlock"):
        return _covers(peer.ipBlock, pods)
    selected_pods = from_message(peer.podSelector)
    is_only_dns = selected_pods.matches(DNS_POD) and not selected_pods.matches({})
    if is_only_dns or not peer.HasField("namespaceSelector"):
        return False
    selector = from_message(peer.namespaceSelector)
    names = {own, DNS_NAMESPACE, *namespaces}
    # The selector may match nothing, because the controller's namespace does not exist here.
    return {name for name in names if selector.matches(_labels_of(name, namespaces))} != {own}


def _labels_of(namespace: str, namespaces: Labels) -> dict[str, str]:
    return {NAME_LABEL: namespace, **namespaces.get(namespace, {})}


def addresses_of(block: IPBlock) -> ranges.Ranges:
    """Return the IPv4 addresses of an ``ipBlock``."""
    excepted = ranges.union(span for cidr in getattr(block, "except") for span in ranges.network(cidr))
    return ranges.without(ranges.network(block.cidr), excepted)


def _covers(block: IPBlock, pods: ranges.Ranges) -> bool:
    """Return whether an ``ipBlock`` includes every pod."""
    return not ranges.without(pods or ranges.network(USUAL_PODS), addresses_of(block))
