"""Routes between hosts: network namespaces on one link, and one behind a router."""

import subprocess
import sys
from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

import pyroute2  # noqa: F401  the forked children use it
import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from support.machines import has_wireguard
from support.waiting import TIMEOUT_FACTOR

from knarr.control.api.cluster.nodes import MACHINE
from knarr.cri_runtime.linux.namespace import setns
from knarr.linux.constants import CLONE_NEWNET
from knarr.protos.k8s.core_v1_pb2 import Node
from knarr.proxy.hosts.lan import owner_of
from knarr.proxy.hosts.nodes import split
from knarr.proxy.hosts.pod_routes import Host as Machine
from knarr.proxy.hosts.pod_routes import PodRoutes
from knarr.proxy.hosts.wireguard import Key, Peer, peers_of
from tests.support.forked import in_child

pytestmark = [pytest.mark.needs("ip"), pytest.mark.root]

CONNECT = """
import socket, sys
try:
    socket.create_connection((sys.argv[2], 9), 2, (sys.argv[1], 0))
except ConnectionRefusedError:
    print("refused")
except OSError as err:
    print(err)
"""
RECEIVE = """
import socket, sys
wireguard = socket.create_server((sys.argv[1], 7))
print("ready", flush=True)
with wireguard.accept()[0] as line:
    print(sum(len(part) for part in iter(lambda: line.recv(65536), b"")))
"""
SEND = """
import socket, sys
with socket.create_connection((sys.argv[2], 7), float(sys.argv[4]), (sys.argv[1], 0)) as line:
    line.sendall(bytes(int(sys.argv[3])))
"""


class Host:
    """A host: a network namespace with the address of a pod."""

    def __init__(self, process: subprocess.Popen[bytes], address: str, pod_cidr: str) -> None:
        self.process = process
        self.machine = Machine(address, pod_cidr)
        self.key: Path | None = None
        self.pod = pod_cidr.replace(".0/24", ".7")

    def run(self, *command: str) -> str:
        enter = ["nsenter", f"--net=/proc/{self.process.pid}/ns/net", *command]
        return subprocess.run(enter, check=True, capture_output=True, text=True).stdout

    def match(self, *others: Host) -> None:
        def work() -> None:
            with Path(f"/proc/{self.process.pid}/ns/net").open() as network:
                setns(network.fileno(), CLONE_NEWNET)
            routes = PodRoutes("test", Key(self.key, 51820) if self.key else None)
            assert routes.match([self.machine], [other.machine for other in others]), "the routes do not match"

        in_child(work)  # a new interpreter would take seconds under emulation

    def encrypt(self, folder: Path) -> None:
        """Give the host a WireGuard key."""
        key = X25519PrivateKey.generate()
        self.key = folder / self.machine.address
        self.key.write_text(b64encode(key.private_bytes_raw()).decode())
        self.machine = replace(
            self.machine, wireguard=f"{b64encode(key.public_key().public_bytes_raw()).decode()}:51820"
        )

    def reaches(self, other: Host) -> bool:
        """Whether a connection from this host's pod reaches the other's. Nothing listens there, so it is refused."""
        return self.run(sys.executable, "-c", CONNECT, self.pod, other.pod).strip() == "refused"

    def pings(self, other: Host) -> bool:
        """Whether the other host's pod replies to pings, including packets that the tunnel must fragment."""
        ping = ["nsenter", f"--net=/proc/{self.process.pid}/ns/net", "busybox", "ping", "-c", "1", "-I", self.pod]
        return (
            subprocess.run(
                [*ping, "-s", "1460", "-W", str(2 * TIMEOUT_FACTOR), other.pod], capture_output=True
            ).returncode
            == 0
        )

    def sends(self, other: Host, size: int) -> bool:
        """Whether ``size`` bytes arrive."""
        command = ["nsenter", f"--net=/proc/{other.process.pid}/ns/net", sys.executable, "-c", RECEIVE, other.pod]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as listener:
            assert listener.stdout is not None and listener.stdout.readline()
            self.run(sys.executable, "-c", SEND, self.pod, other.pod, str(size), str(5 * TIMEOUT_FACTOR))
            return int(listener.stdout.readline()) == size


@contextmanager
def host(address: str, pod_cidr: str) -> Iterator[Host]:
    process = subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; exec sleep 600"], stdout=subprocess.PIPE)
    assert process.stdout is not None
    process.stdout.readline()
    instance = Host(process, address, pod_cidr)
    try:
        instance.run("ip", "link", "set", "lo", "up")
        instance.run("ip", "address", "add", f"{instance.pod}/32", "dev", "lo")
        yield instance
    finally:
        process.kill()
        process.communicate()


def plug(switch: Host, member: Host, name: str, address: str, gateway: str = "") -> None:
    """Connect a host to the switch."""
    switch.run("ip", "link", "add", name, "type", "veth", "peer", "name", name, "netns", str(member.process.pid))
    switch.run("ip", "link", "set", name, "master", "bridge", "up")
    member.run("ip", "address", "add", f"{address}/24", "dev", name)
    member.run("ip", "link", "set", name, "up")
    if gateway:
        member.run("ip", "route", "add", "default", "via", gateway)


@pytest.fixture
def hosts() -> Iterator[dict[str, Host]]:
    """``a`` and ``b`` on one link, ``c`` behind ``router``."""
    with connected() as by_name:
        yield by_name


@contextmanager
def connected() -> Iterator[dict[str, Host]]:
    """Start the hosts."""
    with ExitStack() as stack:
        near, far = (stack.enter_context(host("", "10.1.0.0/24")) for _ in range(2))
        for switch in (near, far):
            switch.run("ip", "link", "add", "bridge", "type", "bridge")
            switch.run("ip", "link", "set", "bridge", "up")
        router = stack.enter_context(host("192.0.2.1", "10.1.9.0/24"))
        by_name = {
            "a": stack.enter_context(host("192.0.2.10", "10.1.1.0/24")),
            "b": stack.enter_context(host("192.0.2.11", "10.1.2.0/24")),
            "c": stack.enter_context(host("203.0.113.12", "10.1.3.0/24")),
        }
        plug(near, router, "to-near", "192.0.2.1")
        plug(far, router, "to-far", "203.0.113.1")
        router.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
        plug(near, by_name["a"], "to-a", "192.0.2.10", "192.0.2.1")
        plug(near, by_name["b"], "to-b", "192.0.2.11", "192.0.2.1")
        plug(far, by_name["c"], "to-c", "203.0.113.12", "203.0.113.1")
        yield by_name


def test_pods_of_all_hosts_reach_each_other(hosts: dict[str, Host]) -> None:
    a, b, c = hosts.values()
    all_hosts = (a, b, c)
    assert not a.reaches(b)
    for current in all_hosts:
        current.match(*(other for other in all_hosts if other is not current))
    for current in all_hosts:
        for other in all_hosts:
            assert current is other or current.reaches(other), f"{current.machine} does not reach {other.machine}"
    assert a.sends(c, 1 << 20), "large packets do not fit through the tunnel"
    assert "via 192.0.2.11" in a.run("ip", "route", "show", b.machine.pod_cidr)
    assert "vxlan" in a.run("ip", "-d", "link", "show", "type", "vxlan")
    a.match(b)  # again, without c
    assert a.reaches(b) and not a.reaches(c)
    assert a.run("ip", "-d", "link", "show", "type", "vxlan") == ""
    a.match()
    assert a.run("ip", "route", "show", "proto", "76") == ""


def test_routes_follow_a_host_whose_address_changes(hosts: dict[str, Host]) -> None:
    a, b, c = all_hosts = tuple(hosts.values())
    for address in ("192.0.2.10", "192.0.2.20"):
        a.run("sh", "-c", f"ip address flush to-a; ip address add {address}/24 dev to-a")
        a.run("ip", "route", "replace", "default", "via", "192.0.2.1")
        a.machine = replace(a.machine, address=address)
        for current in all_hosts:
            current.match(*(other for other in all_hosts if other is not current))
        assert a.reaches(b) and a.reaches(c)


def test_the_route_to_a_local_bridge_is_never_replaced(hosts: dict[str, Host]) -> None:
    a, b, _ = hosts.values()
    a.run("sh", "-c", "ip link add pods up type bridge; ip address add 10.1.2.1/24 dev pods")
    before = a.run("ip", "route", "show", b.machine.pod_cidr)
    for others in ([b], []):
        a.match(*others)
        assert a.run("ip", "route", "show", b.machine.pod_cidr).split()[:5] == before.split()[:5] != []


def test_an_unreachable_host_does_not_prevent_routes_to_the_others(hosts: dict[str, Host]) -> None:
    a, b, c = hosts.values()
    a.run("ip", "route", "del", "default")
    with pytest.raises(AssertionError, match="the routes do not match"):
        a.match(c, b)
    b.match(a)
    assert a.reaches(b)


def test_all_traffic_between_hosts_is_encrypted(hosts: dict[str, Host], tmp_path: Path) -> None:
    if not has_wireguard():
        pytest.skip("the kernel has no WireGuard")
    a, b, c = all_hosts = tuple(hosts.values())
    for current in all_hosts:
        current.encrypt(tmp_path)
        setup = "add table inet plain; add chain inet plain heard { type filter hook prerouting priority -300; }"
        current.run("nft", f'{setup}; add rule inet plain heard iifname "to-*" ip saddr 10.1.0.0/16 counter')
    for current in all_hosts:
        current.match(*(other for other in all_hosts if other is not current))
    for current in all_hosts:
        for other in all_hosts:
            assert current is other or current.pings(other), f"{current.machine} does not reach {other.machine}"
    assert a.sends(c, 1 << 20), "large packets do not fit through the tunnel"
    b.encrypt(tmp_path)  # the host is recreated with another key
    b.run("sh", "-c", "ip link del $(ip -br link show type wireguard | cut -d' ' -f1)")
    a.match(b, c)
    b.match(a)
    assert a.pings(b) and a.pings(c) and not b.pings(c)
    a.match(c)  # without b
    assert a.pings(c) and not a.pings(b)
    for current in all_hosts:
        assert "counter packets 0" in current.run("nft", "list", "table", "inet", "plain"), (
            "something was not encrypted"
        )
    a.match()
    assert a.run("ip", "link", "show", "type", "wireguard") == "" == a.run("ip", "route", "show", "proto", "76")


def test_nodes_on_one_host_share_its_key_and_those_without_a_key_are_skipped() -> None:
    nodes = [
        ("key:51820", "192.0.2.5", "10.1.4.0/24"),
        ("key:51820", "192.0.2.5", "10.1.3.0/24"),
        ("", "192.0.2.6", "10.1.5.0/24"),
        ("wrong", "192.0.2.7", "10.1.6.0/24"),
    ]
    assert peers_of(nodes) == [Peer("key", "192.0.2.5", 51820, ("10.1.3.0/24", "10.1.4.0/24"))]


def node(name: str, address: str, pod_cidr: str, machine: str = "") -> Node:
    obj = Node(metadata={"name": name}, spec={"podCIDR": pod_cidr})
    obj.status.addresses.add(type="InternalIP", address=address)
    if machine:
        obj.metadata.annotations[MACHINE] = machine
    return obj


def test_nodes_are_split_into_local_and_remote() -> None:
    nodes = [
        node("here", "127.0.0.1", "10.1.0.0/24"),
        node("here-2", "10.1.1.1", "10.1.1.0/24", machine="127.0.0.1"),
        node("there-2", "10.1.3.1", "10.1.3.0/24", machine="192.0.2.5"),
        node("new", "192.0.2.6", ""),
    ]
    local, others = split(nodes, lambda address: address == "127.0.0.1")
    assert [entry.pod_cidr for entry in local] == ["10.1.0.0/24", "10.1.1.0/24"]
    assert others == [Machine("192.0.2.5", "10.1.3.0/24")]


def test_a_host_recognizes_its_nodes_while_they_have_its_old_address() -> None:
    nodes = [
        node("here", "192.0.2.4", "10.1.0.0/24"),
        node("here-2", "10.1.1.1", "10.1.1.0/24", machine="192.0.2.4"),
        node("there", "192.0.2.5", "10.1.3.0/24"),
    ]
    local, others = split(nodes, lambda address: address == "192.0.2.44", "here")
    assert [entry.pod_cidr for entry in local] == ["10.1.0.0/24", "10.1.1.0/24"]
    assert others == [Machine("192.0.2.5", "10.1.3.0/24")]


def test_only_the_addresses_of_a_lost_host_move() -> None:
    addresses = [f"192.0.2.{number}" for number in range(100, 200)]
    machines = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
    before = {address: owner_of(address, machines) for address in addresses}
    assert set(before.values()) == set(machines)
    after = {address: owner_of(address, machines[:2]) for address in addresses}
    assert all(after[address] == machine for address, machine in before.items() if machine != "10.0.0.3")
    assert owner_of("192.0.2.1", []) == ""
