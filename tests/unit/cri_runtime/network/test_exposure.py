"""What a neighboring host, a pod and another local user cannot do to a node's network."""

import asyncio
import select
import shutil
import socket
import subprocess
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest

from knarr.cri_runtime.network import BridgeNetwork, PodIdentity
from knarr.cri_runtime.network.types import Subnet, UserNetwork
from knarr.ctl.local.state.lock import claim, claim_network
from knarr.linux import locks
from knarr.protos.cri.runtime_pb2 import PortMapping
from tests.support.firewalls import load

pytestmark = [pytest.mark.needs("ip", "nft"), pytest.mark.root]

POD = PodIdentity("default", "web", "uid-1")
NODE = "192.168.77.1"
NEIGHBOR = "192.168.77.2"
FORGED = "10.250.9.9"
CLUSTER = ("10.250.0.0/16",)
KINDS = (socket.SOCK_STREAM, socket.SOCK_DGRAM)
SILENCE_S = 0.05
TIMEOUT_S = 10.0


def sh(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True, capture_output=True)


def route_loopback(client: Any, gateway: str) -> None:
    """Make a namespace send its packets for 127.0.0.1 to the node."""
    client.run("sysctl", "-qw", "net.ipv4.conf.all.route_localnet=1")
    client.run("ip", "route", "add", "127.0.0.1", "via", gateway)


def arrivals(client: Any, address: str, port: int, server: Any, wait_s: float, source: str = "") -> list[bool]:
    """Whether TCP and UDP to ``address`` and ``port`` arrive at port 80 of ``server``. None stands for the node."""
    with ExitStack() as stack:
        servers = []
        for kind in KINDS:
            far, near = (end.socket(kind) if end else socket.socket(type=kind) for end in (server, client))
            servers.append(stack.enter_context(far))
            far.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            far.bind(("", 80))
            if kind == socket.SOCK_STREAM:
                far.listen()
            stack.enter_context(near).setblocking(False)
            near.bind((source, 0))
            near.connect_ex((address, port))
            if kind == socket.SOCK_DGRAM:
                near.send(b"hello")
        return [bool(select.select([far], [], [], wait_s)[0]) for far in servers]


def is_open(client: Any, address: str, port: int, server: Any) -> bool:
    return all(arrivals(client, address, port, server, TIMEOUT_S))


def is_closed(client: Any, address: str, port: int, server: Any, source: str = "") -> bool:
    return not any(arrivals(client, address, port, server, SILENCE_S, source))


def published(port: int, host_ip: str = "") -> list[PortMapping]:
    return [PortMapping(protocol=name, container_port=80, host_port=port, host_ip=host_ip) for name in ("TCP", "UDP")]


@dataclass
class Host:
    """A node with a neighbor that routes everything to it."""

    neighbor: Any
    make_network: Callable[..., Any]


@pytest.fixture
async def host(make_pod: Callable[[], Any], tmp_path: Path) -> AsyncIterator[Host]:
    neighbor = make_pod()
    networks = []
    sh(f"ip link add eth0 type veth peer eth0 netns {neighbor.process.pid}; ip link set eth0 up")
    sh(f"ip address add {NODE}/24 dev eth0; ip route add default via {NEIGHBOR}")
    addresses = f"ip address add {NEIGHBOR}/24 dev eth0; ip address add {FORGED}/32 dev eth0"
    neighbor.run("sh", "-ec", f"{addresses}; ip link set eth0 up; ip route add default via {NODE}")
    route_loopback(neighbor, NODE)

    async def make_network(number: int, user: UserNetwork | None = None) -> BridgeNetwork:
        state = tmp_path / str(number)
        networks.append(
            BridgeNetwork(f"knarr{number}", f"10.250.{number}.0/24", state, cluster_cidrs=CLUSTER, user=user)
        )
        await networks[-1].setup()
        return networks[-1]

    yield Host(neighbor, make_network)
    await asyncio.gather(*(network.aclose() for network in networks))


@pytest.mark.parametrize("firewall", ["", "docker-legacy"])
@pytest.mark.parametrize("user", [None, UserNetwork((Subnet("172.18.0.0/16"),))], ids=["pods", "user-defined"])
async def test_a_port_on_loopback_is_closed_to_a_neighbor(
    user: UserNetwork | None, firewall: str, host: Host, make_pod: Callable[[], Any]
) -> None:
    if firewall:
        if not shutil.which("iptables-legacy"):
            pytest.skip("needs iptables-legacy")
        load(firewall)
    network = await host.make_network(0, user)
    pod = make_pod()
    await network.attach(pod.sandbox_id, pod.netns, POD, [*published(8001, "127.0.0.1"), *published(8002)])
    if user:
        pod.run("ip", "route", "add", "default", "via", "172.18.0.1")
    assert is_open(None, "127.0.0.1", 8001, pod)
    assert is_open(host.neighbor, NODE, 8002, pod)
    assert is_closed(host.neighbor, "127.0.0.1", 8001, pod)
    assert is_closed(host.neighbor, NODE, 8001, pod)
    assert is_closed(host.neighbor, "127.0.0.1", 80, None)


async def test_a_private_address_is_closed_only_to_other_hosts(host: Host, make_pod: Callable[[], Any]) -> None:
    network = await host.make_network(0)
    other_node = await host.make_network(1)
    container = make_pod()
    pod = make_pod()
    far_pod = make_pod()
    (private,) = (await network.attach(container.sandbox_id, container.netns, POD, published(8001))).ips
    (public,) = (await network.attach(pod.sandbox_id, pod.netns, POD)).ips
    await other_node.attach(far_pod.sandbox_id, far_pod.netns, POD)
    assert is_open(host.neighbor, private, 80, container)
    await network.make_private(container.sandbox_id)
    assert is_closed(host.neighbor, private, 80, container)
    network = await host.make_network(0)  # the runtime restarts
    assert is_closed(host.neighbor, private, 80, container)
    assert is_closed(host.neighbor, private, 80, container, source=FORGED)
    assert all(is_open(client, private, 80, container) for client in (None, pod, far_pod))
    assert is_open(host.neighbor, NODE, 8001, container)
    assert is_open(container, NEIGHBOR, 80, host.neighbor)
    assert is_open(host.neighbor, public, 80, pod)
    await network.detach(container.sandbox_id)
    successor = make_pod()
    await network.join(successor.sandbox_id, successor.netns, [ip_address(private)])
    assert is_open(host.neighbor, private, 80, successor)


async def test_a_pod_cannot_pose_as_the_nodes_loopback(host: Host, make_pod: Callable[[], Any]) -> None:
    network = await host.make_network(0)
    pod = make_pod()
    await network.attach(pod.sandbox_id, pod.netns, POD)
    sh("sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.knarr0.rp_filter=0 net.ipv4.conf.knarr0.accept_local=1")
    pod.run("sysctl", "-qw", "net.ipv4.conf.all.route_localnet=1")
    assert is_open(pod, "10.250.0.1", 80, None)
    assert is_closed(pod, "10.250.0.1", 80, None, source="127.0.0.2")


@pytest.mark.parametrize("path", [locks.FORWARDING, locks.ALLOCATION])
def test_only_root_can_take_the_locks_of_the_network(path: str, node: None) -> None:
    result = subprocess.run(["setpriv", "--reuid=65534", "flock", "-n", path, "true"], capture_output=True)
    assert result.returncode and result.stderr.startswith(b"flock: ")
    with locks.open_lock(path):
        assert Path(path).stat().st_mode & 0o077 == 0


def test_another_user_cannot_reserve_a_bridge(node: None) -> None:
    squatter = claim("bridge knarr0")  # an abstract socket, which every user may bind
    first = claim_network("bridge knarr0")
    assert squatter and first
    with squatter, first:
        assert claim_network("bridge knarr0") is None
    again = claim_network("bridge knarr0")
    assert again
    again.close()
