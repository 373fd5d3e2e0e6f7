"""Recognizes settings that work on knarr's nodes, and fail on many other clusters.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Mapping

from knarr.control.api.formats.selectors import from_message
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import networking_v1_pb2 as networking

DNS_NAMESPACE = {"kubernetes.io/metadata.name": "kube-system"}
DNS_POD = {"k8s-app": "kube-dns"}
DNS_PORT = 53


def uses_cluster_dns(pod: core.Pod) -> bool:
    """Return whether the pod uses the cluster DNS and is subject to NetworkPolicies."""
    return not pod.spec.hostNetwork and pod.spec.dnsPolicy.startswith("ClusterFirst")


def user_without_volume_access(pod: core.Pod) -> int:
    """Return a UID in the pod that could not write to a root-owned volume, or 0 if there is no such user."""
    context = pod.spec.securityContext
    # An init container might change the volume's owner.
    if context.HasField("fsGroup") or pod.spec.initContainers:
        return 0
    return max((spec.securityContext.runAsUser or context.runAsUser for spec in pod.spec.containers), default=0)


def admits_other_namespaces(policies: Iterable[networking.NetworkPolicy]) -> bool:
    """Whether an ingress rule may admit a client from another namespace, such as an ingress controller."""
    sources = (getattr(rule, "from") for policy in policies for rule in policy.spec.ingress)
    return any(
        not peers or any(peer.HasField("namespaceSelector") or peer.HasField("ipBlock") for peer in peers)
        for peers in sources
    )


def allows_dns(policies: Iterable[networking.NetworkPolicy], system: core.Namespace | None) -> bool:
    """Return whether any egress rule allows DNS queries to kube-dns. ``system`` is the kube-system Namespace."""
    labels = DNS_NAMESPACE | dict(system.metadata.labels if system is not None else {})
    return any(
        _allows_dns(rule, policy.metadata.namespace, labels) for policy in policies for rule in policy.spec.egress
    )


def _allows_dns(rule: networking.NetworkPolicyEgressRule, namespace: str, labels: Mapping[str, str]) -> bool:
    def has_port(port: networking.NetworkPolicyPort) -> bool:
        is_in_range = port.port.intVal <= DNS_PORT <= (port.endPort or port.port.intVal)
        return port.protocol == "UDP" and (not port.HasField("port") or port.port.strVal == "dns" or is_in_range)

    def has_peer(peer: networking.NetworkPolicyPeer) -> bool:
        if peer.HasField("ipBlock"):  # the addresses of another cluster are not known
            return bool(rule.ports) or (
                peer.ipBlock.cidr.endswith(("/0", "/8")) and not getattr(peer.ipBlock, "except")
            )
        if peer.HasField("podSelector") and not from_message(peer.podSelector).matches(DNS_POD):
            return False
        if peer.HasField("namespaceSelector"):
            return from_message(peer.namespaceSelector).matches(labels)
        return namespace == "kube-system"

    return (not rule.ports or any(map(has_port, rule.ports))) and (not rule.to or any(map(has_peer, rule.to)))
