"""Which egress rules admit the cluster DNS and the ingress controller, which are pods in Kubernetes."""

from typing import Any

import pytest

from knarr.control.api.networking.builtin_peers import CONTROLLER, DNS
from knarr.control.api.networking.isolation import isolate
from knarr.control.api.serialization.decode import from_json
from knarr.network import ranges
from knarr.protos.k8s.core_v1_pb2 import Namespace, Node, Pod

CONNECTIONS = {
    "udp": (DNS, "UDP", 53),
    "tcp": (DNS, "TCP", 53),
    "http": (CONTROLLER, "TCP", 80),
    "https": (CONTROLLER, "TCP", 443),
}
ALL = " ".join(CONNECTIONS)
KUBE_DNS = {"podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}}


def namespace(name: str) -> dict[str, Any]:
    return {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": name}}}


def allowed(*rules_of_policies: list[Any]) -> str:
    """Return the names of the connections that a pod with these policies may open."""
    head = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"namespace": "shop"}}
    spec = {"podSelector": {"matchLabels": {"app": "a"}}, "policyTypes": ["Egress"]}
    policies = [from_json(head | {"spec": spec | {"egress": rules}}) for rules in rules_of_policies]
    pods = [
        Pod(metadata={"namespace": "shop", "labels": {"app": app}}, status={"podIP": address})
        for app, address in (("a", "10.9.0.2"), ("unselected", "10.9.0.3"))
    ]
    shop = Namespace(metadata={"name": "shop", "labels": {"team": "shop"}})
    isolation = isolate(policies, pods, [shop], [Node(spec={"podCIDR": "10.9.0.0/24"})])
    denied = {name: isolation.denied_by_egress(*connection) for name, connection in CONNECTIONS.items()}
    assert set(denied.values()) <= {ranges.EMPTY, ranges.addresses(["10.9.0.2"])}
    return " ".join(name for name, clients in denied.items() if not clients)


@pytest.mark.parametrize(
    ("rule", "expected"),
    [
        ({}, ALL),
        ({"ports": [{"protocol": "UDP", "port": 53}]}, "udp"),
        ({"ports": [{"protocol": "TCP", "port": 50, "endPort": 100}]}, "tcp http"),
        ({"ports": [{"protocol": "TCP", "port": "https"}, {"protocol": "UDP", "port": "dns"}]}, "udp https"),
        ({"ports": [{"protocol": "TCP", "port": "metrics"}]}, ""),
        ({"ports": [{"protocol": "TCP"}]}, "tcp http https"),
        ({"to": [{"podSelector": {}}]}, ""),
        ({"to": [KUBE_DNS]}, ""),
        ({"to": [namespace("shop")]}, ""),
        ({"to": [{"namespaceSelector": {"matchLabels": {"team": "shop"}}}]}, ""),
        ({"to": [{"namespaceSelector": {}}]}, ALL),
        ({"to": [{"namespaceSelector": {}} | KUBE_DNS]}, "udp tcp"),
        ({"to": [namespace("kube-system") | KUBE_DNS]}, "udp tcp"),
        ({"to": [namespace("kube-system")], "ports": [{"protocol": "UDP", "port": 53}]}, "udp"),
        ({"to": [namespace("ingress-nginx")]}, "http https"),
        ({"to": [namespace("db")], "ports": [{"protocol": "TCP", "port": 5432}]}, ""),
        ({"to": [{"ipBlock": {"cidr": "0.0.0.0/0"}}]}, ALL),
        ({"to": [{"ipBlock": {"cidr": "0.0.0.0/0", "except": ["169.254.0.0/16"]}}]}, ALL),
        ({"to": [{"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"]}}]}, ""),
        ({"to": [{"ipBlock": {"cidr": "::/0"}}]}, ""),
        ({"to": [{"ipBlock": {"cidr": "10.96.0.10/32"}}], "ports": [{"protocol": "UDP", "port": 53}]}, "udp"),
    ],
)
def test_a_rule_admits_what_it_would_admit_in_kubernetes(rule: Any, expected: str) -> None:
    assert allowed([rule]) == expected


def test_policies_add_up() -> None:
    assert allowed([]) == ""
    assert (
        allowed([{"ports": [{"protocol": "UDP", "port": 53}]}], [], [{"to": [namespace("edge")]}]) == "udp http https"
    )
