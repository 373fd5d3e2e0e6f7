"""The host network of an additional node, against the kernel."""

import socket
import subprocess
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from knarr.cri_runtime.network import BridgeNetwork, PodIdentity
from knarr.cri_runtime.network.errors import AddressesExhausted
from knarr.cri_runtime.network.hostports import list_host_ports
from knarr.cri_runtime.network.types import HostNetwork
from knarr.linux import netns
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink
from knarr.protos.cri.runtime_pb2 import UDP, PortMapping

pytestmark = pytest.mark.root

POD = PodIdentity("default", "web", "uid-1")
BRIDGE = "10.250.1.1"
NODE = "10.250.1.6"
KUBELET = 10250


class Namespace:
    """Opens sockets in the namespace at ``path``; by default that of the underlying host."""

    def __init__(self, path: Path | str = netns.CURRENT) -> None:
        self.path = path

    def socket(self, kind: int = socket.SOCK_STREAM) -> socket.socket:
        with netns.opened(self.path) as namespace, netns.entered(namespace):
            sock = socket.socket(socket.AF_INET, kind)
        sock.settimeout(20)
        return sock


MACHINE = Namespace()


def source_seen(client: Any, address: tuple[str, int], server: Any, listens: tuple[str, int], bind: str = "") -> str:
    """Connect ``client`` to ``address``, accept at ``listens`` in ``server``, and return the client's address there."""
    with server.socket() as listener, client.socket() as sock:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(listens)
        listener.listen()
        sock.bind((bind, 0))
        sock.connect(address)
        connection, peer = listener.accept()
        connection.close()
        return str(peer[0])


def run(command: str) -> None:
    subprocess.run(command.split(), check=True)


def is_refused(client: Any, address: tuple[str, int]) -> bool:
    with client.socket() as sock:
        try:
            sock.connect(address)
        except ConnectionRefusedError:
            return True
    return False


@pytest.fixture
def host(tmp_path: Path) -> Namespace:
    return Namespace(tmp_path / "host-netns")


@pytest.fixture
async def start(node: None, tmp_path: Path, host: Namespace) -> AsyncIterator[Callable[[], Any]]:
    """Starts a daemon's network over the same records."""
    started: list[BridgeNetwork] = []

    async def set_up() -> BridgeNetwork:
        settings = HostNetwork(Path(host.path), NODE, "node-2", KUBELET)
        cluster = ["10.250.0.0/16"]
        started.append(BridgeNetwork("ktest0", "10.250.1.0/29", tmp_path / "net", cluster_cidrs=cluster, host=settings))
        await started[-1].setup()
        return started[-1]

    yield set_up
    for network in started:
        await network.aclose()
    netns.remove(host.path)


async def test_the_node_has_its_own_ports_and_address(start: Any, host: Namespace, make_pod: Any) -> None:
    network = await start()
    pod = make_pod()
    (ip,) = (await network.attach(pod.sandbox_id, pod.netns, POD)).ips
    with MACHINE.socket() as taken:
        taken.bind(("", 9100))
        taken.listen()
        assert source_seen(MACHINE, (NODE, 9100), host, ("", 9100)) == BRIDGE
        assert source_seen(pod, (NODE, 9100), host, ("", 9100)) == ip
    assert source_seen(host, (ip, 80), pod, ("", 80)) == NODE
    assert source_seen(host, (BRIDGE, 80), MACHINE, ("", 80)) == NODE
    for port in (KUBELET, 30000, 32767):
        assert source_seen(pod, (NODE, port), MACHINE, (BRIDGE, port)) == ip
        assert source_seen(MACHINE, (NODE, port), MACHINE, (BRIDGE, port)) == BRIDGE
        assert {source_seen(host, (address, port), MACHINE, (BRIDGE, port)) for address in (NODE, "127.0.0.1")} == {
            NODE
        }


async def test_no_pod_gets_the_nodes_address(start: Any, make_pod: Any) -> None:
    network = await start()
    *pods, last = (make_pod() for _ in range(5))
    assert NODE not in [(await network.attach(pod.sandbox_id, pod.netns, POD)).ips[0] for pod in pods]
    with pytest.raises(AddressesExhausted):
        await network.attach(last.sandbox_id, last.netns, POD)


async def test_host_ports_belong_to_the_node_and_not_to_the_underlying_host(
    start: Any, host: Namespace, make_pod: Any
) -> None:
    network = await start()
    local = make_pod()
    public = make_pod()
    await network.attach(
        local.sandbox_id, local.netns, POD, [PortMapping(container_port=80, host_port=54323, host_ip="127.0.0.1")]
    )
    mappings = [
        PortMapping(container_port=80, host_port=54323, host_ip=NODE),
        PortMapping(container_port=80, host_port=54323, host_ip=NODE, protocol=UDP),
        PortMapping(container_port=80, host_port=31000),
    ]
    await network.attach(public.sandbox_id, public.netns, POD, mappings)
    for bind in ("", NODE):
        assert source_seen(host, ("127.0.0.1", 54323), local, ("", 80), bind)
    for client in (host, MACHINE, local, public):
        for port in (54323, 31000):
            assert source_seen(client, (NODE, port), public, ("", 80))
    with public.socket(socket.SOCK_DGRAM) as server, host.socket(socket.SOCK_DGRAM) as client:
        server.bind(("", 80))
        client.connect((NODE, 54323))
        client.send(b"ping")
        server.sendto(b"pong", server.recvfrom(9)[1])
        assert client.recv(9) == b"pong"
    assert is_refused(MACHINE, ("127.0.0.1", 54323)) and is_refused(MACHINE, ("127.0.0.1", 31000))
    with Netlink(NETLINK_NETFILTER) as kernel:
        assert list(list_host_ports(kernel)) == []

    await network.detach(local.sandbox_id)
    assert source_seen(host, ("127.0.0.1", 54323), host, ("", 54323)) == "127.0.0.1"


async def test_a_declared_port_of_a_host_network_pod_is_not_a_node_port(start: Any, host: Namespace) -> None:
    network = await start()
    await network.publish("plex", [PortMapping(container_port=port, host_port=port) for port in (32400, KUBELET)])
    assert source_seen(MACHINE, (NODE, 32400), host, ("", 32400)) == BRIDGE
    assert source_seen(host, ("127.0.0.1", 32400), host, ("127.0.0.1", 32400)) == "127.0.0.1"
    assert source_seen(host, (NODE, KUBELET), MACHINE, (BRIDGE, KUBELET)) == NODE
    await network.detach("plex")
    assert source_seen(host, (NODE, 32400), MACHINE, (BRIDGE, 32400)) == NODE


@pytest.mark.needs("ip")
async def test_the_host_network_survives_restarts_and_damage_and_is_removed_by_a_teardown(
    start: Any, host: Namespace, make_pod: Any, devices: Any
) -> None:
    before = devices()
    pod = make_pod()
    await (await start()).attach(pod.sandbox_id, pod.netns, POD, [PortMapping(container_port=80, host_port=8080)])
    identity = Path(host.path).stat().st_ino
    network = await start()
    assert Path(host.path).stat().st_ino == identity
    inside = f"nsenter --net={host.path}"
    for damage in ("true", "ip link del ktest0h", "ip link del ktest0", f"{inside} nft flush ruleset"):
        run(damage)
        await network.repair()
        assert source_seen(host, ("127.0.0.1", 8080), pod, ("", 80)), damage
        assert source_seen(pod, (NODE, 80), host, ("", 80)), damage
    await network.teardown()
    await network.aclose()
    assert devices() == before and not Path(host.path).exists()
