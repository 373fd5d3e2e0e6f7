"""Network policies, compared connection by connection with a naive model of the Kubernetes reference."""

from ipaddress import ip_address, ip_network

import hypothesis.strategies as st
import pytest
from hypothesis import given, settings

from knarr.control.api.codec import from_json
from knarr.control.api.networking.isolation import Evaluation, isolate
from knarr.network import ranges

NAMESPACE_LABELS = {"a": {"team": "x"}, "b": {"team": "y"}}
NAMED = {"http": [80, 81], "dns": [53]}  # a named port has a different number on each kind of pod
PORTS = [53, 80, 81, 8080]


def make_pod(number, namespace, app, kind):
    ports = [
        {"name": "http", "containerPort": NAMED["http"][kind]},
        {"name": "dns", "containerPort": 53, "protocol": "UDP"},
    ]
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": f"p{number}", "namespace": namespace, "labels": {"app": app}},
        "spec": {"containers": [{"name": "c", "image": "i", "ports": ports}]},
        "status": {"phase": "Running", "podIP": f"10.244.0.{number + 2}"},
    }


PODS = [
    make_pod(number, space, app, kind)
    for number, (space, app, kind) in enumerate(
        (space, app, kind) for space in NAMESPACE_LABELS for app in ("web", "db") for kind in (0, 1)
    )
]
OUTSIDE = ["192.0.2.7", "192.0.2.200"]
NAMESPACES = [
    {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": namespace_labels}}
    for name, namespace_labels in NAMESPACE_LABELS.items()
]

labels = st.sampled_from([{}, {"matchLabels": {"app": "web"}}, {"matchLabels": {"app": "db"}}])
spaces = st.sampled_from([{}, {"matchLabels": {"team": "x"}}])
blocks = st.sampled_from(
    [
        {"cidr": "0.0.0.0/0", "except": ["10.244.0.0/16"]},
        {"cidr": "192.0.2.0/24", "except": ["192.0.2.128/25"]},
        {"cidr": "10.244.0.2/31"},
    ]
)
peers = st.one_of(
    st.fixed_dictionaries({"podSelector": labels}),
    st.fixed_dictionaries({"namespaceSelector": spaces}),
    st.fixed_dictionaries({"namespaceSelector": spaces, "podSelector": labels}),
    st.fixed_dictionaries({"ipBlock": blocks}),
)
ports = st.sampled_from(
    [
        {"protocol": "TCP"},
        {"protocol": "TCP", "port": 80},
        {"protocol": "TCP", "port": 80, "endPort": 8080},
        {"protocol": "TCP", "port": "http"},
        {"protocol": "UDP", "port": "dns"},
    ]
)


def rules(side):
    return st.lists(
        st.fixed_dictionaries({}, optional={side: st.lists(peers, max_size=2), "ports": st.lists(ports, max_size=2)}),
        max_size=2,
    )


policies = st.lists(
    st.builds(
        lambda space, selector, types, ingress, egress: {
            "apiVersion": "networking.k8s.io/v1",
            "kind": "NetworkPolicy",
            "metadata": {"name": "p", "namespace": space},
            "spec": {"podSelector": selector, "policyTypes": types, "ingress": ingress, "egress": egress},
        },
        st.sampled_from(list(NAMESPACE_LABELS)),
        labels,
        st.sampled_from([["Ingress"], ["Egress"], ["Ingress", "Egress"]]),
        rules("from"),
        rules("to"),
    ),
    max_size=4,
)


def selects(selector, actual):
    return selector.get("matchLabels", {}).items() <= actual.items()


def is_peer(peer, address, pod, namespace):
    if "ipBlock" in peer:
        block = peer["ipBlock"]
        inside = [ip_address(address) in ip_network(cidr) for cidr in (block["cidr"], *block.get("except", []))]
        return inside[0] and not any(inside[1:])
    if pod is None:
        return False
    pod_namespace = pod["metadata"]["namespace"]
    in_space = (
        selects(peer["namespaceSelector"], NAMESPACE_LABELS[pod_namespace])
        if "namespaceSelector" in peer
        else pod_namespace == namespace
    )
    return in_space and selects(peer.get("podSelector", {}), pod["metadata"]["labels"])


def is_port(port, protocol, number, pod):
    if port["protocol"] != protocol:
        return False
    rule_port = port.get("port", number)
    if isinstance(rule_port, str):
        declared = pod["spec"]["containers"][0]["ports"] if pod else []
        return any(
            d["name"] == rule_port and (d.get("protocol", "TCP"), d["containerPort"]) == (protocol, number)
            for d in declared
        )
    return rule_port <= number <= port.get("endPort", rule_port)


def allows(all_policies, type_, side, pod, other_address, other, target, protocol, number):
    """Whether the policies allow ``pod`` to receive from, or send to, the other party."""
    selecting = [
        p for p in all_policies
        if pod and p["metadata"]["namespace"] == pod["metadata"]["namespace"]
        and selects(p["spec"]["podSelector"], pod["metadata"]["labels"]) and type_ in p["spec"]["policyTypes"]
    ]  # fmt: skip
    return not selecting or any(
        (
            not rule.get(side)
            or any(is_peer(p, other_address, other, policy["metadata"]["namespace"]) for p in rule[side])
        )
        and (not rule.get("ports") or any(is_port(port, protocol, number, target) for port in rule["ports"]))
        for policy in selecting
        for rule in policy["spec"][type_.lower()]
    )


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(policies)
def test_the_blocked_clients_are_those_of_the_reference_model(found):
    isolation = isolate(*([from_json(obj) for obj in objects] for objects in (found, PODS, NAMESPACES)), [])
    by_address = {pod["status"]["podIP"]: pod for pod in PODS}
    for target in PODS:
        address = target["status"]["podIP"]
        for protocol, number in [*(("TCP", port) for port in PORTS), ("UDP", 53)]:
            denied = isolation.denied_clients(ranges.number(address), protocol, number)
            for client in [*by_address, *OUTSIDE]:
                sender = by_address.get(client)
                open_ = allows(found, "Ingress", "from", target, client, sender, target, protocol, number) and allows(
                    found, "Egress", "to", sender, address, target, target, protocol, number
                )
                assert ranges.contains(denied, ranges.number(client)) is not open_, (client, address, protocol, number)


@pytest.mark.slow
@settings(max_examples=50, deadline=None)
@given(policies, st.lists(st.tuples(st.integers(2, 5), st.none() | st.sampled_from(PODS)), max_size=8))
def test_an_updated_evaluation_equals_a_new_one(found, changes):
    found, namespaces = ([from_json(obj) for obj in objects] for objects in (found, NAMESPACES))
    evaluation = Evaluation(found, [], namespaces, [])
    pods = {}
    for number, template in changes:
        address = f"10.244.0.{number}"
        pods[address] = template and from_json({**template, "status": {"podIP": address}})
        before = evaluation.result()
        is_affected = evaluation.update({ranges.number(address): pods[address]})
        updated, fresh = evaluation.result(), isolate(found, filter(None, pods.values()), namespaces, [])
        assert is_affected or updated == before
        assert (updated.holders, updated.permissions) == (fresh.holders, fresh.permissions)
        for target in map(ranges.number, (*pods, *OUTSIDE)):
            for port in PORTS:
                assert updated.denied_clients(target, "TCP", port) == fresh.denied_clients(target, "TCP", port)


def test_an_isolated_pod_reaches_its_own_additional_node_but_no_other():
    spec = {"podSelector": {}, "policyTypes": ["Ingress", "Egress"]}
    deny = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"namespace": "a"}, "spec": spec}
    nodes = [
        {
            "apiVersion": "v1",
            "kind": "Node",
            "metadata": {"name": f"n{number}"},
            "spec": {"podCIDR": f"10.244.{number}.0/24"},
            "status": {"addresses": [{"type": "InternalIP", "address": f"10.244.{number}.254"}]},
        }
        for number in (0, 1)
    ]
    pod = from_json(PODS[0])
    pod.spec.nodeName = "n0"
    isolation = isolate([from_json(deny)], [pod], map(from_json, NAMESPACES), map(from_json, nodes))

    def is_open(client, server):
        return not ranges.contains(isolation.denied_clients(ranges.number(server), "TCP", 80), ranges.number(client))

    assert [is_open("10.244.0.2", server) for server in ("10.244.0.254", "10.244.1.254", "10.244.0.3")] == [1, 0, 0]
    assert [is_open(client, "10.244.0.2") for client in ("10.244.0.254", "10.244.0.1", "10.244.0.3")] == [1, 1, 0]


def test_nodes_are_allowed_and_host_network_or_finished_pods_are_ignored():
    deny = from_json(
        {
            "apiVersion": "networking.k8s.io/v1",
            "kind": "NetworkPolicy",
            "metadata": {"name": "deny", "namespace": "a"},
            "spec": {"podSelector": {}, "policyTypes": ["Ingress"]},
        }
    )
    node = from_json(
        {
            "apiVersion": "v1",
            "kind": "Node",
            "metadata": {"name": "n"},
            "status": {
                "addresses": [{"type": "InternalIP", "address": "192.0.2.1"}, {"type": "Hostname", "address": "n"}]
            },
        }
    )
    web, finished, host_network = (from_json(pod) for pod in PODS[:3])
    finished.status.phase = "Succeeded"
    host_network.spec.hostNetwork = True
    host_network.status.podIP = "192.0.2.1"
    isolation = isolate(
        [deny], [web, finished, host_network], map(from_json, NAMESPACES), [node], ranges.network("127.0.0.0/8")
    )
    assert set(isolation.ingress) == {ranges.number("10.244.0.2")}
    denied = isolation.denied_clients(ranges.number("10.244.0.2"), "TCP", 80)
    assert [ranges.contains(denied, ranges.number(client)) for client in ("192.0.2.1", "127.0.0.1", "192.0.2.7")] == [
        0,
        0,
        1,
    ]


def test_named_ports_are_found_in_sidecars_but_not_in_other_init_containers():
    rule = {"ports": [{"protocol": "TCP", "port": name} for name in ("metrics", "setup")]}
    spec = {"podSelector": {}, "policyTypes": ["Ingress", "Egress"], "ingress": [rule], "egress": [rule]}
    head = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"namespace": "a"}}
    server, client = map(from_json, PODS[:2])
    server.spec.initContainers.add(name="sidecar", restartPolicy="Always").ports.add(name="metrics", containerPort=9090)
    server.spec.initContainers.add(name="init").ports.add(name="setup", containerPort=9091)
    isolation = isolate([from_json({**head, "spec": spec})], [server, client], map(from_json, NAMESPACES), [])
    target, source = (ranges.number(pod.status.podIP) for pod in (server, client))
    assert not ranges.contains(isolation.denied_clients(target, "TCP", 9090), source)
    assert ranges.contains(isolation.denied_clients(target, "TCP", 9091), source)
