"""Finds connections between pods that network policies block. This module is pure (it does no I/O)."""

import json
from collections.abc import Iterator, Sequence
from shlex import quote
from typing import Any

from knarr.control.api.formats.selectors import from_message
from knarr.control.api.meta import ApiObject
from knarr.control.api.networking import builtin_peers
from knarr.control.api.networking.builtin_peers import DNS, DNS_NAMESPACE, DNS_PORT, NAME_LABEL
from knarr.control.api.networking.isolation import Isolation, isolate
from knarr.control.api.pods.annotations import NETWORK, NO_NETWORK
from knarr.control.controllers.network.target_ports import serves, target_port
from knarr.control.insight import addresses, remedies
from knarr.control.insight.checklist import Checklist, Issue
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import Finding, Step, because, count, join_names, namespace_flag, object_arg
from knarr.network import ranges
from knarr.protos.k8s import core_v1_pb2 as core

CLIENTS_MAX = 100
"""The maximum number of blocked client pods whose configuration is searched for the Service's name."""


def _isolation(cluster: ClusterView, namespace: str) -> Isolation | None:
    """Evaluate the network policies. Return None if that requires objects that the user may not list."""
    policies = cluster.nearby("networkpolicies", namespace)
    namespaces = cluster.visible("namespaces")
    peers = [peer for policy in policies for rule in policy.spec.ingress for peer in getattr(rule, "from")]
    peers += [peer for policy in policies for rule in policy.spec.egress for peer in rule.to]
    if cluster.visible("networkpolicies", namespace) is None:
        return None
    if any(peer.HasField("namespaceSelector") for peer in peers) and None in (namespaces, cluster.visible("pods")):
        return None
    return isolate(
        policies,
        cluster.nearby("pods", namespace) if policies else (),
        namespaces or (),
        cluster.visible("nodes") or (),
    )


def _has_own_address(pod: core.Pod) -> bool:
    return serves(pod) and "." in pod.status.podIP and not pod.spec.hostNetwork


def _denied_clients(
    clients: Sequence[core.Pod], target: core.Pod, protocol: str, port: int, isolation: Isolation
) -> list[core.Pod]:
    denied = isolation.denied_clients(ranges.number(target.status.podIP), protocol, port)
    return [
        pod for pod in clients if _has_own_address(pod) and ranges.contains(denied, ranges.number(pod.status.podIP))
    ]


def selecting(pod: core.Pod, direction: str, cluster: ClusterView) -> list[Any]:
    """The policies that isolate a pod for ``Ingress`` or ``Egress``."""
    policies = cluster.visible("networkpolicies", pod.metadata.namespace) or ()
    return [
        policy
        for policy in policies
        if direction in policy.spec.policyTypes and from_message(policy.spec.podSelector).matches(pod.metadata.labels)
    ]


def names(policies: Sequence[Any]) -> str:
    """Format policy names, such as "network policies a and b"."""
    return (
        f"network polic{'y' if len(policies) == 1 else 'ies'} {join_names([item.metadata.name for item in policies])}"
    )


def _describe(policy: ApiObject) -> tuple[str, str]:
    return (
        f"ctl describe {object_arg(policy)}{namespace_flag(policy)}",
        "show what it allows; ports are those of the pod",
    )


def denial(client: core.Pod, target: core.Pod, protocol: str, port: int, cluster: ClusterView) -> Finding | None:
    """Explain which network policies block a connection between two pods, or return None."""
    isolation = cluster.cached(_isolation, client.metadata.namespace)
    if isolation is None or not _has_own_address(target):
        return None
    if not _denied_clients([client], target, protocol, port, isolation):
        return None
    source = ranges.number(client.status.podIP)
    destination = ranges.number(target.status.podIP)
    if isolation.allows_egress(source, destination, protocol, port):  # so the target's side denies it
        direction = "ingress"
        policies = selecting(target, "Ingress", cluster)
    else:
        direction = "egress"
        policies = selecting(client, "Egress", cluster)
    if not policies:
        return None
    connection = f"{direction} from pod {client.metadata.name} to port {port} of pod {target.metadata.name}"
    return f"{connection} is not allowed by {names(policies)}", [_describe(policies[0])]


def check(checks: Checklist, service: core.Service, backends: Sequence[core.Pod], cluster: ClusterView) -> None:
    """Check which pods may connect to a Service. ``backends`` are some of its ready pods."""
    namespace = service.metadata.namespace
    isolation = cluster.cached(_isolation, namespace)
    backends = [pod for pod in backends if _has_own_address(pod)]
    if isolation is None:
        checks.skip("network policies", "you may not list them, or the pods and namespaces that they select")
        return
    checks.checked.append("network policies")
    if not backends or not (isolation.ingress or isolation.egress):
        return
    policies = selecting(backends[0], "Ingress", cluster)
    if all(_is_closed(selecting(pod, "Ingress", cluster)) for pod in backends):
        checks.issues.append(_closed_issue(service, policies))
        return
    selector = service.spec.selector.items()
    clients = [
        pod
        for pod in cluster.nearby("pods", namespace)
        if _has_own_address(pod) and not selector <= dict(pod.metadata.labels).items()
    ]
    for port in service.spec.ports:
        denied = clients
        protocol = port.protocol or "TCP"
        number = target_port(port, backends[0]) or 0
        for backend in backends:
            denied = _denied_clients(denied, backend, protocol, target_port(port, backend) or 0, isolation)
        client = next((pod for pod in denied[:CLIENTS_MAX] if _refers_to(pod, service, port.port, cluster)), None)
        openings = isolation.ingress_openings(ranges.number(backends[0].status.podIP))
        if client is not None and (finding := denial(client, backends[0], protocol, number, cluster)):
            checks.issues.append(
                Issue(f"is not reachable by a pod that is configured to use it: {finding[0]}", finding[1])
            )
        elif (
            policies
            and service.spec.clusterIP != "None"
            and not any(item.covers(protocol, number) for item in openings)
        ):
            text = f"is not reachable by any pod on port {port.port}: no rule of {names(policies)} matches both "
            # If only the client is missing, and no pod here could be it, then it may not have been started yet.
            is_early = _has_rule_for(number, policies) and all(pod.metadata.namespace != namespace for pod in clients)
            issue = Issue(f"{text}an existing pod and the target port {number}", [_describe(policies[0])])
            if is_early:
                checks.warnings.append(issue._replace(text=f"it {issue.text}"))
            else:
                checks.issues.append(issue)
        elif denied:
            text = (
                f"Network policies keep {len(denied)} of {count(len(clients), 'other pod')} from its port {port.port}: "
            )
            checks.reasons.append(because(f"{text}{join_names([pod.metadata.name for pod in denied])}."))


def _has_rule_for(port: int, policies: Sequence[Any]) -> bool:
    rules = (rule for policy in policies for rule in policy.spec.ingress)
    return any(not rule.ports or any(item.port.intVal == port for item in rule.ports) for rule in rules)


def _is_closed(policies: Sequence[Any]) -> bool:
    return bool(policies) and not any(policy.spec.ingress for policy in policies)


def _refers_to(pod: core.Pod, service: core.Service, port: int, cluster: ClusterView) -> bool:
    name = f"{service.metadata.name}.{service.metadata.namespace}"
    short = service.metadata.name if pod.metadata.namespace == service.metadata.namespace else name
    return any(
        address.host.partition(".svc")[0] in (name, short) and address.port in (0, port)
        for spec in pod.spec.containers
        for address in addresses.configured(pod, spec, cluster)
    )


def _closed_issue(service: core.Service, policies: Sequence[Any]) -> Issue:
    name = service.metadata.name
    text = f"is not reachable by any pod: network policy {policies[0].metadata.name} denies all ingress to its pods"
    spec = {"podSelector": {"matchLabels": dict(service.spec.selector)}, "ingress": [{"from": [{"podSelector": {}}]}]}
    manifest = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": f"to-{name}"}}
    command = f"echo {quote(json.dumps(manifest | {'spec': spec}))} | ctl create{namespace_flag(service)} -f -"
    return Issue(text, [(command, "allow traffic from this namespace, if that is intended")])


def check_dns_of_pod(checks: Checklist, pod: core.Pod, cluster: ClusterView) -> None:
    """Warn if a pod uses the cluster DNS, but its egress rules do not admit it."""
    policies = selecting(pod, "Egress", cluster)
    if policies and _uses_cluster_dns(pod):
        checks.warnings += _dns_warning(policies, cluster)


def check_dns_of_policy(checks: Checklist, policy: Any, pods: Sequence[core.Pod], cluster: ClusterView) -> None:
    """Warn if the pods that a network policy selects cannot reach the cluster DNS."""
    if "Egress" in policy.spec.policyTypes:
        checks.checked.append("DNS")
        for policies in [selecting(pod, "Egress", cluster) for pod in pods if _uses_cluster_dns(pod)]:
            checks.warnings += _dns_warning(policies, cluster)
        if not pods:
            checks.warnings += _dns_warning([policy], cluster)


def _uses_cluster_dns(pod: core.Pod) -> bool:
    has_pod_network = not pod.spec.hostNetwork and pod.metadata.annotations.get(NETWORK) != NO_NETWORK
    return has_pod_network and pod.spec.dnsPolicy.startswith("ClusterFirst")


def _dns_warning(policies: Sequence[Any], cluster: ClusterView) -> Iterator[Issue]:
    system = cluster.peek("namespaces", DNS_NAMESPACE)
    labels = {} if system is None else {DNS_NAMESPACE: system.metadata.labels}
    granted = (permission for policy in policies for permission in builtin_peers.permissions(policy, labels))
    if not builtin_peers.allows(granted, DNS, "UDP", DNS_PORT):
        text = f"DNS lookups fail: no egress rule of {names(policies)} allows UDP port 53 in kube-system"
        yield Issue(text, [_allow_dns(policies[0])])


def _allow_dns(policy: Any) -> Step:
    rule = {
        "to": [{"namespaceSelector": {"matchLabels": {NAME_LABEL: DNS_NAMESPACE}}}],
        "ports": [{"protocol": protocol, "port": DNS_PORT} for protocol in ("UDP", "TCP")],
    }
    if policy.spec.egress:
        return remedies.set_field(policy, "/spec/egress/-", rule, "allow DNS")
    return remedies.set_field(policy, "/spec/egress", [rule], "allow DNS")
