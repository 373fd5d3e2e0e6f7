"""The packet filter's part in network policies, between two pods behind a router."""

import os
import socket
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from protos.k8s.core_v1_pb2 import Namespace as KubernetesNamespace
from protos.k8s.core_v1_pb2 import Pod
from protos.k8s.networking_v1_pb2 import NetworkPolicy
from proxy.policy.isolation import isolate
from proxy.policy.packetfilter import PacketFilter

pytestmark = pytest.mark.root

ADDRESSES = {"client": "10.244.1.2", "server": "10.244.2.2"}


@pytest.fixture
def network(ns: Any) -> Iterator[dict[str, Any]]:
    """The namespaces of two pods, and of the node that routes between them."""
    pods = {name: type(ns)() for name in ADDRESSES}
    ns.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
    for name, pod in pods.items():
        address = ADDRESSES[name]
        pod.run("ip", "route", "flush", "table", "local", "10.244.0.0/24")
        there = f"/proc/{os.getpid()}/task/{pod.call(threading.get_native_id)}/ns/net"
        ns.run("ip", "link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", there)
        ns.run("ip", "addr", "add", f"{address[:-1]}1/24", "dev", name)
        ns.run("ip", "link", "set", name, "up")
        pod.run("ip", "addr", "add", f"{address}/24", "dev", "eth0")
        pod.run("ip", "link", "set", "eth0", "up")
        pod.run("ip", "route", "add", "default", "via", f"{address[:-1]}1")
    yield {"node": ns, **pods}
    for pod in pods.values():
        pod.close()


def known(*policies: NetworkPolicy) -> Any:
    """The result of these policies for both pods."""
    pods = [
        Pod(metadata={"name": n, "namespace": "a", "labels": {"app": n}}, status={"podIP": ip})
        for n, ip in ADDRESSES.items()
    ]
    return isolate(policies, pods, [KubernetesNamespace(metadata={"name": "a"})], [])


def deny(app: str, way: str) -> NetworkPolicy:
    """Isolates a pod, and opens nothing."""
    spec = {"podSelector": {"matchLabels": {"app": app}}, "policyTypes": [way]}
    return NetworkPolicy(metadata={"name": "deny", "namespace": "a"}, spec=spec)


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM], ids=["tcp", "udp"])
def test_a_connection_that_is_forbidden_ends_even_when_its_server_does_the_talking(
    network: dict[str, Any], kind: int
) -> None:
    node, client, server = network.values()
    packet_filter = PacketFilter("knarr_policy_test")
    node.call(packet_filter.keep, known(), [])
    listening = server.call(socket.socket, socket.AF_INET, kind)
    listening.bind((ADDRESSES["server"], 7))
    asking = client.call(socket.socket, socket.AF_INET, kind)
    asking.settimeout(1)
    if kind == socket.SOCK_STREAM:
        listening.listen()
        asking.connect((ADDRESSES["server"], 7))
        talking, _ = listening.accept()
    else:
        asking.connect((ADDRESSES["server"], 7))
        asking.send(b"?")
        listening.connect(listening.recvfrom(1)[1])
        talking = listening
    talking.send(b"a")
    assert asking.recv(1) == b"a"

    node.call(packet_filter.keep, known(deny("server", "Ingress")), [])
    talking.send(b"b")
    with pytest.raises(TimeoutError):
        asking.recv(1)

    node.call(packet_filter.keep, known(), [])
    asking.settimeout(10)
    talking.send(b"c")
    assert asking.recv(1) in b"bc"  # allowed again, it goes on: TCP sends what was lost, too


def test_an_isolated_pod_goes_on_talking_to_its_node(network: dict[str, Any]) -> None:
    node, client, _ = network.values()
    packet_filter = PacketFilter("knarr_policy_test")
    node.call(packet_filter.keep, known(), [])
    listening = node.call(socket.create_server, ("10.244.1.1", 7))
    asking = client.call(socket.create_connection, ("10.244.1.1", 7), 10)
    answering, _ = listening.accept()

    node.call(packet_filter.keep, known(deny("client", "Egress")), [])
    answering.settimeout(10)
    for speaker, listener in ((asking, answering), (answering, asking)):
        speaker.send(b"a")
        assert listener.recv(1) == b"a"


def test_policies_are_written_again_when_somebody_flushed_them(ns: Any) -> None:
    packet_filter = PacketFilter("knarr_policy_test")
    assert not packet_filter.forget()  # there is nothing to write
    ns.call(packet_filter.keep, known(deny("server", "Ingress")), [])
    written = ns.run("nft", "list", "ruleset")
    ns.run("nft", "flush", "ruleset")
    assert packet_filter.forget()
    ns.call(packet_filter.keep, known(deny("server", "Ingress")), [])
    assert ns.run("nft", "list", "ruleset") == written != ""
