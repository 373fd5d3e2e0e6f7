"""The packet filter's part in network policies, between two pods behind a router."""

import os
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from knarr.control.api.networking.isolation import isolate
from knarr.linux import bridges
from knarr.linux.bridges import list_bridges
from knarr.linux.netlink import Netlink
from knarr.protos.k8s.core_v1_pb2 import Namespace as KubernetesNamespace
from knarr.protos.k8s.core_v1_pb2 import Pod
from knarr.protos.k8s.networking_v1_pb2 import NetworkPolicy
from knarr.proxy.policy.packetfilter import PacketFilter
from knarr.proxy.policy.ruleset import Closed

pytestmark = pytest.mark.root

TABLES = ("knarr_policy_test", "knarr_detour_test")
ADDRESSES = {"client": "10.244.1.2", "server": "10.244.2.2"}


@pytest.fixture
def network(ns: Any) -> Iterator[dict[str, Any]]:
    """The namespaces of two pods, and of the node that routes between them."""
    pods = {name: type(ns)() for name in ADDRESSES}
    ns.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
    for name, pod in pods.items():
        address = ADDRESSES[name]
        pod.run("ip", "route", "flush", "table", "local", "10.244.0.0/24")
        netns = f"/proc/{os.getpid()}/task/{pod.call(threading.get_native_id)}/ns/net"
        ns.run("ip", "link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", netns)
        ns.run("ip", "addr", "add", f"{address[:-1]}1/24", "dev", name)
        ns.run("ip", "link", "set", name, "up")
        pod.run("ip", "addr", "add", f"{address}/24", "dev", "eth0")
        pod.run("ip", "link", "set", "eth0", "up")
        pod.run("ip", "route", "add", "default", "via", f"{address[:-1]}1")
    yield {"node": ns, **pods}
    for pod in pods.values():
        pod.close()


def isolation_for(*policies: NetworkPolicy) -> Any:
    """Return the isolation that these policies produce for both pods."""
    pods = [
        Pod(metadata={"name": n, "namespace": "a", "labels": {"app": n}}, status={"podIP": ip})
        for n, ip in ADDRESSES.items()
    ]
    return isolate(policies, pods, [KubernetesNamespace(metadata={"name": "a"})], [])


def deny(app: str, direction: str) -> NetworkPolicy:
    """Return a policy that isolates a pod and allows nothing."""
    spec = {"podSelector": {"matchLabels": {"app": app}}, "policyTypes": [direction]}
    return NetworkPolicy(metadata={"name": "deny", "namespace": "a"}, spec=spec)


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM], ids=["tcp", "udp"])
def test_a_new_policy_blocks_an_established_connection_even_if_only_the_server_sends(
    network: dict[str, Any], kind: int
) -> None:
    node, client, server = network.values()
    packet_filter = PacketFilter(*TABLES)
    node.call(packet_filter.keep, isolation_for(), [])
    listening = server.call(socket.socket, socket.AF_INET, kind)
    listening.bind((ADDRESSES["server"], 7))
    client_sock = client.call(socket.socket, socket.AF_INET, kind)
    client_sock.settimeout(10)
    if kind == socket.SOCK_STREAM:
        listening.listen()
        client_sock.connect((ADDRESSES["server"], 7))
        server_sock, _ = listening.accept()
    else:
        client_sock.connect((ADDRESSES["server"], 7))
        client_sock.send(b"?")
        listening.connect(listening.recvfrom(1)[1])
        server_sock = listening
    server_sock.send(b"a")
    assert client_sock.recv(1) == b"a"

    node.call(packet_filter.keep, isolation_for(deny("server", "Ingress")), [])
    server_sock.send(b"b")
    client_sock.settimeout(1)
    with pytest.raises(TimeoutError):
        client_sock.recv(1)

    node.call(packet_filter.keep, isolation_for(), [])
    client_sock.settimeout(10)
    server_sock.send(b"c")
    assert client_sock.recv(1) in (b"b", b"c")  # the connection resumes, and TCP retransmits what was lost
    for sock in (listening, client_sock, server_sock):
        sock.close()


def test_an_isolated_pod_keeps_its_connection_to_its_node(network: dict[str, Any]) -> None:
    node, client, _ = network.values()
    packet_filter = PacketFilter(*TABLES)
    node.call(packet_filter.keep, isolation_for(), [])
    listening = node.call(socket.create_server, ("10.244.1.1", 7))
    client_sock = client.call(socket.create_connection, ("10.244.1.1", 7), 10)
    server_sock, _ = listening.accept()

    node.call(packet_filter.keep, isolation_for(deny("client", "Egress")), [])
    server_sock.settimeout(10)
    for sender, receiver in ((client_sock, server_sock), (server_sock, client_sock)):
        sender.send(b"a")
        assert receiver.recv(1) == b"a"
    for sock in (listening, client_sock, server_sock):
        sock.close()


def test_policies_are_restored_after_a_ruleset_flush(ns: Any) -> None:
    packet_filter = PacketFilter(*TABLES)
    assert not packet_filter.forget()  # there is nothing to write
    ns.call(packet_filter.keep, isolation_for(deny("server", "Ingress")), [])
    written = ns.run("nft", "list", "ruleset")
    ns.run("nft", "flush", "ruleset")
    assert packet_filter.forget()
    ns.call(packet_filter.keep, isolation_for(deny("server", "Ingress")), [])
    assert ns.run("nft", "list", "ruleset") == written != ""


def test_rules_that_exceed_the_send_buffer_hold_throughout_an_update_and_replace_those_of_an_earlier_proxy(
    network: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    node, client, server = network.values()
    isolation = isolation_for(deny("server", "Ingress"))
    node.call(PacketFilter(*TABLES).keep, isolation, [Closed("10.96.9.9", "TCP", 80, ((1, 1),))])
    send = Netlink.request
    sizes = []

    def send_and_probe(kernel: Netlink, *requests: Any) -> Any:
        responses = send(kernel, *requests)
        sizes.append(sum(len(request.body) for request in requests))
        assert not connects(client, "server", 0.02)
        return responses

    monkeypatch.setattr(Netlink, "make_room", lambda _kernel, _size: 8192)
    monkeypatch.setattr(Netlink, "request", send_and_probe)
    packet_filter = PacketFilter(*TABLES)
    closed = [Closed(f"10.96.0.{number}", "TCP", 80, ((number, number),)) for number in range(2, 60)]
    with server.listen(ADDRESSES["server"], 7):
        assert node.call(packet_filter.keep, isolation, closed)
        assert max(sizes) < 8192 < sum(sizes) / 2
        assert node.call(packet_filter.keep, isolation, closed[:1])
    rules = node.run("nft", "list", "ruleset")
    assert (rules.count("chain service"), rules.count("set addresses"), rules.count("\tmap ")) == (1, 2, 4)
    assert "10.96.0.2 " in rules and "10.96.9.9" not in rules


def test_large_tables_are_written_in_a_user_namespace() -> None:
    program = """if True:
        from knarr.control.api.networking.isolation import isolate
        from knarr.proxy.policy.packetfilter import PacketFilter
        from knarr.proxy.policy.ruleset import Closed
        closed = [Closed("10.96.0.9", "TCP", port, ((port, port),)) for port in range(1, 1101)]
        assert PacketFilter("a", "b").keep(isolate([], [], [], []), closed)
    """
    subprocess.run(["unshare", "-Urn", sys.executable, "-c", program], check=True)


def test_policies_apply_within_the_pods_bridge_and_within_no_other(ns: Any) -> None:
    ns.run("sysctl", "-qw", "net.bridge.bridge-nf-call-iptables=0")
    ns.run("sh", "-ec", "for name in pods vms; do ip link add $name up type bridge; done")
    ns.run("sh", "-ec", "ip address add 10.244.0.1/16 dev pods; ip address add 192.0.2.1/24 dev vms")
    pods = {name: type(ns)() for name in ADDRESSES}
    for name, pod in pods.items():
        ns.connect_to(pod, name, f"{ADDRESSES[name]}/16")
        ns.run("ip", "link", "set", name, "master", "pods")
    packet_filter = PacketFilter(*TABLES)
    isolation = isolation_for(deny("server", "Ingress"))
    ns.call(packet_filter.keep, isolation, [])
    with pods["server"].listen(ADDRESSES["server"], 7):
        pods["client"].call(socket.create_connection, (ADDRESSES["server"], 7), 10).close()
        ns.call(packet_filter.filter_bridges, isolation, [])
        with pytest.raises(TimeoutError):
            pods["client"].call(socket.create_connection, (ADDRESSES["server"], 7), 0.2)
    assert ns.call(list_bridges) == {"pods": True, "vms": False}
    assert ns.run("sysctl", "-n", "net.bridge.bridge-nf-call-iptables").strip() == "0"
    for pod in pods.values():
        pod.close()


@pytest.fixture
def without_module(ns: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the node behave as if br_netfilter were missing."""
    ns.run("sysctl", "-qw", "net.bridge.bridge-nf-call-iptables=0", "net.ipv4.ip_forward=1")
    monkeypatch.setattr(bridges, "has_module", lambda: False)
    monkeypatch.setattr(bridges, "load_module", lambda: False)


@pytest.fixture
def plug(ns: Any, without_module: None) -> Iterator[Any]:
    """A function that adds a pod to one of two bridges. Only the bridge "pods" belongs to the cluster."""
    ns.run("sh", "-ec", "ip link add pods address 02:00:00:00:00:01 up type bridge; ip link add vms up type bridge")
    ns.run("ip", "address", "add", "10.244.0.1/22", "dev", "pods")
    pods = []

    def add(name: str, bridge: str = "pods") -> Any:
        pods.append(pod := type(ns)())
        ns.connect_to(pod, f"{bridge}-{name}", f"{ADDRESSES[name]}/22")
        ns.run("ip", "link", "set", f"{bridge}-{name}", "master", bridge)
        return pod

    yield add
    for pod in pods:
        pod.close()


def connects(pod: Any, name: str, timeout_s: float) -> bool:
    try:
        pod.call(socket.create_connection, (ADDRESSES[name], 7), timeout_s).close()
    except TimeoutError:
        return False
    return True


@pytest.mark.parametrize("policy", [deny("server", "Ingress"), deny("client", "Egress")], ids=["ingress", "egress"])
def test_without_br_netfilter_a_policy_blocks_one_direction_also_for_a_new_pod(ns: Any, plug: Any, policy: Any) -> None:
    server = plug("server")
    packet_filter = PacketFilter(*TABLES)
    isolation = isolation_for(policy)
    for _ in range(2):  # the second time, both tables must be restored
        ns.run("nft", "flush", "ruleset")
        packet_filter.forget()
        ns.call(packet_filter.keep, isolation, [])
        ns.call(packet_filter.filter_bridges, isolation, [])
    client = plug("client")
    with server.listen(ADDRESSES["server"], 7), client.listen(ADDRESSES["client"], 7) as listening:
        assert connects(server, "client", 10)
        accepted, (peer, _) = listening.accept()
        accepted.close()
        assert peer == ADDRESSES["server"]
        assert not connects(client, "server", 0.3)
        names, values = (line.split() for line in server.run("grep", "^Icmp:", "/proc/net/snmp").splitlines())
        assert values[names.index("InRedirects")] == "0"
        ns.call(packet_filter.remove)
        assert connects(client, "server", 10)
    assert ns.run("nft", "list", "ruleset") == ""


def test_without_br_netfilter_the_same_addresses_on_another_bridge_are_left_alone(ns: Any, plug: Any) -> None:
    client, server = (plug(name, "vms") for name in ADDRESSES)
    packet_filter = PacketFilter(*TABLES)
    isolation = isolation_for(deny("client", "Egress"))
    ns.call(packet_filter.keep, isolation, [])
    ns.call(packet_filter.filter_bridges, isolation, [])
    assert "knarr_detour_test" in ns.run("nft", "list", "tables")
    with server.listen(ADDRESSES["server"], 7):
        assert connects(client, "server", 10)


def test_without_br_netfilter_pods_that_already_know_each_other_take_the_detour(ns: Any, plug: Any) -> None:
    client, server = map(plug, ADDRESSES)
    packet_filter = PacketFilter(*TABLES)
    isolation = isolation_for(deny("client", "Ingress"))
    with server.listen(ADDRESSES["server"], 7), client.listen(ADDRESSES["client"], 7):
        assert connects(server, "client", 10)
        ns.call(packet_filter.keep, isolation, [])
        ns.call(packet_filter.filter_bridges, isolation, [])
        assert connects(client, "server", 10)  # an ARP entry would take longer to expire
        assert not connects(server, "client", 0.3)


def test_the_kernel_accepts_the_detour_in_a_user_namespace() -> None:
    program = """if True:
        from ipaddress import IPv4Network
        from knarr.control.api.networking.isolation import isolate
        from knarr.linux import bridges
        from knarr.proxy.policy.detour import Detour
        bridges.has_module = bridges.load_module = lambda: False
        assert not bridges.find_obstacle()
        Detour("a").keep([IPv4Network("10.244.0.0/24")], isolate([], [], [], []))
    """
    script = 'ip link add pods up type bridge; ip address add 10.244.0.1/24 dev pods; "$@"; nft list ruleset'
    command = ["unshare", "-Urn", "sh", "-ec", script, "sh", sys.executable, "-c", program]
    assert "10.244.0.254 drop" in subprocess.check_output(command, text=True)
