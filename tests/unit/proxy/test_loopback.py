"""Without namespaces, the address table leads each address of a cluster to its server, and admits only its clients."""

import asyncio
import errno
import random
import socket
from contextlib import closing
from types import SimpleNamespace

import pytest

from knarr.concurrency.tasks import background
from knarr.control.api.networking.isolation import Isolation, Opening
from knarr.cri_runtime.network.errors import HostPortTaken
from knarr.cri_runtime.network.types import HostNetwork, PodIdentity
from knarr.cri_runtime.ptrace_isolation.loopback_network import PodNetwork
from knarr.cri_runtime.ptrace_isolation.network import Router
from knarr.linux.socket_owner import OTHER_USER_ADDRESS
from knarr.network import ranges
from knarr.network.loopback import accounts, addresses
from knarr.network.loopback.cluster import REFUSED, Cluster
from knarr.network.loopback.host_sockets import HostSockets
from knarr.network.loopback.policies import Policies
from knarr.proxy.loopback.policies import PolicyFile
from knarr.proxy.loopback.redirects import TableRedirects
from knarr.proxy.policy.ruleset import Closed

TCP, UDP = socket.SOCK_STREAM, socket.SOCK_DGRAM
RANGES = ["10.244.0.0/16", "10.96.0.0/16"]
NODE, OUTSIDE = "198.51.100.2", "192.0.2.9"


class Nodes:
    """The networks of two nodes that share an address table."""

    def __init__(self, directory):
        self.directory = directory
        self.cluster = Cluster(str(directory / "1" / addresses.TABLE))
        own = HostNetwork(directory / "2/host", "10.244.1.254", "two", 10250)
        self.first = PodNetwork(directory / "1", "10.244.0.0/24", RANGES)
        self.second = PodNetwork(directory / "2", "10.244.1.0/24", RANGES, own, directory / "1" / addresses.TABLE)
        self._sites = iter(range(20_000, 21_000))

    async def add(self, network, name, host_port=0, is_internal=False):
        netns = self.directory / name
        netns.mkdir()
        (netns / addresses.SITE).write_text(str(next(self._sites)))
        ports = [SimpleNamespace(protocol=0, container_port=80, host_port=host_port, host_ip="")]
        attachment = await network.attach(name, netns, PodIdentity("", name, name, is_internal=is_internal), ports)
        router = Router(str(netns), self.cluster.table)
        return SimpleNamespace(ip=attachment.ips[0], route=router.route, web=addresses.endpoint(router.site, 80))


@pytest.fixture
async def nodes(tmp_path):
    nodes = Nodes(tmp_path)
    await nodes.second.setup()
    await nodes.first.setup()
    nodes.cluster.add_node(NODE)
    yield nodes
    await nodes.second.aclose()


async def test_no_address_in_the_clusters_ranges_is_passed_on(nodes):
    pod = await nodes.add(nodes.first, "pod")
    for route in (pod.route, nodes.cluster.locate):
        assert route(OUTSIDE, 80, TCP) is None
        assert route("10.96.0.1", 443, TCP) == route("10.96.0.10", 53, UDP) == REFUSED
        with pytest.raises(OSError, check=lambda err: err.errno == errno.EHOSTUNREACH):
            route("10.244.9.9", 80, TCP)


async def test_an_internal_pod_reaches_only_the_cluster(nodes):
    web = await nodes.add(nodes.second, "web")
    internal = await nodes.add(nodes.first, "internal", is_internal=True)
    assert internal.route(web.ip, 80, TCP) == web.web
    with pytest.raises(OSError, check=lambda err: err.errno == errno.ENETUNREACH):
        internal.route(OUTSIDE, 80, TCP)


async def test_a_host_port_belongs_to_one_pod_of_each_node_until_that_pod_is_gone(nodes):
    one, two = await nodes.add(nodes.first, "one", 8080), await nodes.add(nodes.second, "two", 8080)
    assert [two.route(ip, 8080, TCP) for ip in (NODE, "10.244.1.254", OUTSIDE)] == [one.web, two.web, None]
    with pytest.raises(HostPortTaken):
        await nodes.add(nodes.first, "late", 8080)
    assert nodes.first.addresses_of("late") == []
    await nodes.first.detach("one")
    assert [two.route(ip, 8080, TCP) for ip in (NODE, "10.244.1.254")] == [None, two.web]


async def test_a_new_proxy_keeps_its_ports_and_removes_only_its_own_outdated_redirects(nodes):
    await nodes.add(nodes.first, "pod", 8080)
    others = nodes.cluster.redirects()

    async def serve(*ips):
        written = asyncio.Event()
        with TableRedirects(nodes.cluster, RANGES[1:], written.set) as redirects:
            targets = {(TCP, ip, 80): (redirects.to_bind(ip), redirects.claim(ip, ip, 80)) for ip in ips}
            async with background(redirects.keep()):
                await written.wait()
        assert nodes.cluster.redirects() == others | targets
        return targets

    before = await serve("10.96.0.5", "10.96.0.6")
    assert (await serve("10.96.0.6")).items() < before.items()


@pytest.mark.parametrize("client", ["10.244.0.2", OUTSIDE, OTHER_USER_ADDRESS, ""])
async def test_the_proxy_learns_for_whom_a_connection_is_relayed(nodes, client, monkeypatch):
    await nodes.add(nodes.first, "pod")
    monkeypatch.setattr(accounts, "is_own_client", lambda *_: False)
    alias = nodes.cluster.alias_of("10.96.0.5")
    with closing(HostSockets(nodes.cluster.table)) as sockets, socket.create_server((alias, 0)) as server:

        def connect(prepare):
            with socket.socket() as sock:
                sock.connect(prepare(sock))
                accepted, peer = server.accept()
            with accepted:
                return sockets.client_of(accepted, peer)

        assert connect(lambda sock: sockets.route(sock, *server.getsockname(), client)) == (client or "127.0.0.1")
        assert connect(lambda _: server.getsockname()) == "", "another account"


@pytest.mark.parametrize("seed", range(30))
async def test_the_tracers_allow_what_the_evaluator_allows(nodes, seed):
    rng = random.Random(seed)
    pods = [f"10.244.0.{number}" for number in range(2, 7)]

    def opening():
        peers = ranges.addresses(rng.sample([*pods, OUTSIDE], rng.randint(1, 4)))
        return rng.choice(
            [Opening(peers), Opening(peers, rng.choice(["TCP", "UDP"]), *sorted(rng.sample(range(79, 83), 2)))]
        )

    def isolated():
        return {ranges.number(pod): rng.randrange(3) for pod in rng.sample(pods, rng.randint(0, 3))}

    openings = tuple(tuple(opening() for _ in range(rng.randint(0, 2))) for _ in range(3))
    isolation = Isolation(isolated(), isolated(), openings, ranges.addresses([NODE]))
    nodes.cluster.redirect((TCP, "10.96.0.5", 80), (nodes.cluster.alias_of("10.96.0.5"), 64080))
    file, policies = PolicyFile(nodes.cluster), Policies(nodes.cluster)
    assert file.keep(isolation, [Closed("10.96.0.5", "TCP", 80, ranges.addresses(pods[:1]))])
    for source in pods:
        assert policies.allow(source, "10.96.0.5", 80, TCP) == (source != pods[0])
        assert policies.allow(source, NODE, 80, TCP)
        assert policies.allow(source, "2001:db8::1", 80, TCP) == (ranges.number(source) not in isolation.egress)
        for target in {*pods, OUTSIDE} - {source}:
            for kind, name, port in ((TCP, "TCP", 80), (UDP, "UDP", 80), (TCP, "TCP", 82)):
                denied = isolation.denied_clients(ranges.number(target), name, port)
                assert policies.allow(source, target, port, kind) != ranges.contains(denied, ranges.number(source))
    file.remove()
    assert all(policies.allow(source, target, 80, TCP) for source in pods for target in pods)
