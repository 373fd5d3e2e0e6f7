"""Pods reach services through the kernel: what the called pod sees, and what nobody loses by it."""

import asyncio
import socket
import struct
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from typing import Any

import pytest
import yaml
from podservers import VIP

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
    made = []

    def add(address: str) -> Any:
        pod = type(ns)()
        made.append(pod)
        name = "pod" + address.rpartition(".")[2]
        ns.connect_to(pod, name, f"{address}/24")
        ns.run("ip", "link", "set", name, "master", "knarr0")
        pod.run("ip", "route", "add", "default", "via", "10.244.0.1")
        return pod

    yield add
    for pod in made:
        pod.close()


Start = Callable[[Any, str], Any]


@pytest.fixture
async def serving() -> AsyncIterator[Start]:
    """``await serving(pod, address)``: it answers with its address and the client's."""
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
    new = proxy.folder / "new.yaml"
    new.write_text(yaml.safe_dump_all(objects))
    new.replace(proxy.file)


async def test_a_pod_sees_the_address_of_the_pod_that_calls_it(
    ns: Any, node: Any, serving: Start, start_proxy: Any, service: Any, slices: Any, eventually: Any
) -> None:
    client, *pods = (node(f"10.244.0.{number}") for number in (2, 3, 4))
    for pod, address in zip(pods, ("10.244.0.3", "10.244.0.4"), strict=True):
        await serving(pod, address)
    proxy = await start_proxy(service(), slices("10.244.0.3", "10.244.0.4"), flags=FLAGS)
    reader, writer = await client.connect(VIP, 80)
    answers = [await reader.read(99), *[await client.ask(VIP, 80) for _ in range(3)]]
    assert sorted(answers) == [b"10.244.0.3 10.244.0.2"] * 2 + [b"10.244.0.4 10.244.0.2"] * 2
    (listener,) = await proxy.listeners()
    assert listener.connections_accepted == 4
    assert [each.connections_total for each in listener.backends] == [2, 2]
    assert sum(each.connections_open for each in listener.backends) == 1
    # A pod that gets itself, and the node, come by the proxy.
    assert {await pods[0].ask(VIP, 80) for _ in range(4)} == {b"10.244.0.3 10.244.0.1", b"10.244.0.4 10.244.0.3"}
    assert (await ns.ask(VIP, 80)).endswith(b" 10.244.0.1")

    ns.run("sysctl", "-qw", f"{BRIDGED}=0")  # answers between pods of a node do not pass the kernel's translation
    rewrite(proxy, service(), slices("10.244.0.3"))

    async def follows() -> bool:
        return bool(await client.ask(VIP, 80) == b"10.244.0.3 10.244.0.1")

    await eventually(follows)
    ns.run("nft", "list", "ruleset")  # the administrator's tool understands it
    proxy.terminate()
    assert await proxy.wait() == 0
    assert await client.ask(VIP, 80) == b"10.244.0.3 10.244.0.1", "the kernel serves pods while the proxy restarts"
    writer.close()


async def test_a_pod_that_refuses_costs_no_connection(
    ns: Any, node: Any, serving: Start, start_proxy: Any, service: Any, slices: Any
) -> None:
    client, alive, _, stranger = (node(f"10.244.0.{number}") for number in (2, 3, 4, 9))
    await serving(alive, "10.244.0.3")
    await start_proxy(service(), slices("10.244.0.3", "10.244.0.4"), flags=FLAGS)
    began = time.monotonic()
    answers = [(await client.ask(VIP, 80)).split()[0] for _ in range(8)]
    assert answers == [b"10.244.0.3"] * 8
    assert time.monotonic() - began < 4, "the client waited a second for each refusal, as if the packet was lost"

    # One that others lead to the pod, as for externalTrafficPolicy Local, has no proxy to go to.
    chain = "add chain t c { type nat hook prerouting priority -150; }"
    lead = f"add rule t c ip saddr 10.244.0.9 ip daddr {VIP} tcp dport 80 dnat to 10.244.0.4:8080"
    ns.run("nft", f"add table t; {chain}; {lead}")
    with pytest.raises(ConnectionRefusedError):
        await stranger.connect(VIP, 80)


@pytest.mark.parametrize("is_from_client", [False, True])
async def test_a_segment_that_fits_no_connection_does_not_end_one(
    is_from_client: bool, node: Any, serving: Start, start_proxy: Any, service: Any, slices: Any
) -> None:
    client, server = (node(f"10.244.0.{number}") for number in (2, 3))
    await serving(server, "10.244.0.3")
    await start_proxy(service(), slices("10.244.0.3"), flags=FLAGS)
    reader, writer = await client.connect(VIP, 80)
    await reader.read(99)
    near = writer.get_extra_info("sockname")
    source, target = (near, (VIP, 80)) if is_from_client else (("10.244.0.3", 8080), near)
    for end in (client, server):
        chain = "add chain t c { type filter hook input priority 0; }"
        end.run("nft", f"add table t; {chain}; add rule t c tcp flags & rst == rst counter")
    with (client if is_from_client else server).call(socket.socket, socket.AF_INET, socket.SOCK_RAW, 6) as raw:
        raw.sendto(invalid_segment(source, target), (target[0], 0))
    assert await client.ask(VIP, 80)  # a reset would have come by now
    for end in (client, server):
        assert "counter packets 0" in end.run("nft", "list", "table", "t")
    writer.close()


def invalid_segment(source: tuple[str, int], target: tuple[str, int]) -> bytes:
    """A segment that the kernel's table of connections rejects, as kernels before 6.1 do with late ones."""
    syn_fin_ack = 0x13
    segment = struct.pack("!HHIIBBH", source[1], target[1], 1, 1, 5 << 4, syn_fin_ack, 1000)
    summed = socket.inet_aton(source[0]) + socket.inet_aton(target[0]) + struct.pack("!HH", 6, 20) + segment
    return segment + struct.pack("!HH", -int.from_bytes(summed) % 0xFFFF, 0)


async def test_a_pod_that_is_silent_is_passed_over(
    node: Any, serving: Start, start_proxy: Any, service: Any, slices: Any
) -> None:
    client, alive = (node(f"10.244.0.{number}") for number in (2, 3))
    await serving(alive, "10.244.0.3")
    alive.run("ip", "address", "add", "10.244.0.4/24", "dev", "eth0")
    silent = "add chain t c { type filter hook input priority 0; }; add rule t c ip daddr 10.244.0.4 drop"
    alive.run("nft", f"add table t; {silent}")
    await start_proxy(service(), slices("10.244.0.3", "10.244.0.4"), flags=FLAGS)
    answers = await asyncio.gather(*(client.ask(VIP, 80) for _ in range(4)))
    assert [each.split()[0] for each in answers] == [b"10.244.0.3"] * 4


async def test_a_datagram_goes_to_a_pod_that_is_there(
    ns: Any, node: Any, start_proxy: Any, service: Any, slices: Any, eventually: Any
) -> None:
    """A client that keeps its port would keep its pod, too."""

    def objects(*addresses: str) -> tuple[Any, Any]:
        endpoints = slices(*addresses)
        endpoints["ports"][0]["protocol"] = "UDP"
        return service(ports=[{"port": 53, "protocol": "UDP"}]), endpoints

    client, one, other = (node(f"10.244.0.{number}") for number in (2, 3, 4))
    proxy = await start_proxy(*objects("10.244.0.3", "10.244.0.4"), flags=FLAGS)
    servers = {address: pod.datagram_socket(address, 8080) for pod, address in ((one, "10.244.0.3"),)}
    asking = [client.datagram_socket() for _ in range(2)]

    async def answers(sock: Any, address: str) -> bool:
        sock.settimeout(0.2)
        servers[address].settimeout(0.2)
        with suppress(TimeoutError):
            sock.sendto(b"?", (VIP, 53))
            data, sender = await asyncio.to_thread(servers[address].recvfrom, 9)
            servers[address].sendto(data, sender)
            return bool(sock.recv(9))
        return False

    for sock in asking:  # one of them gets the pod that has closed the port
        await eventually(lambda sock=sock: answers(sock, "10.244.0.3"))
    servers["10.244.0.4"] = other.datagram_socket("10.244.0.4", 8080)
    rewrite(proxy, *objects("10.244.0.4"))
    for sock in asking:
        await eventually(lambda sock=sock: answers(sock, "10.244.0.4"))

    proxy.process.kill()  # its successor learns of the change
    await proxy.wait()
    asking.append(client.datagram_socket())
    assert await answers(asking[-1], "10.244.0.4"), "the kernel goes on"
    await start_proxy(*objects("10.244.0.3"), flags=FLAGS)
    for sock in asking:
        await eventually(lambda sock=sock: answers(sock, "10.244.0.3"))
    for each in (*servers.values(), *asking):
        each.close()
