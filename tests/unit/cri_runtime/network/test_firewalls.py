"""Pods with third-party firewalls: connectivity, also after a reload, and cleanup at teardown."""

import asyncio
import shutil
import socket
import subprocess
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import pytest
from support.waiting import run_ready_tasks, until_async

from knarr.concurrency.tasks import cancel_and_wait
from knarr.cri_runtime.network import BridgeNetwork, PodIdentity
from knarr.linux.firewall import kernel
from knarr.linux.firewall.packets import pod_packets
from tests.support.firewalls import FIREWALLS, load, saved

pytestmark = [
    pytest.mark.root,
    pytest.mark.needs("iptables-legacy", "nft", "ip"),
]

POD = PodIdentity("default", "kubia", "uid-1")
NODE = "192.168.77.1"
WORLD = "192.168.77.2"
BANNED = "198.51.100.66"
TIMEOUT_S = 5.0


@dataclass(frozen=True)
class Mapping:
    """A stand-in with the fields of CRI's PortMapping."""

    container_port: int = 80
    host_port: int = 8080
    protocol: int = 0
    host_ip: str = ""


@dataclass
class Topology:
    """A node with two pods, and an external host (``world``) behind its uplink. All three listen on port 80."""

    one: Any
    two: Any
    world: Any

    def can_connect(self, end: Any, host: str, port: int = 80, source: str = "", timeout_s: float = 3.5) -> bool:
        """Whether ``end`` (the node if None) can connect. A lost first packet is retransmitted after 1 s."""
        sock = end.socket() if end else socket.socket()
        with sock:
            sock.settimeout(timeout_s)
            try:
                sock.bind((source, 0))
                sock.connect((host, port))
            except OSError:
                return False
            return True

    def unreachable(self, timeout_s: float = 3.5) -> list[str]:
        """The paths that should connect but do not."""
        reachable = {
            "pod to pod": self.can_connect(self.one, "10.250.1.3", timeout_s=timeout_s),
            "pod to world": self.can_connect(self.one, WORLD, timeout_s=timeout_s),
            "world to published port": self.can_connect(self.world, NODE, 8080, timeout_s=timeout_s),
            "pod to published port": self.can_connect(self.one, NODE, 8080, timeout_s=timeout_s),
            "node to pod": self.can_connect(None, "10.250.1.2", timeout_s=timeout_s),
            "node to published port": self.can_connect(None, "127.0.0.1", 8080, timeout_s=timeout_s),
        }
        return [path for path, is_reachable in reachable.items() if not is_reachable]


def run(*command: str | bytes) -> None:
    subprocess.run(command, check=True, capture_output=True)


@contextmanager
def listening(*ends: Any) -> Iterator[None]:
    """Listen on port 80 in each namespace. The kernel completes the handshakes; nothing accepts the connections."""
    socks = [end.socket() for end in ends]
    for sock in socks:
        sock.bind(("", 80))
        sock.listen(4096)
    yield
    for sock in socks:
        sock.close()


@pytest.fixture
async def place(make_network: Callable[[], BridgeNetwork], make_pod: Callable[[], Any]) -> AsyncIterator[Topology]:
    """The topology without its network, which the test sets up with ``attach``."""
    world = make_pod()
    run("ip", "link", "add", "uplink0", "type", "veth", "peer", "name", "eth0", "netns", str(world.process.pid))
    run("ip", "address", "add", f"{NODE}/24", "dev", "uplink0")
    run("ip", "link", "set", "uplink0", "up")
    run("ip", "route", "add", "default", "via", WORLD)
    for address in (f"{WORLD}/24", f"{BANNED}/32"):
        world.run("ip", "address", "add", address, "dev", "eth0")
    world.run("ip", "link", "set", "eth0", "up")
    instance = Topology(make_pod(), make_pod(), world)
    with listening(instance.one, instance.two, world):
        yield instance


async def attach(network: BridgeNetwork, place: Topology) -> None:
    await network.attach(place.one.sandbox_id, place.one.netns, POD)
    await network.attach(place.two.sandbox_id, place.two.netns, POD, [Mapping()])


@pytest.mark.parametrize("name", FIREWALLS)
async def test_pods_stay_connected_through_a_firewall_reload(
    name: str, place: Topology, make_network: Callable[[], BridgeNetwork], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kernel, "RECHECK_LEGACY_S", 0.1)
    load(name)
    before = saved()
    network = make_network()
    await network.setup()
    monitor = asyncio.create_task(network.keep())
    await attach(network, place)
    try:
        assert await asyncio.to_thread(place.unreachable) == []
        network._thread.submit(lambda: None).result()  # a check in progress could repair the reload at once
        load(name)  # as a reload does
        assert not place.can_connect(place.one, WORLD, timeout_s=0.01)  # the network has not noticed the reload yet
        async with asyncio.timeout(40):
            while await asyncio.to_thread(place.unreachable, 0.1):
                pass
        network._thread.submit(lambda: None).result()  # the repair may be incomplete
        assert kernel.find_obstacles(pod_packets("ktest0", "10.250.1.2", "uplink0")) == []
    finally:
        monitor.cancel()
        await asyncio.wait([monitor])
        await network.teardown()
        await network.aclose()
    assert saved() == before


DAMAGES = {
    "the bridge is down": "ip link set ktest0 down",
    "its address is flushed": "ip address flush ktest0",
    "its route is deleted": "ip route del 10.250.1.0/24",
    "the bridge is deleted": "ip link del ktest0",
    "hardening": "cd /proc/sys/net/ipv4; echo 0 | tee conf/*/forwarding conf/*/route_localnet; "
    "echo 1 | tee conf/*/rp_filter conf/*/arp_ignore",
    "a container engine has stopped": "iptables -F; iptables -P FORWARD DROP; sysctl net.ipv4.ip_forward=1 "
    "net.ipv4.ip_forward=0",
}


async def test_damage_to_the_network_by_other_software_is_repaired(
    place: Topology, network: BridgeNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("knarr.cri_runtime.network.bridge_repair.CHECK_INTERVAL_S", 0.1)
    await attach(network, place)
    for name, damage in DAMAGES.items():
        run("sh", "-ec", damage)
        assert place.unreachable(0.02), f"{name}: no harm is done"
        monitor = asyncio.create_task(network.keep())
        try:
            async with asyncio.timeout(40):
                while await asyncio.to_thread(place.unreachable, 0.1):
                    pass
        finally:
            monitor.cancel()
            await asyncio.wait([monitor])
    run("sh", "-c", "bridge -d link | grep 'hairpin on'")


@pytest.mark.parametrize("step", ["_repair", "_open_firewalls"])
async def test_no_repair_outlives_its_cancellation(
    step: str, network: BridgeNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    started = threading.Event()
    may_continue = threading.Event()
    repair = getattr(network, step)

    def paused(*args: Any) -> Any:
        started.set()
        may_continue.wait()
        return repair(*args)

    monkeypatch.setattr("knarr.cri_runtime.network.bridge_repair.CHECK_INTERVAL_S", 0.01 if step == "_repair" else 3600)
    monkeypatch.setattr(network, step, paused)
    monitor = asyncio.create_task(network.keep())
    try:
        await until_async(started.is_set, "the repair to start")
        monitor.cancel()
        await run_ready_tasks()
        assert not monitor.done()
    finally:
        may_continue.set()
        await cancel_and_wait(monitor)
    assert monitor.cancelled()


@pytest.mark.parametrize("name", ["docker", "ufw", "nftables"])
async def test_an_explicitly_banned_address_stays_blocked(
    name: str, place: Topology, make_network: Callable[[], BridgeNetwork]
) -> None:
    load(name)
    network = make_network()
    await network.setup()
    await attach(network, place)
    assert place.can_connect(place.world, NODE, 8080)
    assert not place.can_connect(place.world, NODE, 8080, source=BANNED, timeout_s=0.2)
    await network.aclose()


async def test_only_published_ports_are_opened_to_the_world(
    place: Topology, make_network: Callable[[], BridgeNetwork]
) -> None:
    load("docker")
    network = make_network()
    await network.setup()
    await attach(network, place)
    place.world.run("ip", "route", "add", "10.250.1.0/24", "via", NODE)
    assert not place.can_connect(place.world, "10.250.1.3", timeout_s=0.2)
    await network.aclose()


async def test_a_failed_check_is_retried(
    place: Topology,
    monkeypatch: pytest.MonkeyPatch,
    make_network: Callable[[], BridgeNetwork],
    caplog: pytest.LogCaptureFixture,
) -> None:
    network = make_network()
    await network.setup()
    run("ip", "link", "delete", "ktest0")
    monkeypatch.setattr(network, "_repair", lambda *_: None)  # or the bridge could be back before the check
    monitor = asyncio.create_task(network.keep())
    for _ in range(2):
        caplog.clear()
        run("nft", "delete", "table", "inet", "knarr_ktest0")  # restoring it fails halfway without the bridge
        await until_async(lambda: caplog.records or monitor.done(), "the failed check")
        assert not monitor.done()
        assert "cannot check the firewalls" in caplog.text
    await cancel_and_wait(monitor)
    await network.aclose()


@pytest.mark.parametrize("tool", ["iptables-legacy", "iptables-nft"])
async def test_third_party_rules_may_have_any_comment_and_mask(
    tool: str, place: Topology, make_network: Callable[[], BridgeNetwork]
) -> None:
    if not shutil.which(tool):
        pytest.skip(f"needs {tool}")
    comment = "für".encode("latin-1")
    run(tool, "-A", "FORWARD", "-m", "comment", "--comment", comment, "-j", "DROP")
    run(tool, "-I", "FORWARD", "-s", "10.0.0.1/255.0.0.255", "-j", "ACCEPT")
    network = make_network()
    await network.setup()
    await attach(network, place)
    assert place.can_connect(place.one, WORLD)
    await network.teardown()
    await network.aclose()
