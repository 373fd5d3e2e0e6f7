"""Hosts that run several nodes: each node's pods get the backends that Kubernetes chooses for that node."""

import random

import pytest
from google.protobuf import text_format

from knarr.network import ranges
from knarr.protos.k8s.core_v1_pb2 import Service
from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice
from knarr.proxy.executors import kernel_supports
from knarr.proxy.kernel.client_groups import client_groups
from knarr.proxy.planning.balancer import Balancer
from knarr.proxy.planning.multinode import (
    LocalNode,
    count_ready_by_node,
    plan_local_listeners,
    plan_node_ports,
    without_kernel,
)
from knarr.proxy.planning.services import Listener, plan_outside

NODES = [
    LocalNode("a", "north", "10.244.0.0/24"),
    LocalNode("b", "south", "10.244.1.0/24"),
    LocalNode("c", "south", "10.244.2.0/24"),
]


def slices(*endpoints: tuple[str, str], hints: str = "") -> list[EndpointSlice]:
    """One endpoint per node, with the zone that its hint names."""
    text = "ports { port: 80 } "
    for number, (node, zone) in enumerate(endpoints):
        hint = f'hints {{ forZones {{ name: "{zone}" }} }}' if hints else ""
        hint = hint.replace("} }", f'}} forNodes {{ name: "{node}" }} }}') if hints == "node" else hint
        text += f'endpoints {{ addresses: "10.244.{number}.2" nodeName: "{node}" {hint} }} '
    return [text_format.Parse(text, EndpointSlice())]


def plan(text: str, endpoints: list[EndpointSlice], sites: list[LocalNode] = NODES) -> Listener:
    web = text_format.Parse(f'spec {{ clusterIP: "10.96.0.1" ports {{ port: 80 }} {text} }}', Service())
    (listener,) = plan_local_listeners(web, endpoints, None, sites)
    return listener


def backends_for(listener: Listener, client: str) -> set[str]:
    """The backends that a client gets."""
    balancer = Balancer(lambda: 0.0, random.Random(1))
    balancer.update(listener.backends)
    return {slot.backend.node for slot in (balancer.pick(client) for _ in range(9)) if slot is not None}


LOCAL = 'internalTrafficPolicy: "Local"'


@pytest.mark.parametrize(
    ("text", "endpoints", "expected"),
    [
        ("", slices(("a", ""), ("b", "")), ["ab", "ab", "ab"]),
        (LOCAL, slices(("a", ""), ("b", "")), ["a", "b", ""]),
        (LOCAL, slices(("b", "")), ["", "b", ""]),
        ("", slices(("a", "north"), ("b", "south"), hints="zone"), ["a", "b", "b"]),
        ("", slices(("a", "north"), ("b", "south"), ("c", "south"), hints="zone"), ["a", "bc", "bc"]),
        ("", slices(("a", "north"), ("b", "south"), ("c", "south"), hints="node"), ["a", "b", "c"]),
        ("", slices(("b", "south"), hints="node"), ["b", "b", "b"]),
    ],
)
def test_pods_of_each_node_get_their_own_backends(
    text: str, endpoints: list[EndpointSlice], expected: list[str]
) -> None:
    listener = plan(text, endpoints)
    assert [backends_for(listener, f"10.244.{number}.9") for number in range(3)] == [set(nodes) for nodes in expected]
    everywhere = {endpoint.nodeName for endpoint in endpoints[0].endpoints}
    assert backends_for(listener, "10.96.0.1") == everywhere  # the host itself belongs to all of its nodes
    assert kernel_supports(listener, ranges.network("10.244.0.0/16"))
    for number, nodes in enumerate(expected):
        client = ranges.number(f"10.244.{number}.9")
        (group,) = (group for group in client_groups(listener) if ranges.contains([group.span], client))
        assert {backend.node for backend in group.backends} == set(nodes)


def test_a_thousand_nodes_without_pods_cost_two_plans(monkeypatch: pytest.MonkeyPatch) -> None:
    import knarr.proxy.planning.multinode as module

    planned = []
    real = module.plan_listeners
    monkeypatch.setattr(module, "plan_listeners", lambda *args, **more: planned.append(1) or real(*args, **more))
    hollow = [LocalNode(f"hollow-{number}") for number in range(1000)]
    assert backends_for(plan(LOCAL, slices(("a", "")), [NODES[0], *hollow]), "10.244.0.9") == {"a"}
    assert len(planned) == 2


ADDRESSED = [
    LocalNode("a", pods="10.244.0.0/24", address="192.0.2.2"),
    LocalNode("b", pods="10.244.1.0/24", address="10.244.1.254"),
]
LOCAL_NODE_PORT = text_format.Parse(
    'spec { type: "NodePort" externalTrafficPolicy: "Local" ports { port: 80 nodePort: 30080 } }', Service()
)


def plan_external(pods: list[EndpointSlice]) -> list[Listener]:
    outside = plan_outside(LOCAL_NODE_PORT, pods, None, {"a", "b"})
    return plan_node_ports(outside, LOCAL_NODE_PORT, pods, None, ADDRESSED)


def test_another_computer_reaches_only_the_pods_of_the_node_that_it_asks() -> None:
    pods = slices(("b", ""))
    remote = {item.address: [pod.node for pod in item.backends] for item in plan_external(pods) if not item.node_pods}
    assert remote == {"0.0.0.0": [], "10.244.1.254": ["b"]}
    assert count_ready_by_node(LOCAL_NODE_PORT, pods, None, ADDRESSED) == {"0.0.0.0": 0, "10.244.1.1": 1}


@pytest.mark.parametrize(
    ("client", "at_first", "at_second"),
    [("198.51.100.2", "a", "b"), ("127.0.0.1", "ab", "b"), ("10.244.0.9", "ab", "b"), ("10.244.1.2", "a", "ab")],
)
def test_without_the_kernel_a_local_node_port_gives_other_nodes_pods_only_to_its_own_clients(
    client: str, at_first: str, at_second: str
) -> None:
    pods = slices(("a", ""), ("b", ""))
    first, second = without_kernel(
        [*plan_local_listeners(LOCAL_NODE_PORT, pods, None, ADDRESSED), *plan_external(pods)]
    )
    assert (first.address, second.address) == ("0.0.0.0", "10.244.1.1")
    assert (backends_for(first, client), backends_for(second, client)) == (set(at_first), set(at_second))
