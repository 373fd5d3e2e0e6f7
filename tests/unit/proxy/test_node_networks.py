"""Which ports of the host a cluster has when every node has its own network."""

from knarr.network.published_ports import PublishedPort
from knarr.protos.k8s.core_v1_pb2 import Service
from knarr.proxy.planning.multinode import LocalNode
from knarr.proxy.planning.node_networks import NodeNetworks
from knarr.proxy.planning.services import Listener

SITES = [LocalNode("a", "", "10.1.0.0/24", "10.1.0.254"), LocalNode("hollow", "", "10.1.1.0/24", "10.1.1.1")]


def networks(*ports):
    return NodeNetworks([("10.1.0.254", PublishedPort.parse(text)) for text in ports])


def test_node_ports_leave_the_hosts_addresses():
    listeners = [
        Listener("n", "s", "", "TCP", "10.96.0.5", 80, "ClusterIP"),
        Listener("n", "s", "", "TCP", "0.0.0.0", 30080, "NodePort"),
        Listener("n", "s", "", "TCP", "0.0.0.0", 30080, "NodePort", from_outside=True),
    ]

    def addresses(*ports):
        return [listener.address for listener in networks(*ports).confine(listeners, SITES)]

    assert addresses() == addresses("127.0.0.1:30080:30080") == ["10.96.0.5", "10.1.0.1"]
    assert addresses("30080:30080") == ["10.96.0.5"]  # the published port listens on all addresses


def test_node_ports_on_loopback_stay_reachable_for_pods_and_through_additional_nodes():
    sites = [LocalNode("first", "", "10.1.2.0/24", "192.0.2.9"), SITES[0]]
    node_port = Listener("n", "s", "", "TCP", "0.0.0.0", 30080, "NodePort")
    from_other_hosts = Listener("n", "s", "", "TCP", "0.0.0.0", 30080, "NodePort", from_outside=True)
    listeners = NodeNetworks(on_loopback=True).confine([node_port, from_other_hosts], sites)
    expected = [("127.0.0.1", False), ("10.1.0.1", False), ("192.0.2.9", True)]
    assert [(listener.address, listener.pods_only) for listener in listeners] == expected


def test_a_published_port_leads_to_the_service_with_that_node_port_or_to_the_node_and_then_the_ingresses():
    services = [
        Service(metadata={"namespace": "n", "name": name}, spec={"clusterIP": address, "ports": [port]})
        for name, address, port in (
            ("web", "10.96.0.5", {"port": 80, "nodePort": 30080}),
            ("ingress", "10.96.0.6", {"port": 80, "nodePort": 31000}),
        )
    ]
    listeners = networks("1:30080", "2:30080/udp", "3:30081", "4:80", "5:81").plan_published(services, "n/ingress")
    assert [[backend[:2] for backend in listener.backends] for listener in listeners] == [
        [("10.96.0.5", 80)],
        [],
        [],
        [("10.1.0.254", 80), ("10.96.0.6", 80)],
        [("10.1.0.254", 81)],
    ]
