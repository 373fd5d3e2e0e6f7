"""Pods reach services through the kernel path, which preserves the source address and loses no connections."""

import asyncio
import re
import socket
import struct
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import closing, suppress
from typing import Any

import pytest
import yaml
from support.pod_servers import VIP
from support.waiting import until_async

from knarr.network import ranges
from knarr.proxy.kernel.table import KernelTable
from knarr.proxy.planning.balancer import Backend
from knarr.proxy.planning.services import Listener

pytestmark = pytest.mark.root

FLAGS = ("--kernel-path", "--pod-cidr", "10.244.0.0/29")
BRIDGED = "net.bridge.bridge-nf-call-iptables"


@pytest.fixture
def node(ns: Any) -> Iterator[Callable[[str], Any]]:
    """Make ``ns`` a node. Each call adds a pod with this address, and returns its namespace."""
    ns.run("ip", "route", "flush", "table", "local", "10.244.0.0/24")
    ns.run("ip", "link", "add", "knarr0", "type", "bridge")
    ns.run("ip", "address", "add", "10.244.0.1/24", "dev", "knarr0")
    ns.run("ip", "link", "set", "knarr0", "up")
    ns.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
    pods = []

    def add(address: str) -> Any:
        pod = type(ns)()
        pods.append(pod)
        name = "pod" + address.rpartition(".")[2]
        ns.connect_to(pod, name, f"{address}/24")
        ns.run("ip", "link", "set", name, "master", "knarr0")
        pod.run("ip", "route", "add", "default", "via", "10.244.0.1")
        return pod

    yield add
    for pod in pods:
        pod.close()


Start = Callable[[Any, str], Any]


@pytest.fixture
async def serving() -> AsyncIterator[Start]:
    """``await serving(pod, address)`` starts a server that responds with its address and the client's."""
    servers = []

    async def start(pod: Any, address: str) -> asyncio.Server:
        async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writer.write(f"{address} {writer.get_extra_info('peername')[0]}".encode())
            with suppress(ConnectionError):
                await reader.read()
            writer.close()

        server = await asyncio.start_server(handle, sock=pod.listen(address, 8080))
        servers.append(server)
        return server

    yield start
    for server in servers:
        server.close()


def rewrite(proxy: Any, *objects: dict[str, Any]) -> None:
    new = proxy.directory / "new.yaml"
    new.write_text(yaml.safe_dump_all(objects))
    new.replace(proxy.file)


async def test_a_pod_sees_the_address_of_the_pod_that_calls_it(
    ns: Any, node: Any, serving: Start, start_proxy: Any, service: Any, slices: Any
) -> None:
    client, *pods = (node(f"10.244.0.{number}") for number in (2, 3, 4))
    for pod, address in zip(pods, ("10.244.0.3", "10.244.0.4"), strict=True):
        await serving(pod, address)
    proxy = await start_proxy(service(), slices("10.244.0.3", "10.244.0.4"), flags=FLAGS)
    reader, writer = await client.connect(VIP, 80)
    responses = [await reader.read(99), *[await client.ask(VIP, 80) for _ in range(3)]]
    assert sorted(responses) == [b"10.244.0.3 10.244.0.2"] * 2 + [b"10.244.0.4 10.244.0.2"] * 2
    (listener,) = await proxy.listeners()
    assert listener.connections_accepted == 4
    assert [backend.connections_total for backend in listener.backends] == [2, 2]
    assert sum(backend.connections_open for backend in listener.backends) == 1
    # Hairpin connections, and connections from the node, go through the proxy.
    assert {await pods[0].ask(VIP, 80) for _ in range(4)} == {b"10.244.0.3 10.244.0.1", b"10.244.0.4 10.244.0.3"}
    assert (await ns.ask(VIP, 80)).endswith(b" 10.244.0.1")

    ns.run("sysctl", "-qw", f"{BRIDGED}=0")  # responses between pods of one node now bypass the kernel's NAT
    rewrite(proxy, service(), slices("10.244.0.3"))

    async def follows() -> bool:
        # A connection that began before the new rules would keep its old translation, and never get a response.
        rules = ns.run("nft", "list", "ruleset")
        is_rewritten = "masquerade" in rules and "numgen inc mod 1 " in rules  # only one backend is left
        return is_rewritten and await client.ask(VIP, 80) == b"10.244.0.3 10.244.0.1"

    await until_async(follows)
    ns.run("nft", "list", "ruleset")  # the administrator's tool understands it
    proxy.terminate()
    assert await proxy.wait() == 0
    assert await client.ask(VIP, 80) == b"10.244.0.3 10.244.0.1", "the kernel serves pods while the proxy restarts"
    writer.close()


async def test_a_pod_with_affinity_keeps_its_address_and_its_backend(
    ns: Any, node: Any, serving: Start, start_proxy: Any, service: Any, slices: Any
) -> None:
    pods = {address: node(address) for address in (f"10.244.0.{number}" for number in range(2, 7))}
    for address, pod in pods.items():
        await serving(pod, address)
    sticky = service(sessionAffinity="ClientIP")
    backends = [*pods][:2]
    proxy = await start_proxy(sticky, slices(*backends), flags=FLAGS)

    async def chosen() -> dict[str, str]:
        result = {}
        for address, pod in pods.items():
            (response,) = {await pod.ask(VIP, 80) for _ in range(3)}
            result[address], seen = response.decode().split()
            assert seen == ("10.244.0.1" if result[address] == address else address)
        return result

    async def change(*addresses: str, timeout_s: int = 10_800) -> None:
        def chains() -> list[str]:
            return re.findall(r"chain service\d+", ns.run("nft", "list", "chains"))

        async def is_written() -> bool:
            return chains() not in ([], old)

        old = chains()
        config = {"clientIP": {"timeoutSeconds": timeout_s}}
        rewrite(proxy, service(sessionAffinity="ClientIP", sessionAffinityConfig=config), slices(*addresses))
        await until_async(is_written)

    first = await chosen()
    assert {*first.values()} == {*backends}
    await change(*pods)
    assert await chosen() == first, "no client moves to a new backend"
    await change(*[*pods][1:])
    second = await chosen()
    assert {client for client in pods if second[client] != first[client]} == {
        client for client in pods if first[client] == backends[0]
    }
    await change(*pods)
    assert await chosen() == second, "no client returns to its former backend"
    ns.run("nft", "list", "ruleset")

    await change(*backends, timeout_s=1)

    async def moves_when_idle() -> bool:
        before = await pods["10.244.0.6"].ask(VIP, 80)
        await asyncio.sleep(1.1)  # the timeout is the subject
        return bool(await pods["10.244.0.6"].ask(VIP, 80) != before)

    await until_async(moves_when_idle)


async def test_a_connection_that_a_pod_refuses_goes_to_another(
    ns: Any, node: Any, serving: Start, start_proxy: Any, service: Any, slices: Any
) -> None:
    client, alive, _, outsider = (node(f"10.244.0.{number}") for number in (2, 3, 4, 9))
    await serving(alive, "10.244.0.3")
    await start_proxy(service(), slices("10.244.0.3", "10.244.0.4"), flags=FLAGS)
    delayed = 0
    for _ in range(16):
        started = time.monotonic()
        assert await client.ask(VIP, 80) == b"10.244.0.3 10.244.0.2"
        delayed += time.monotonic() - started >= 1  # a count, unlike a total, tolerates a stall of the host
    assert delayed < 5, "the client waited a second for each refusal, as if the packet was lost"

    # A connection that another DNAT rule sends to the pod, as for externalTrafficPolicy Local, is not retried.
    chain = "add chain t c { type nat hook prerouting priority -150; }"
    dnat_rule = f"add rule t c ip saddr 10.244.0.9 ip daddr {VIP} tcp dport 80 dnat to 10.244.0.4:8080"
    ns.run("nft", f"add table t; {chain}; {dnat_rule}")
    with pytest.raises(ConnectionRefusedError):
        await outsider.connect(VIP, 80)


async def test_a_closed_port_never_looks_open(
    node: Any, serving: Start, start_proxy: Any, service: Any, slices: Any
) -> None:
    """Loops such as ``until nc -z db 5432`` rely on this."""
    addresses = [f"10.244.0.{number}" for number in (3, 4, 5)]
    client, *pods = map(node, ["10.244.0.2", *addresses])
    cases = {"10.96.0.21": (1, "None"), "10.96.0.22": (3, "None"), "10.96.0.23": (3, "ClientIP")}
    objects = []
    for at, (vip, (count, affinity)) in enumerate(cases.items()):
        objects.append(service(f"db{at}", clusterIP=vip, sessionAffinity=affinity))
        objects.append(slices(*addresses[:count], name=f"db{at}"))
    await start_proxy(*objects, flags=FLAGS)
    for vip in [*cases] * 10:
        with client.call(socket.socket) as sock, pytest.raises(ConnectionRefusedError):
            sock.connect((vip, 80))
    for pod, address in zip(pods, addresses, strict=True):
        await serving(pod, address)
    for vip in cases:
        assert (await client.ask(vip, 80)).endswith(b" 10.244.0.2")


@pytest.mark.parametrize("backend", ["192.0.2.1", "192.0.2.2", "10.96.0.21"], ids=["host", "external", "service"])
async def test_a_pod_reaches_a_backend_that_dnat_would_not_reach(
    backend: str, ns: Any, node: Any, serving: Start, start_proxy: Any, service: Any, slices: Any
) -> None:
    """A firewall may close the backend's port to pods, and Linux translates a destination only once."""
    client = node("10.244.0.2")
    with closing(type(ns)()) as external:
        ns.connect_to(external, "lan", "192.0.2.2/24")
        ns.run("ip", "address", "add", "192.0.2.1/24", "dev", "lan")
        external.run("ip", "route", "add", "default", "via", "192.0.2.1")
        for namespace, address in ((ns, "192.0.2.1"), (external, "192.0.2.2"), (node("10.244.0.3"), "10.244.0.3")):
            await serving(namespace, address)
        for hook in ("input", "forward"):
            chain = f"add chain t {hook} {{ type filter hook {hook} priority 0; }}"
            deny = f"add rule t {hook} iifname != lo ip daddr 192.0.2.0/24 tcp dport 8080 drop"
            ns.run("nft", f"add table t; {chain}; {deny}")
        inner = service("inner", clusterIP="10.96.0.21", ports=[{"port": 8080}])
        await start_proxy(service(), slices(backend), inner, slices("10.244.0.3", name="inner"), flags=FLAGS)
        async with asyncio.timeout(30):
            server, _ = (await client.ask(VIP, 80)).decode().split()
        assert server == ("10.244.0.3" if backend == "10.96.0.21" else backend)


@pytest.mark.parametrize("affinity_s", [0, 60])
async def test_each_client_gets_only_its_own_backends(affinity_s: int, ns: Any, node: Any, serving: Start) -> None:
    """This is the plan for ``internalTrafficPolicy: Local`` on a host with several nodes."""
    clients = {address: node(address) for address in ("10.244.0.2", "10.244.0.3", "10.244.0.4")}
    routes = {"10.244.0.2": "10.244.0.6", "10.244.0.4": "10.244.0.5"}
    backends = []
    for client, backend in routes.items():
        await serving(node(backend), backend)
        backends.append(Backend(backend, 8080, closed_to=ranges.addresses(clients.keys() - {client})))
    listener = Listener("a", "web", "", "TCP", VIP, 80, "ClusterIP", (*backends,), affinity_s=affinity_s, differs=True)
    with closing(KernelTable("knarr_pods_test", True)) as table:
        table.place(["10.244.0.0/24"])
        table.replace("a/web", [listener])
        ns.call(table.keep)
    for client, backend in [*routes.items()] * 3:
        assert await clients[client].ask(VIP, 80) == f"{backend} {client}".encode()
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.3):
            await clients["10.244.0.3"].connect(VIP, 80)


@pytest.mark.parametrize("is_from_client", [False, True])
async def test_an_invalid_segment_does_not_reset_a_connection(
    is_from_client: bool, node: Any, serving: Start, start_proxy: Any, service: Any, slices: Any
) -> None:
    client, server = (node(f"10.244.0.{number}") for number in (2, 3))
    await serving(server, "10.244.0.3")
    await start_proxy(service(), slices("10.244.0.3"), flags=FLAGS)
    reader, writer = await client.connect(VIP, 80)
    await reader.read(99)
    local = writer.get_extra_info("sockname")
    source, target = (local, (VIP, 80)) if is_from_client else (("10.244.0.3", 8080), local)
    for peer in (client, server):
        chain = "add chain t c { type filter hook input priority 0; }"
        peer.run("nft", f"add table t; {chain}; add rule t c tcp flags & rst == rst counter")
    with (client if is_from_client else server).call(socket.socket, socket.AF_INET, socket.SOCK_RAW, 6) as raw:
        raw.sendto(invalid_segment(source, target), (target[0], 0))
    assert await client.ask(VIP, 80)  # a reset would have come by now
    for peer in (client, server):
        assert "counter packets 0" in peer.run("nft", "list", "table", "t")
    writer.close()


def invalid_segment(source: tuple[str, int], target: tuple[str, int]) -> bytes:
    """Return a segment that conntrack considers invalid, as kernels before 6.1 do with late segments."""
    syn_fin_ack = 0x13
    segment = struct.pack("!HHIIBBH", source[1], target[1], 1, 1, 5 << 4, syn_fin_ack, 1000)
    summed = socket.inet_aton(source[0]) + socket.inet_aton(target[0]) + struct.pack("!HH", 6, 20) + segment
    return segment + struct.pack("!HH", -int.from_bytes(summed) % 0xFFFF, 0)


async def test_an_unresponsive_pod_is_skipped(
    node: Any, serving: Start, start_proxy: Any, service: Any, slices: Any
) -> None:
    client, alive = (node(f"10.244.0.{number}") for number in (2, 3))
    await serving(alive, "10.244.0.3")
    alive.run("ip", "address", "add", "10.244.0.4/24", "dev", "eth0")
    silent = "add chain t c { type filter hook input priority 0; }; add rule t c ip daddr 10.244.0.4 drop"
    alive.run("nft", f"add table t; {silent}")
    await start_proxy(service(), slices("10.244.0.3", "10.244.0.4"), flags=FLAGS)
    responses = await asyncio.gather(*(client.ask(VIP, 80) for _ in range(4)))
    assert [response.split()[0] for response in responses] == [b"10.244.0.3"] * 4


async def test_a_udp_flow_moves_to_a_live_pod(ns: Any, node: Any, start_proxy: Any, service: Any, slices: Any) -> None:
    """A client that keeps its source port would otherwise stay with the same pod."""

    def objects(*addresses: str) -> tuple[Any, Any]:
        endpoints = slices(*addresses)
        endpoints["ports"][0]["protocol"] = "UDP"
        return service(ports=[{"port": 53, "protocol": "UDP"}]), endpoints

    client, one, other = (node(f"10.244.0.{number}") for number in (2, 3, 4))
    proxy = await start_proxy(*objects("10.244.0.3", "10.244.0.4"), flags=FLAGS)
    servers = {address: pod.datagram_socket(address, 8080) for pod, address in ((one, "10.244.0.3"),)}
    clients = [client.datagram_socket() for _ in range(2)]

    async def responds(sock: Any, address: str) -> bool:
        sock.settimeout(0.2)
        servers[address].settimeout(0.2)
        with suppress(TimeoutError):
            sock.sendto(b"?", (VIP, 53))
            data, sender = await asyncio.to_thread(servers[address].recvfrom, 9)
            servers[address].sendto(data, sender)
            return bool(sock.recv(9))
        return False

    for sock in clients:  # one of them gets the pod that has closed the port
        await until_async(lambda sock=sock: responds(sock, "10.244.0.3"))
    servers["10.244.0.4"] = other.datagram_socket("10.244.0.4", 8080)
    rewrite(proxy, *objects("10.244.0.4"))
    for sock in clients:
        await until_async(lambda sock=sock: responds(sock, "10.244.0.4"))

    proxy.process.kill()  # its successor learns of the change
    await proxy.wait()
    clients.append(client.datagram_socket())
    await until_async(lambda: responds(clients[-1], "10.244.0.4"), "a response without the proxy")
    await start_proxy(*objects("10.244.0.3"), flags=FLAGS)
    for sock in clients:
        await until_async(lambda sock=sock: responds(sock, "10.244.0.3"))
    for opened in (*servers.values(), *clients):
        opened.close()


def test_a_large_service_keeps_its_chain_and_gives_each_backend_one_turn_as_its_pods_change(ns: Any) -> None:
    chains = set()
    with closing(KernelTable("knarr_pods_test", serves_pods=True)) as table:
        table.place(["10.244.0.0/24"])
        for hosts in (range(2, 30), range(2, 31), range(5, 31), [*range(9, 20), *range(40, 60)], range(10, 44, 2)):
            backends = tuple(Backend(f"10.244.0.{host}", 8080) for host in hosts)
            table.replace("a/web", [Listener("a", "web", "", "TCP", VIP, 80, "ClusterIP", backends)])
            ns.call(table.keep)
            rules = ns.run("nft", "list", "ruleset")
            turns = re.findall(r"(?<!\. )0x(\w{8}) \. 0x\w{8} : 10\.244\.0\.(\d+)", rules)
            assert sorted(int(turn, 16) for turn, _ in turns) == [*range(len(hosts))]
            assert sorted(int(host) for _, host in turns) == [*hosts]
            assert set(re.findall(r"numgen inc mod (\d+)", rules)) == {str(len(hosts))}
            chains.update(re.findall(r"chain (service\d+)", rules))
    assert len(chains) == 1
