"""The port forwarder of a rootless cluster, run as an ordinary user between real network namespaces."""

import json
import os
import random
import re
import select
import shutil
import signal
import socket
import struct
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from socket import IPPROTO_TCP as TCP
from socket import IPPROTO_UDP as UDP

import pytest
from support.rootless_host import ADDRESS, FAR, ROUTER, USER, Computer
from support.waiting import until

from knarr.cri_runtime.linux.namespace import setns
from knarr.ctl.local.host.port_forwarder import start
from knarr.ctl.local.host.port_forwarder.sockets import Listeners, NetworkNamespace
from knarr.linux.host_access import FORWARDED_HOST, LIMA_DATA, is_localhost_exported
from knarr.linux.socket_owner import OTHER_USER_ADDRESS
from knarr.network import service_ports
from knarr.network.forwarded_ports import Port

pytestmark = pytest.mark.root

ENSURE = (
    "import sys, pathlib, knarr.ctl.local.host.port_forwarder.start as s; "
    "h = pathlib.Path.home(); s.ensure(int(sys.argv[1]), h, h / 'log')"
)
BOTH = pytest.mark.parametrize("protocol", [TCP, UDP], ids=["tcp", "udp"])


class Network:
    """A host whose user has a network namespace with a port forwarder."""

    def __init__(self, computer: Computer, stack: ExitStack) -> None:
        self.computer = computer
        self.stack = stack
        self.holder = computer.hold([*computer.as_user, "unshare", "--map-root-user", "--net"])
        self.ensure()
        self.machine, self.cluster, self.world = map(self._side, (computer.pid, self.holder, computer.world))

    def _side(self, pid: int) -> NetworkNamespace:
        with Path(f"/proc/{pid}/ns/net").open() as namespace:
            return NetworkNamespace(lambda: setns(namespace.fileno()))

    def ensure(self) -> None:
        self.computer.run(sys.executable, "-c", ENSURE, str(self.holder))

    def report(self) -> dict:
        return json.loads((self.computer.home / "outside.json").read_text())

    def inside(self, script: str) -> None:
        self.computer.run("nsenter", "-t", str(self.holder), "-U", "-n", "--preserve-credentials", "sh", "-ec", script)

    def forwarders(self) -> list[int]:
        mark = f"knarr.ctl.outside\0{self.holder}\0".encode()
        return [int(proc_dir.name) for proc_dir in Path("/proc").glob("[0-9]*") if mark in read(proc_dir / "cmdline")]

    def listen(self, side: NetworkNamespace, protocol: int, address: str, port: int) -> socket.socket:
        server = self.stack.enter_context(side.open(protocol, address))
        server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, protocol == TCP)
        server.bind((address, port))
        if protocol == TCP:
            server.listen()
        server.settimeout(30)
        return server

    def connect(
        self, side: NetworkNamespace, protocol: int, address: str, port: int, user: int = USER
    ) -> socket.socket:
        """Return a client of the port, once that is open."""
        if address not in (FAR, ROUTER):
            wait_until_open(self.machine if side is self.world else side, protocol, address, port)
        return self.connect_now(side, protocol, address, port, user)

    def connect_now(
        self, side: NetworkNamespace, protocol: int, address: str, port: int, user: int = USER
    ) -> socket.socket:
        client = self.stack.enter_context(side.open(protocol, address))
        os.fchown(client.fileno(), user, user)
        client.settimeout(30)
        client.connect((address, port))
        return client


def wait_until_open(side: NetworkNamespace, protocol: int, address: str, port: int) -> None:
    """Wait for a socket on this address, or on all. The forwarder opens the addresses of a port one by one."""
    is_ipv6 = ":" in address
    table = Path(f"/proc/thread-self/net/{'tcp' if protocol == TCP else 'udp'}{'6' * is_ipv6}")
    packed = socket.inet_pton(socket.AF_INET6 if is_ipv6 else socket.AF_INET, address)
    digits = "".join(f"{word:08X}" for (word,) in struct.iter_unpack("=I", packed))
    until(lambda: re.search(f" ({digits}|0+):{port:04X} 0+:0000", side.call(table.read_text)))


def read(path: Path) -> bytes:
    with suppress(OSError):
        return path.read_bytes()
    return b""


def talk(client: socket.socket, server: socket.socket) -> str:
    """Exchange a request and a response, and return the client's address as the server sees it."""
    client.send(b"question")
    if server.proto == UDP:
        question, peer = server.recvfrom(99)
        server.sendto(b"answer", peer)
    else:
        connection, peer = server.accept()
        with connection:
            question = connection.recv(99)
            connection.send(b"answer")
    assert (question, client.recv(99)) == (b"question", b"answer")
    return peer[0]


def network_with(*programs: str) -> Iterator[Network]:
    with Computer(programs) as computer, ExitStack() as stack:
        network = Network(computer, stack)
        yield network
    until(lambda: not network.forwarders())  # it exits with the namespace keeper


@pytest.fixture(scope="module")
def plain() -> Iterator[Network]:
    yield from network_with()


@pytest.fixture(scope="module", params=["", "pasta", "slirp4netns"])
def any_network(request: pytest.FixtureRequest) -> Iterator[Network]:
    if request.param and not (shutil.which(request.param) and Path("/dev/net").exists()):
        pytest.skip(f"needs {request.param}")
    for network in network_with(*filter(None, [request.param])):
        until(lambda: network.report()["program"] == request.param)  # noqa: B023
        yield network


@BOTH
def test_outbound_traffic_uses_the_hosts_address(any_network: Network, protocol: int) -> None:
    server = any_network.listen(any_network.world, protocol, FAR, 443)
    assert talk(any_network.connect(any_network.cluster, protocol, FAR, 443), server) == ADDRESS


@BOTH
def test_another_host_reaches_a_node_port_with_its_source_address_preserved(
    any_network: Network, protocol: int
) -> None:
    server = any_network.listen(any_network.cluster, protocol, "0.0.0.0", 30080)
    assert talk(any_network.connect(any_network.world, protocol, ADDRESS, 30080), server) == ROUTER
    assert talk(any_network.connect(any_network.machine, protocol, "127.0.0.1", 30080), server) == "127.0.0.1"


def test_one_udp_socket_gets_each_response_from_the_server_it_queried(any_network: Network) -> None:
    servers = [any_network.listen(any_network.world, UDP, address, 123) for address in (FAR, ROUTER)]
    with any_network.cluster.open(UDP) as client:
        client.settimeout(30)
        for server in servers * 2:
            client.sendto(b"time?", server.getsockname())
            server.sendto(b"noon", server.recvfrom(99)[1])
            assert client.recvfrom(99) == (b"noon", server.getsockname())


def test_the_program_is_restarted_when_it_dies() -> None:
    if not (shutil.which("slirp4netns") and Path("/dev/net").exists()):
        pytest.skip("needs slirp4netns")
    for network in network_with("slirp4netns"):
        until(lambda: network.report()["program"])  # noqa: B023
        os.kill(network.report()["uplink"]["pid"], signal.SIGKILL)
        until(lambda: network.report()["uplink"]["restarts"] == 1 and network.report()["program"])  # noqa: B023
        assert "SIGKILL" in network.report()["uplink"]["reason"]
        server = network.listen(network.world, TCP, FAR, 443)
        assert talk(network.connect(network.cluster, TCP, FAR, 443), server) == ADDRESS


@BOTH
@pytest.mark.parametrize(
    ("bound", "asked", "port"),
    [("127.0.0.1", "127.0.0.1", 5001), ("0.0.0.0", ADDRESS, 5432), ("127.0.0.53", "127.0.0.53", 53)],
)
def test_the_cluster_reaches_servers_on_the_host(
    plain: Network, protocol: int, bound: str, asked: str, port: int
) -> None:
    server = plain.listen(plain.machine, protocol, bound, port)
    assert talk(plain.connect(plain.cluster, protocol, asked, port), server)


def test_the_hosts_address_for_containers_leads_only_to_servers_on_all_addresses(plain: Network) -> None:
    plain.listen(plain.machine, TCP, "127.0.0.1", 8010)
    server = plain.listen(plain.machine, TCP, "0.0.0.0", 8011)
    until(lambda: plain.cluster.call(Path("/proc/thread-self/net/tcp").read_text).count(f":{8011:04X} ") == 3)
    wait_until_open(plain.cluster, TCP, "127.0.0.1", 8010)
    assert talk(plain.connect(plain.cluster, TCP, FORWARDED_HOST, 8011), server) == ADDRESS
    with pytest.raises(ConnectionRefusedError):
        plain.connect_now(plain.cluster, TCP, FORWARDED_HOST, 8010)


@BOTH
@pytest.mark.parametrize(("bound", "port"), [("0.0.0.0", 8012), ("::1", 8013)])
def test_a_port_responds_on_ipv6_loopback(plain: Network, protocol: int, bound: str, port: int) -> None:
    server = plain.listen(plain.cluster, protocol, bound, port)
    assert talk(plain.connect(plain.machine, protocol, "::1", port), server)


def test_a_server_for_ipv6_and_ipv4_is_forwarded(plain: Network) -> None:
    with plain.cluster.call(
        lambda: socket.create_server(("", 8001), family=socket.AF_INET6, dualstack_ipv6=True)
    ) as server:
        assert talk(plain.connect(plain.machine, TCP, "127.0.0.1", 8001), server) == "::ffff:127.0.0.1"


def test_a_loopback_server_can_identify_its_user_and_is_not_exposed_externally(plain: Network) -> None:
    server = plain.listen(plain.cluster, TCP, "127.0.0.1", 5000)
    assert talk(plain.connect(plain.machine, TCP, "127.0.0.1", 5000), server) == "127.0.0.1"
    assert talk(plain.connect(plain.machine, TCP, "127.0.0.1", 5000, user=USER + 1), server) == OTHER_USER_ADDRESS
    for user, source in ((USER, "127.0.0.1"), (USER + 1, OTHER_USER_ADDRESS)):
        with plain.machine.call(socket.socket, socket.AF_INET6) as like_java:
            os.fchown(like_java.fileno(), user, user)
            like_java.connect(("::ffff:127.0.0.1", 5000))
            assert talk(like_java, server) == source
    with pytest.raises(ConnectionRefusedError):
        plain.connect_now(plain.world, TCP, ADDRESS, 5000)


def test_root_counts_as_the_owner_only_where_it_relays_the_hosts_connections(plain: Network) -> None:
    def trusted_users(network: Network) -> list[int]:
        server = network.listen(network.cluster, TCP, "127.0.0.1", 5009)
        return [
            user
            for user in (0, USER + 1, USER, 65534, 300_000)
            if talk(network.connect(network.machine, TCP, "127.0.0.1", 5009, user), server) == "127.0.0.1"
        ]

    assert trusted_users(plain) == ([0, USER] if is_localhost_exported() else [USER])
    with Computer() as lima, ExitStack() as stack:
        (lima.directory / "mnt" / LIMA_DATA.name).mkdir(parents=True)
        mount = ["mount", "-t", "overlay", "-o", f"lowerdir={lima.directory}/mnt:/mnt", "lima", "/mnt"]
        subprocess.run(["nsenter", "-t", str(lima.pid), "-m", *mount], check=True)
        assert trusted_users(Network(lima, stack)) == [0, USER]


def test_the_port_of_a_cluster_ip_admits_only_the_owner_and_root(plain: Network) -> None:
    plain.inside("ip route add local 10.96.7.0/24 dev lo")
    server = plain.listen(plain.cluster, TCP, "10.96.7.1", 8080)
    service = Port(TCP, "10.96.7.1", 8080)
    plain.computer.run(
        "sh", "-ec", f"cd; mkdir -p {service_ports.DIRECTORY}; touch {service_ports.DIRECTORY}/{service}"
    )
    port = until(lambda: service_ports.assigned(plain.computer.home, service))
    assert plain.connect(plain.machine, TCP, "127.0.0.1", port, USER + 1).recv(1) == b""
    for user in (USER, 0):
        assert talk(plain.connect(plain.machine, TCP, "127.0.0.1", port, user), server)


def test_a_load_balancer_responds_on_localhost_and_privileged_ports_are_shifted(plain: Network) -> None:
    plain.inside("ip route add local 10.98.0.0/24 dev lo")
    server = plain.listen(plain.cluster, TCP, "10.98.0.7", 80)
    for address in ("127.0.0.1", "127.98.0.7"):
        until(lambda: f"{address}:20080" in str(plain.report()))  # noqa: B023
        assert talk(plain.connect(plain.machine, TCP, address, 20080), server)


def test_a_published_port_opens_and_closes_with_its_entry(plain: Network) -> None:
    server = plain.listen(plain.cluster, TCP, "127.0.0.1", 8003)
    elements = "elements = { tcp . 8002 : 127.0.0.1 . 8003 }"
    maps = f"map hostports {{ type inet_proto . inet_service : ipv4_addr . inet_service; {elements}; }}"
    chain = "chain hostports { type nat hook output priority -100; dnat ip to meta l4proto . th dport map @hostports; }"
    plain.inside(f"nft 'table inet knarr_test {{ {maps}; {chain}; }}'")
    assert talk(plain.connect(plain.machine, TCP, "127.0.0.1", 8002), server)
    plain.inside("nft delete table inet knarr_test")
    until(lambda: ":8002" not in str(plain.report()))
    plain.listen(plain.machine, TCP, "0.0.0.0", 8002)


def test_a_host_port_in_use_is_reported_and_opens_when_it_is_free(plain: Network) -> None:
    with plain.machine.open(TCP) as other:
        other.bind(("127.0.0.1", 8004))
        server = plain.listen(plain.cluster, TCP, "127.0.0.1", 8004)
        taken = {"machine": "127.0.0.1:8004", "cluster": "127.0.0.1:8004", "problem": "Address already in use"}
        until(lambda: taken in plain.report()["ports"])
    assert talk(plain.connect(plain.machine, TCP, "127.0.0.1", 8004), server)


def test_a_large_transfer_arrives_intact_and_the_response_follows_a_half_close(plain: Network) -> None:
    data = random.randbytes(8 << 20)
    server = plain.listen(plain.world, TCP, FAR, 8005)
    client = plain.connect(plain.cluster, TCP, FAR, 8005)
    sender = threading.Thread(target=lambda: (client.sendall(data), client.shutdown(socket.SHUT_WR)))
    sender.start()
    with server.accept()[0] as connection, connection.makefile("rb") as stream:
        assert stream.read() == data
        connection.send(b"thanks")
    sender.join()
    assert (client.recv(99), client.recv(99)) == (b"thanks", b"")


def test_an_outbound_connection_is_refused_until_the_server_listens_and_then_reaches_it_once(plain: Network) -> None:
    with pytest.raises(ConnectionRefusedError):
        plain.connect(plain.cluster, TCP, FAR, 8006)
    server = plain.listen(plain.world, TCP, FAR, 8006)
    talk(plain.connect(plain.cluster, TCP, FAR, 8006), server)
    assert not select.select([server], [], [], 0)[0]


def test_an_outbound_connection_fails_as_it_does_for_the_host(plain: Network) -> None:
    plain.machine.call(subprocess.check_call, ["ip", "route", "add", "unreachable", "203.0.113.77"])
    with pytest.raises(OSError, match="No route to host"):
        plain.connect_now(plain.cluster, TCP, "203.0.113.77", 80)
    server = plain.listen(plain.world, TCP, FAR, 8016)
    server.listen(0)
    plain.connect(plain.world, TCP, FAR, 8016)  # the backlog is now full, so the kernel drops further SYNs
    with plain.cluster.open(TCP) as client, pytest.raises(TimeoutError):
        client.settimeout(0.5)
        client.connect((FAR, 8016))


def test_only_one_forwarder_runs_and_a_new_one_replaces_one_that_was_killed(plain: Network) -> None:
    (first,) = plain.forwarders()
    plain.ensure()
    assert plain.forwarders() == [first]
    os.kill(first, signal.SIGKILL)
    until(lambda: plain.forwarders() not in ([], [first]))  # without a command
    plain.ensure()  # waits until the new one is ready
    history = start.history(plain.holder, plain.computer.home)
    assert (history["restarts"], history["reason"]) == (1, "was killed by signal 9 (SIGKILL)")
    server = plain.listen(plain.world, TCP, FAR, 8007)
    assert talk(plain.connect(plain.cluster, TCP, FAR, 8007), server) == ADDRESS


@BOTH
@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_sockets_are_listed_only_when_due_and_a_new_port_at_the_next_poll(protocol: int, address: str) -> None:
    with Computer() as computer, Path(f"/proc/{computer.pid}/ns/net").open() as namespace:
        side = NetworkNamespace(lambda: setns(namespace.fileno()))

        def listen(port: int) -> socket.socket:
            server = side.open(protocol, address)
            server.bind((address, port))
            if protocol == TCP:
                server.listen()
            return server

        def poll(now: float) -> list[int] | None:
            if not listeners.may_have_changed(now):
                return None
            listeners.refresh(now)
            return [port.number for port in listeners.ports.values()]

        with closing(side.call(Listeners)) as listeners:
            assert (poll(0), poll(2)) == ([], None)
            with listen(7001):
                assert (poll(2.2), poll(4)) == ([7001], None)
            with listen(7002):  # the number of sockets stays the same
                assert poll(5) == [7002]
            assert poll(5.2) == []
