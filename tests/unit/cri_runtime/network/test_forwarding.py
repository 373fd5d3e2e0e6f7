"""The host forwards for pods only, and ends up as it was, or as a program that started meanwhile needs it."""

import asyncio
import select
import socket
import subprocess
from collections.abc import AsyncIterator, Callable
from concurrent.futures import wait
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
from support.waiting import until_async

from knarr.concurrency.tasks import cancel_and_wait
from knarr.cri_runtime.network import BridgeNetwork
from knarr.cri_runtime.network.bridge_repair import repair_forever
from knarr.cri_runtime.network.types import Subnet, UserNetwork
from knarr.linux import forwarding, netns
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink

pytestmark = [pytest.mark.needs("ip", "nft"), pytest.mark.root]

BOTH = [True, True]
NEITHER = [False, False]
DOCKER_STARTS = """
    for switch in ipv4/ip_forward ipv6/conf/default/forwarding ipv6/conf/all/forwarding; do
        grep -q 1 /proc/sys/net/$switch || echo 1 >/proc/sys/net/$switch
    done"""
"""dockerd writes only the settings that it finds off."""


def sh(script: str) -> str:
    return subprocess.run(["sh", "-ec", script], check=True, capture_output=True, text=True).stdout


def host_settings() -> str:
    return sh("nft list ruleset; cd /proc/sys/net; grep . ipv?/conf/*/forwarding ipv?/conf/*/accept_r[ae]*")


@dataclass
class Peer:
    """A network namespace with an IPv4 and an IPv6 address."""

    namespace: Any
    addresses: list[str]

    def socket(self, address: str) -> socket.socket:
        with netns.opened(self.namespace.netns) as descriptor, netns.entered(descriptor):
            return socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM)

    def reaches(self, other: Peer, wait_s: float = 10) -> list[bool]:
        """Whether a datagram of each IP version arrives, and its response. Without one, whether it arrives at all."""
        results = []
        for address in other.addresses:
            with self.socket(address) as client, other.socket(address) as server:
                server.bind((address, 0))
                client.sendto(b"?", server.getsockname())
                arrived = bool(select.select([server], [], [], wait_s)[0])
                if arrived and wait_s > 1:
                    server.sendto(*server.recvfrom(1))
                    arrived = bool(select.select([client], [], [], wait_s)[0])
                results.append(arrived)
        return results

    def leaks_to(self, other: Peer) -> list[bool]:
        return self.reaches(other, 0.05)


@dataclass
class Host:
    """A host whose neighbors route everything through it."""

    make_pod: Callable[[], Any]
    directory: Path
    networks: list[BridgeNetwork] = field(default_factory=list)

    def neighbor(self, device: str, number: int, bridge: str = "", last: int = 2) -> Peer:
        """A neighbor on a device of its own, or on a port of ``bridge``."""
        namespace = self.make_pod()
        v4 = f"198.18.{number}."
        v6 = f"fd00:{number}::"
        sh(f"""ip link add {device} up type veth peer eth0 netns {namespace.process.pid}
            {f"ip link add {bridge} up type bridge || true; ip link set {device} master {bridge}" if bridge else ""}
            ip address replace {v4}1/24 dev {bridge or device}
            ip address replace {v6}1/64 dev {bridge or device} nodad
            ip address replace fe80::1/64 dev {bridge or device} nodad""")
        script = f"""ip link set eth0 up; ip address add {v4}{last}/24 dev eth0
            ip address add {v6}{last}/64 dev eth0 nodad
            ip route add default via {v4}1; ip route add default via {v6}1"""
        namespace.run("sh", "-ec", script)
        return Peer(namespace, [f"{v4}{last}", f"{v6}{last}"])

    def network(self, number: int) -> BridgeNetwork:
        user = UserNetwork((Subnet(f"172.18.{number}.0/24"), Subnet(f"fd18:{number}::/64")))
        self.networks.append(BridgeNetwork(f"ktest{number}", "", self.directory / str(number), user=user))
        return self.networks[-1]

    async def start(self, number: int = 1) -> tuple[BridgeNetwork, Peer]:
        """A network of knarr, with a container."""
        network = self.network(number)
        pod = self.make_pod()
        await network.join(pod.sandbox_id, pod.netns)
        pod.run("sh", "-ec", f"ip route add default via 172.18.{number}.1; ip route add default via fd18:{number}::1")
        return network, Peer(pod, network.addresses_of(pod.sandbox_id))


@pytest.fixture
async def host(make_pod: Callable[[], Any], tmp_path: Path) -> AsyncIterator[Host]:
    if not forwarding.IPV6.devices.exists():
        pytest.skip("needs IPv6")
    sh("sysctl net.ipv4.ip_forward=1 net.ipv4.ip_forward=0 net.ipv6.conf.all.forwarding=0")  # all are inherited
    instance = Host(make_pod, tmp_path)
    yield instance
    await asyncio.gather(*(network.aclose() for network in instance.networks))


@pytest.fixture
def lan(host: Host) -> Peer:
    return host.neighbor("lan", 1)


@pytest.fixture
def vpn(host: Host) -> Peer:
    return host.neighbor("vpn", 2)


async def test_only_containers_are_forwarded_until_the_last_network_is_gone(
    host: Host, lan: Peer, vpn: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = host_settings()
    (first, one), (second, two) = await host.start(1), await host.start(2)
    monkeypatch.setattr(
        "knarr.cri_runtime.network.bridge_repair.CHECK_INTERVAL_S", 1000
    )  # the kernel notifies of a new device
    monitor = asyncio.create_task(first.keep())
    await asyncio.sleep(0)
    later = host.neighbor("later", 3)
    await until_async(lambda: forwarding.IPV4.is_set("later"))
    monitor.cancel()
    await asyncio.wait([monitor])
    assert not forwarding.IPV4.is_set("default")
    assert [one.reaches(lan), one.reaches(vpn), two.reaches(later)] == [BOTH] * 3
    assert [lan.leaks_to(vpn), vpn.leaks_to(lan), later.leaks_to(vpn)] == [NEITHER] * 3
    sh("ip link del later")
    await first.teardown()
    assert (two.reaches(vpn), lan.leaks_to(vpn)) == (BOTH, NEITHER)
    await second.teardown()
    assert host_settings() == before


async def test_another_network_changes_only_the_guards_set_of_devices(host: Host) -> None:
    rules = f"nft --handle --stateless list chain inet {forwarding.IPV4.table} {forwarding.CHAIN}"
    devices = f"nft list table inet {forwarding.IPV4.table} | grep -o 'ktest[0-9]' | sort"
    first, second = host.network(1), host.network(2)
    await first.setup()
    before = sh(rules)
    await second.setup()
    assert (sh(rules), sh(devices).split()) == (before, ["ktest1", "ktest2"])
    await first.teardown()
    assert (sh(rules), sh(devices).split()) == (before, ["ktest2"])


async def test_ipv6_is_forwarded_only_while_a_network_has_it(host: Host) -> None:
    host.networks.append(pods := BridgeNetwork("ktest0", "10.250.1.0/24", host.directory))
    await pods.setup()
    assert not forwarding.IPV6.is_set("all")
    network, _ = await host.start()
    await network.teardown()
    assert not forwarding.IPV6.is_set("all") and forwarding.IPV6.table not in sh("nft list tables")


async def test_a_program_that_starts_later_takes_forwarding_over(
    host: Host, lan: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("knarr.cri_runtime.network.bridge_repair.CHECK_INTERVAL_S", 1000)  # the kernel notifies of it
    network, container = await host.start()
    theirs = host.neighbor("port", 3, bridge="docker0")
    monitor = asyncio.create_task(network.keep())
    await asyncio.sleep(0)
    assert sh("cd /proc/sys/net; cat ipv4/ip_forward ipv6/conf/default/forwarding") == "0\n0\n"
    sh(DOCKER_STARTS)
    await until_async(lambda: "turned_on" not in sh("nft list tables"), "the guards to be deleted")
    monitor.cancel()
    await asyncio.wait([monitor])
    assert [theirs.reaches(lan), container.reaches(lan)] == [BOTH] * 2
    await network.teardown()
    assert (theirs.reaches(lan), sh("nft list tables")) == (BOTH, "")


async def test_a_takeover_is_respected_that_no_runtime_has_seen(host: Host, lan: Peer, vpn: Peer) -> None:
    network, _ = await host.start()
    sh(DOCKER_STARTS)
    await network.teardown()
    assert (lan.reaches(vpn), sh("nft list tables")) == (BOTH, "")


async def test_a_router_stays_one_until_its_administrator_ends_that(host: Host, lan: Peer, vpn: Peer) -> None:
    sh(DOCKER_STARTS)
    before = host_settings()
    network, _ = await host.start(1)
    assert lan.reaches(vpn) == BOTH
    await network.teardown()
    assert host_settings() == before
    network, container = await host.start(2)
    sh("sysctl net.ipv4.ip_forward=0 net.ipv6.conf.all.forwarding=0")
    await network.repair()
    assert (container.reaches(vpn), lan.leaks_to(vpn)) == (BOTH, NEITHER)


async def test_devices_and_bridges_that_forwarded_before_still_do(host: Host, lan: Peer, vpn: Peer) -> None:
    one, two = (host.neighbor(f"port{last}", 3, bridge="vms", last=last) for last in (2, 3))
    sh("sysctl net.ipv4.conf.lan.forwarding=1 net.ipv4.conf.vpn.forwarding=1 net.ipv6.conf.lan.forwarding=1")
    sh("ip link set vms type bridge nf_call_iptables 1 nf_call_ip6tables 1")
    before = host_settings()
    network, _ = await host.start()
    assert one.reaches(two) == BOTH
    assert lan.reaches(Peer(vpn.namespace, vpn.addresses[:1])) == [True]
    assert lan.leaks_to(Peer(vpn.namespace, vpn.addresses[1:])) == [False]  # that setting alone forwards nothing
    assert one.leaks_to(vpn) == NEITHER
    await network.teardown()
    assert host_settings() == before


async def test_the_host_keeps_accepting_router_advertisements(host: Host, lan: Peer) -> None:
    def advertise(lifetime_s: int) -> None:
        with netns.opened(lan.namespace.netns) as descriptor, netns.entered(descriptor):
            router = socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)
            index = socket.if_nametoindex("eth0")
        with router:
            router.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
            router.bind(("fe80::2", 0, 0, index))
            router.sendto(bytes([134, 0, 0, 0, 64, 0]) + lifetime_s.to_bytes(2) + bytes(8), ("ff02::1", 0, 0, index))

    lan.namespace.run("ip", "address", "add", "fe80::2/64", "dev", "eth0", "nodad")
    await until_async(lambda: advertise(900) or sh("ip -6 route show default"), "a default route")
    await host.start()
    assert "via fe80::2" in sh("ip -6 route show default")
    await until_async(lambda: advertise(0) or not sh("ip -6 route show default"), "the route to be withdrawn")


@pytest.mark.parametrize("is_killed", [False, True])
async def test_the_guard_and_the_undo_survive_a_flush(is_killed: bool, host: Host, lan: Peer, vpn: Peer) -> None:
    before = host_settings()
    network = (await host.start())[0] if not is_killed else BridgeNetwork("ktest1", "10.250.1.0/24", host.directory)
    await network.setup()
    sh("nft flush ruleset")
    if is_killed:
        await network.aclose()
        host.networks.append(network := BridgeNetwork("ktest1", "10.250.1.0/24", host.directory))
    await (network.setup() if is_killed else network.check_filters(None))
    assert lan.leaks_to(vpn) == NEITHER
    await network.teardown()
    assert host_settings() == before


@pytest.mark.parametrize("has_docker", [False, True])
async def test_forwarding_that_an_earlier_release_enabled_is_guarded_and_undone(
    has_docker: bool, host: Host, lan: Peer, vpn: Peer
) -> None:
    sh(f"nft add table inet {forwarding.IPV4.table}; nft add table inet {forwarding.IPV6.table}; {DOCKER_STARTS}")
    theirs = host.neighbor("port", 3, bridge="docker0") if has_docker else None
    network, container = await host.start()
    assert (container.reaches(vpn), lan.leaks_to(vpn)) == (BOTH, NEITHER)
    assert theirs is None or theirs.reaches(lan) == BOTH
    await network.teardown()
    assert sh("nft list tables") == ""
    assert theirs.reaches(lan) == BOTH if theirs else lan.leaks_to(vpn) == NEITHER


async def test_an_external_runtime_shares_the_guard_with_another_cluster(host: Host, lan: Peer, vpn: Peer) -> None:
    pod = host.neighbor("veth12345678", 3)  # as the CNI plugin ptp connects it
    before = host_settings()
    network, _ = await host.start()
    with Netlink(NETLINK_NETFILTER) as tables:
        forwarding.Forwarding(forwarding.IPV4, tables).keep_external("10_96_0_0")
        assert sh("cat /proc/sys/net/ipv4/ip_forward") == "1\n"  # or the plugin would set it
        await network.repair()
        await network.teardown()
        assert pod.reaches(Peer(vpn.namespace, vpn.addresses[:1])) == [True]
        assert lan.leaks_to(vpn) == NEITHER
        forwarding.release(tables, external="10_96_0_0")
    assert host_settings() == before


async def test_forwarding_stays_enabled_for_a_network_set_up_during_the_last_teardown(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = host.network(1), host.network(2)
    await first.setup()
    loop = asyncio.get_running_loop()
    setups = []
    find_users = forwarding._find_users

    def find_users_slowly(tables: Netlink) -> Any:
        users = find_users(tables)
        if not setups:
            setups.append(asyncio.run_coroutine_threadsafe(second.setup(), loop))
            wait(setups, timeout=0.3)  # the setup must block until the teardown is complete
        return users

    monkeypatch.setattr(forwarding, "_find_users", find_users_slowly)
    await first.teardown()
    await asyncio.wrap_future(setups[0])
    assert forwarding.IPV4.is_set("lo") and forwarding.IPV6.is_set("all")


async def test_a_check_of_many_bridges_reads_the_hosts_forwarding_once(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    only_ipv4 = BridgeNetwork("ktest9", "10.250.1.0/24", host.directory / "9")
    host.networks.append(only_ipv4)
    networks = [only_ipv4, host.network(1), host.network(2)]
    for network in networks:
        await network.setup()
    steps = []
    keep = forwarding.Forwarding.keep
    repair_last = networks[-1]._repair
    monkeypatch.setattr(forwarding.Forwarding, "keep", lambda self: (steps.append(self._family), keep(self))[1])
    monkeypatch.setattr(networks[-1], "_repair", lambda *args: (repair_last(*args), steps.append("done")))
    monkeypatch.setattr("knarr.cri_runtime.network.bridge_repair.until_tick", lambda _: 0)
    watcher = asyncio.create_task(repair_forever({network.table: network for network in networks}))
    await until_async(lambda: "done" in steps, "a check of all bridges")
    await cancel_and_wait(watcher)
    assert steps[: steps.index("done")] == [forwarding.IPV4, forwarding.IPV6]
