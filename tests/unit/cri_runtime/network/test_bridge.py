"""The built-in network, tested with real packets against the kernel."""

import asyncio
import json
import os
import re
import socket
import subprocess
from collections.abc import Callable
from contextlib import aclosing
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest

from knarr.cri_runtime.linux.links import add_veth, get_link, parse_link
from knarr.cri_runtime.network import BridgeNetwork, PodIdentity
from knarr.cri_runtime.network.bridge_devices import device_of
from knarr.cri_runtime.network.errors import (
    AddressesExhausted,
    DeviceConflict,
    HostPortTaken,
    KernelRefused,
    NetworkError,
)
from knarr.cri_runtime.network.hostports import list_host_ports
from knarr.cri_runtime.network.types import Subnet, UserNetwork
from knarr.linux.netlink import Netlink
from knarr.protos.cri import runtime_pb2 as cri

pytestmark = [pytest.mark.needs("ip", "nft"), pytest.mark.root]

POD = PodIdentity("default", "kubia", "uid-1")
Pod = Any
"""A namespace created by the fixture ``make_pod``."""


@dataclass(frozen=True)
class Mapping:
    """A stand-in with the fields of CRI's PortMapping."""

    container_port: int
    host_port: int
    protocol: int = 0
    host_ip: str = ""


def listener(pod: Pod, port: int) -> socket.socket:
    sock = pod.socket()
    sock.bind(("", port))
    sock.listen()
    return sock


def connect(sock: socket.socket, host: str, port: int, accepting: socket.socket) -> str:
    """Connect and return the address that the other side sees."""
    with sock:
        sock.settimeout(5)
        sock.connect((host, port))
        connection, peer = accepting.accept()
        connection.close()
        return str(peer[0])


def run(*command: str) -> str:
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


def nft_table() -> str:
    return run("nft", "list", "ruleset")


async def test_a_pod_reaches_the_node_and_another_pod_immediately(
    network: BridgeNetwork, make_pod: Callable[[], Pod]
) -> None:
    one = make_pod()
    two = make_pod()
    first = await network.attach(one.sandbox_id, one.netns, POD)
    second = await network.attach(two.sandbox_id, two.netns, POD)
    assert (first.ips, second.ips) == (["10.250.1.2"], ["10.250.1.3"])
    with listener(two, 80) as server:
        assert connect(one.socket(), "10.250.1.3", 80, server) == "10.250.1.2"
        assert connect(socket.socket(), "10.250.1.3", 80, server) == "10.250.1.1"
        assert connect(two.socket(), "127.0.0.1", 80, server) == "127.0.0.1"
    with socket.create_server(("10.250.1.1", 0)) as server:
        assert connect(one.socket(), *server.getsockname(), server) == "10.250.1.2"


async def test_the_attachment_describes_the_pods_interface(network: BridgeNetwork, make_pod: Callable[[], Pod]) -> None:
    pod = make_pod()
    attachment = await network.attach(pod.sandbox_id, pod.netns, POD)
    links = {link["ifname"]: link for link in json.loads(pod.run("ip", "-j", "address"))}
    assert set(links) == {"lo", attachment.interface}
    assert links["eth0"]["address"] == attachment.mac
    assert links["eth0"]["mtu"] == 1500
    # No IPv6 address: its announcement would reach all pods on the bridge.
    assert [a["local"] for a in links["eth0"]["addr_info"]] == attachment.ips
    assert "UP" in links["lo"]["flags"]
    (route,) = json.loads(pod.run("ip", "-j", "route", "show", "default"))
    assert (route["gateway"], route["metrics"]) == ("10.250.1.1", [{"mtu": 1420}]), "packets fit through any tunnel"


async def test_outbound_traffic_is_masqueraded(network: BridgeNetwork, make_pod: Callable[[], Pod], node: None) -> None:
    pod = make_pod()
    outside = make_pod()
    await network.attach(pod.sandbox_id, pod.netns, POD)
    run("ip", "link", "add", "up0", "type", "veth", "peer", "up1", "netns", str(outside.process.pid))
    run("ip", "address", "add", "198.51.100.1/24", "dev", "up0")
    run("ip", "link", "set", "up0", "up")
    outside.run("ip", "address", "add", "198.51.100.2/24", "dev", "up1")
    outside.run("ip", "link", "set", "up1", "up")
    await network.repair()  # as the runtime does for a new device
    with listener(outside, 80) as server:
        assert connect(pod.socket(), "198.51.100.2", 80, server) == "198.51.100.1"


@pytest.mark.parametrize("host", ["127.0.0.1", "10.250.1.1"])
async def test_a_host_port_is_reachable_from_the_host(
    network: BridgeNetwork, make_pod: Callable[[], Pod], host: str
) -> None:
    pod = make_pod()
    await network.attach(pod.sandbox_id, pod.netns, POD, [Mapping(80, 8080)])
    with listener(pod, 80) as server:
        assert connect(socket.socket(), host, 8080, server) == "10.250.1.1"


async def test_a_host_port_is_reachable_from_pods_including_its_own(
    network: BridgeNetwork, make_pod: Callable[[], Pod]
) -> None:
    pod = make_pod()
    other = make_pod()
    await network.attach(pod.sandbox_id, pod.netns, POD, [Mapping(80, 8080)])
    await network.attach(other.sandbox_id, other.netns, POD)
    with listener(pod, 80) as server:
        assert connect(other.socket(), "10.250.1.1", 8080, server) == "10.250.1.1"
        assert connect(pod.socket(), "10.250.1.1", 8080, server) == "10.250.1.1"


async def test_a_udp_host_port_on_one_address_is_open_only_there(
    network: BridgeNetwork, make_pod: Callable[[], Pod]
) -> None:
    pod = make_pod()
    await network.attach(pod.sandbox_id, pod.netns, POD, [Mapping(53, 5353, protocol=1, host_ip="127.0.0.1")])
    with pod.socket(socket.SOCK_DGRAM) as server, socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        server.bind(("", 53))
        client.settimeout(5)
        client.connect(("127.0.0.1", 5353))
        client.send(b"question")
        data, peer = server.recvfrom(100)
        server.sendto(b"answer", peer)
        assert (data, client.recv(100)) == (b"question", b"answer")
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as elsewhere:
        elsewhere.connect(("10.250.1.1", 5353))
        elsewhere.send(b"question")
        with pytest.raises(ConnectionRefusedError):
            elsewhere.recv(100)


@pytest.mark.parametrize("count", [1, 1000])
async def test_a_udp_client_that_never_stops_follows_the_port_to_the_next_pod(
    network: BridgeNetwork, make_pod: Callable[[], Pod], count: int
) -> None:
    first, second = make_pod(), make_pod()
    mappings = [Mapping(53 + offset, 5353 + offset, protocol=1) for offset in range(count)]
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.settimeout(5)
        client.connect(("127.0.0.1", 5353))
        client.send(b"nobody is there yet")
        with pytest.raises(ConnectionRefusedError):
            client.recv(100)
        for pod in (first, second):
            await network.attach(pod.sandbox_id, pod.netns, POD, mappings)
            with pod.socket(socket.SOCK_DGRAM) as server:
                server.bind(("", 53))
                client.send(b"question")
                data, peer = server.recvfrom(100)
                server.sendto(b"answer", peer)
                assert (data, client.recv(100)) == (b"question", b"answer")
            await network.detach(pod.sandbox_id)


async def test_a_pod_cannot_reach_the_nodes_loopback(network: BridgeNetwork, make_pod: Callable[[], Pod]) -> None:
    pod = make_pod()
    await network.attach(pod.sandbox_id, pod.netns, POD)
    pod.run("ip", "address", "del", "127.0.0.1/8", "dev", "lo")
    pod.run("sysctl", "-qw", "net.ipv4.conf.eth0.route_localnet=1")
    pod.run("ip", "route", "flush", "table", "local", "127.0.0.0/8")
    pod.run("ip", "route", "add", "127.0.0.0/8", "via", "10.250.1.1")
    with socket.create_server(("127.0.0.1", 0)) as server, pod.socket() as client:
        server.settimeout(0.3)
        client.setblocking(False)
        client.connect_ex(server.getsockname())
        with pytest.raises(TimeoutError):
            server.accept()


async def test_host_ports_do_not_apply_to_service_addresses(
    network: BridgeNetwork, make_pod: Callable[[], Pod]
) -> None:
    pod = make_pod()
    run("ip", "route", "add", "local", "10.96.0.0/16", "dev", "lo")
    with socket.create_server(("10.96.0.7", 8080)) as service:
        await network.attach(pod.sandbox_id, pod.netns, POD, [Mapping(80, 8080)])
        assert connect(socket.socket(), "10.96.0.7", 8080, service) == "10.96.0.7"


async def test_nodes_on_one_host_can_use_the_same_host_port_at_their_own_addresses(
    node: None, make_pod: Callable[[], Pod], tmp_path: Path
) -> None:
    for number in (0, 1):
        cluster = ("10.250.0.0/16", "10.96.0.0/16")
        network = BridgeNetwork(
            f"ktest{number}", f"10.250.{number}.0/24", tmp_path / str(number), cluster_cidrs=cluster
        )
        await network.setup()
        pod = make_pod()
        await network.attach(pod.sandbox_id, pod.netns, POD, [Mapping(80, 8080)])
        with listener(pod, 80) as server:
            assert connect(socket.socket(), f"10.250.{number}.1", 8080, server) == f"10.250.{number}.1"
        await network.aclose()


@pytest.mark.parametrize("is_pod_late", [False, True])
async def test_a_pod_and_a_container_that_claim_a_port_at_once_do_not_both_get_it(
    network: BridgeNetwork, make_pod: Callable[[], Pod], tmp_path: Path, is_pod_late: bool
) -> None:
    user = UserNetwork((Subnet("172.18.0.0/24"),))
    async with aclosing(BridgeNetwork("ktestuser", "", tmp_path / "user", user=user)) as docker:
        early, late = (docker, network) if is_pod_late else (network, docker)
        winner, loser = make_pod(), make_pod()
        await early.join(winner.sandbox_id, winner.netns)
        await late.join(loser.sandbox_id, loser.netns)
        # The record is written between the first check and the claim.
        late._ports._write = lambda *_: early._publish(winner.sandbox_id, [Mapping(80, 8080)])
        with pytest.raises(HostPortTaken, match="8080/TCP is published"):
            await late.publish(loser.sandbox_id, [Mapping(80, 8080)])
        assert [port.host_port for port in list_host_ports(late._tables)] == [8080]


async def test_a_taken_host_port_is_refused_and_leaves_nothing(
    devices: Callable[[], set[str]], network: BridgeNetwork, make_pod: Callable[[], Pod], tmp_path: Path
) -> None:
    pod = make_pod()
    other = make_pod()
    await network.attach(pod.sandbox_id, pod.netns, POD, [Mapping(80, 8080)])
    with pytest.raises(HostPortTaken, match=f"8080/TCP belongs to sandbox {pod.sandbox_id[:13]}"):
        await network.attach(other.sandbox_id, other.netns, POD, [Mapping(81, 8080)])
    assert [link.name for link in (tmp_path / "network/addresses").iterdir()] == ["10.250.1.2"]
    await network.aclose()
    assert device_of(other.sandbox_id) not in devices()


@pytest.mark.parametrize("mapping", [Mapping(80, 70000), Mapping(0, 80), Mapping(80, 80, host_ip="::1")])
async def test_an_impossible_mapping_is_refused(
    network: BridgeNetwork, make_pod: Callable[[], Pod], mapping: Mapping
) -> None:
    pod = make_pod()
    with pytest.raises(NetworkError, match="port mapping"):
        await network.attach(pod.sandbox_id, pod.netns, POD, [mapping])


async def test_detach_frees_everything_and_may_be_repeated(
    devices: Callable[[], set[str]], network: BridgeNetwork, make_pod: Callable[[], Pod], tmp_path: Path
) -> None:
    pod = make_pod()
    await network.attach(pod.sandbox_id, pod.netns, POD, [Mapping(80, 8080)])
    for _ in range(2):
        await network.detach(pod.sandbox_id, pod.netns)
    assert "8080" not in nft_table()
    assert not any((tmp_path / "network/addresses").iterdir())
    assert not any((tmp_path / "network/hostports").iterdir())
    await network.aclose()
    assert devices() == {"lo", "ktest0"}


async def test_many_pods_attach_and_detach_concurrently(
    devices: Callable[[], set[str]], network: BridgeNetwork, make_pod: Callable[[], Pod], tmp_path: Path
) -> None:
    pods = [make_pod() for _ in range(12)]
    attached = await asyncio.gather(*(network.attach(pod.sandbox_id, pod.netns, POD) for pod in pods))
    assert len({attachment.ips[0] for attachment in attached}) == 12
    await asyncio.gather(*(network.detach(pod.sandbox_id) for pod in pods))
    await network.aclose()
    assert devices() == {"lo", "ktest0"}
    assert not any((tmp_path / "network/addresses").iterdir())


async def test_a_restarted_daemon_adopts_pods_and_frees_what_a_crash_left(
    devices: Callable[[], set[str]],
    network: BridgeNetwork,
    make_network: Callable[[], BridgeNetwork],
    make_pod: Callable[[], Pod],
    tmp_path: Path,
) -> None:
    alive = make_pod()
    dead = make_pod()
    half_attached = make_pod()
    await network.attach(alive.sandbox_id, alive.netns, POD, [Mapping(80, 8080)])
    await network.attach(dead.sandbox_id, dead.netns, POD, [Mapping(80, 8081)])
    with Netlink() as kernel:  # killed right after the veth pair was created
        bridge = parse_link(kernel.request(get_link("ktest0"))[0]).index
        kernel.request(add_veth(device_of(half_attached.sandbox_id), bridge, 1500, "eth9", b"\2\0\0\0\0\1"))
    successor = make_network()
    await successor.setup()
    await successor.reconcile({alive.sandbox_id})
    with listener(alive, 80) as server:
        assert connect(socket.socket(), "127.0.0.1", 8080, server) == "10.250.1.1"
    assert "8081" not in nft_table()
    assert [link.name for link in (tmp_path / "network/addresses").iterdir()] == ["10.250.1.2"]
    await successor.aclose()
    assert {name for name in devices() if name.startswith("veth")} == {device_of(alive.sandbox_id)}


async def test_an_interrupted_attach_can_be_repeated(network: BridgeNetwork, make_pod: Callable[[], Pod]) -> None:
    pod = make_pod()
    same_sandbox = make_pod()
    first = await network.attach(pod.sandbox_id, pod.netns, POD)
    again = await network.attach(pod.sandbox_id, same_sandbox.netns, POD)
    assert first.ips == again.ips
    with listener(same_sandbox, 80) as server:
        connect(socket.socket(), again.ips[0], 80, server)


async def test_setup_restores_a_flushed_table(network: BridgeNetwork, make_pod: Callable[[], Pod]) -> None:
    pod = make_pod()
    await network.attach(pod.sandbox_id, pod.netns, POD, [Mapping(80, 8080)])
    before = nft_table()
    run("nft", "flush", "ruleset")
    await network.setup()
    assert nft_table() == before


async def test_a_host_port_has_a_listening_socket_on_which_no_connection_hangs(
    make_network: Callable[[], BridgeNetwork], make_pod: Callable[[], Pod]
) -> None:
    network = make_network()
    pod = make_pod()
    ports = [cri.PortMapping(container_port=80, host_port=8080), cri.PortMapping(container_port=80, host_port=8081)]
    with socket.create_server(("", 8081)):
        await network.attach(pod.sandbox_id, pod.netns, POD, ports)
    await network.aclose()
    network = make_network()  # a restarted runtime
    await network.setup()
    assert sorted(line.split()[3] for line in run("ss", "-Hltn").splitlines()) == ["0.0.0.0:8080", "0.0.0.0:8081"]
    with pytest.raises(ConnectionRefusedError):  # by the pod
        socket.create_connection(("127.0.0.1", 8080), 10)
    run("nft", "flush", "ruleset")
    with pytest.raises(ConnectionResetError), socket.create_connection(("127.0.0.1", 8080), 10) as client:
        await asyncio.to_thread(client.recv, 1)
    await network.detach(pod.sandbox_id)
    assert run("ss", "-Hltn") == ""
    await network.aclose()


async def test_teardown_leaves_the_node_as_it_was(
    devices: Callable[[], set[str]], make_network: Callable[[], BridgeNetwork], tmp_path: Path
) -> None:
    network = make_network()
    assert network.ready()[0] is False
    await network.setup()
    assert network.ready() == (True, "", "")
    await network.teardown()
    await network.teardown()
    await network.aclose()
    assert (devices(), run("nft", "list", "tables")) == ({"lo"}, "")


def add_other_network(address: str) -> None:
    run("ip", "link", "add", "other0", "up", "type", "bridge")
    run("ip", "address", "add", address, "dev", "other0")


async def test_the_network_is_not_ready_while_another_device_has_its_route(
    make_network: Callable[[], BridgeNetwork], make_pod: Callable[[], Pod], devices: Callable[[], set[str]]
) -> None:
    add_other_network("10.250.1.1/24")
    pod = make_pod()
    async with aclosing(make_network()) as network:
        await network.setup()
        assert " dev other0 " in run("ip", "route", "get", "10.250.1.2")
        is_ready, _, message = network.ready()
        assert not is_ready and "10.250.1.0/24 to the device other0" in message
        with pytest.raises(DeviceConflict, match="other0"):
            await network.attach(pod.sandbox_id, pod.netns, POD)
        assert device_of(pod.sandbox_id) not in devices()

        run("ip", "link", "del", "other0")
        attachment = await network.attach(pod.sandbox_id, pod.netns, POD)
        assert network.ready() == (True, "", "")
        with listener(pod, 80) as server:
            assert connect(socket.socket(), attachment.ips[0], 80, server) == "10.250.1.1"


@pytest.mark.parametrize(
    "change",
    [
        "route prepend 10.250.1.0/24 dev other0",
        "route replace 10.250.1.0/24 via 192.0.2.9",
        "route append 10.250.1.0/24 dev other0",
        "route add 10.250.1.0/24 dev other0 metric 100",
        "route add 10.250.0.0/16 dev other0",
        "route add 10.250.1.200/32 dev other0",
    ],
)
async def test_readiness_follows_the_route_that_the_kernel_chooses(network: BridgeNetwork, change: str) -> None:
    add_other_network("192.0.2.1/24")
    run("ip", *change.split())
    await network.repair()
    assert network.ready()[0] is (" dev ktest0 " in run("ip", "route", "get", "10.250.1.2"))
    run("ip", "link", "del", "other0")
    await network.repair()
    assert network.ready() == (True, "", "")


async def test_a_foreign_device_of_the_bridges_name_is_refused_until_it_is_gone(
    make_network: Callable[[], BridgeNetwork], make_pod: Callable[[], Pod], tmp_path: Path
) -> None:
    run("ip", "link", "add", "ktest0", "type", "veth")
    (tmp_path / "network/addresses").mkdir(parents=True)
    (tmp_path / "network/addresses/10.250.1.9").symlink_to("gone")
    network = make_network()
    pod = make_pod()
    with pytest.raises(DeviceConflict, match="ktest0 is not a bridge"):
        await network.setup()
    assert network.ready()[1] == "NetworkPluginNotReady"
    await network.reconcile(set())
    with pytest.raises(DeviceConflict):
        await network.attach(pod.sandbox_id, pod.netns, POD)
    run("ip", "link", "del", "ktest0")
    await network.attach(pod.sandbox_id, pod.netns, POD)
    assert network.ready() == (True, "", "")
    assert not (tmp_path / "network/addresses/10.250.1.9").is_symlink()
    await network.aclose()


async def test_a_missing_namespace_is_an_error_that_names_it(network: BridgeNetwork, tmp_path: Path) -> None:
    with pytest.raises(KernelRefused, match="no-such-netns"):
        await network.attach("a" * 64, tmp_path / "no-such-netns", POD)
    assert not any((tmp_path / "network/addresses").iterdir())


async def test_address_exhaustion_is_reported(node: None, tmp_path: Path, make_pod: Callable[[], Pod]) -> None:
    network = BridgeNetwork("ktest0", "10.250.1.0/30", tmp_path / "network")
    await network.setup()
    one = make_pod()
    two = make_pod()
    await network.attach(one.sandbox_id, one.netns, POD)
    with pytest.raises(AddressesExhausted, match="remove pods"):
        await network.attach(two.sandbox_id, two.netns, POD)
    await network.aclose()


@pytest.mark.skipif(
    [int(number) for number in re.findall(r"\d+", os.uname().release)[:2]] < [6, 8],
    reason="Linux before 6.8 activates a link when it chooses to",
)
async def test_the_first_datagram_reaches_a_new_pod(network: BridgeNetwork, make_pod: Callable[[], Pod]) -> None:
    for _ in range(60):  # a link that is still inactive loses about one in twenty
        pod = make_pod()
        with pod.socket(socket.SOCK_DGRAM) as server, socket.socket(type=socket.SOCK_DGRAM) as client:
            server.bind(("", 53))
            await network.join(pod.sandbox_id, pod.netns, [ip_address("10.250.1.7")])
            client.sendto(b"first", ("10.250.1.7", 53))
            assert server.recv(16) == b"first"
        await network.detach(pod.sandbox_id)


async def test_a_recreated_bridge_gets_back_its_own_ports_with_their_restrictions(
    make_pod: Callable[[], Pod], tmp_path: Path
) -> None:
    user = UserNetwork((Subnet("172.18.0.0/24"), Subnet("fd00:1::/64")), has_icc=False)
    published, private = make_pod(), make_pod()
    async with aclosing(BridgeNetwork("ktestuser", "", tmp_path, user=user)) as network:
        for pod in (published, private):
            await network.join(pod.sandbox_id, pod.netns)
        await network.publish(published.sandbox_id, [Mapping(80, 8080)])
        run("ip", "link", "del", "ktestuser")
        await network.setup()
        assert "fd00:1::1/64" in run("ip", "address", "show", "ktestuser")
        for pod in (published, private):
            port = run("ip", "-details", "link", "show", device_of(pod.sandbox_id))
            assert "master ktestuser" in port and "isolated on" in port
            assert ("hairpin on" in port) is (pod is published)
