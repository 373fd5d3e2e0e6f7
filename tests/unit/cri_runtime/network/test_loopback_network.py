"""The records of a network without namespaces, and whom a container's tracer admits."""

import errno
import os
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from knarr.cri_runtime.network.types import HostNetwork, PodIdentity
from knarr.cri_runtime.ptrace_isolation import network
from knarr.cri_runtime.ptrace_isolation.loopback_network import PodNetwork
from knarr.network.loopback import addresses, connections, policies
from knarr.network.loopback.cluster import Cluster

RANGES = ["10.244.0.0/16", "10.96.0.0/16"]


async def attach(state: Path, name: str, site: int) -> str:
    """Attach a pod as a newly started runtime would, and return its address."""
    (state / name).mkdir()
    (state / name / addresses.SITE).write_text(str(site))
    pods = PodNetwork(state, "10.244.0.0/24", RANGES)
    await pods.setup()
    return (await pods.attach(name, state / name, PodIdentity("", name, name))).ips[0]


@pytest.fixture
def traced(tmp_path: Path) -> Iterator[network.Network]:
    (tmp_path / addresses.SITE).write_text("40000")
    instance = network.Network(str(tmp_path), str(tmp_path))
    yield instance
    instance.connections.close()


async def test_a_dead_pod_loses_its_address_but_not_the_pod_that_has_its_site_now(tmp_path: Path) -> None:
    dead, alive = await attach(tmp_path, "dead", 40000), await attach(tmp_path, "alive", 40000)
    pods = PodNetwork(tmp_path, "10.244.0.0/24", RANGES)
    await pods.setup()
    await pods.reconcile({"alive"})
    table = str(tmp_path / addresses.TABLE)
    assert addresses.read_addresses(tmp_path / "dead") == []
    assert addresses.ip_of(table, 40000, "10.244.0.1") == alive
    with pytest.raises(OSError, check=lambda err: err.errno == errno.EHOSTUNREACH):
        network.Router(str(tmp_path / "alive"), table).route(dead, 80, socket.SOCK_STREAM)


@pytest.mark.parametrize("successor", ["pod", "program of the host"])
async def test_a_dead_pods_address_does_not_lead_to_the_next_user_of_its_site(tmp_path: Path, successor: str) -> None:
    pods = PodNetwork(tmp_path, "10.244.0.0/24", RANGES)
    await pods.setup()
    (netns := tmp_path / "dead").mkdir()
    reservation = addresses.reserve_site(netns)
    site = addresses.read_site(netns)
    ip = (await pods.attach("dead", netns, PodIdentity("", "dead", "dead"))).ips[0]
    cluster = Cluster(str(tmp_path / addresses.TABLE))
    assert cluster.locate(ip, 80, socket.SOCK_STREAM) == addresses.endpoint(site, 80)
    for sock in reservation:
        sock.close()
    with ExitStack() as stack:
        for sock in addresses.reserve_site(tmp_path, site) if successor == "pod" else [socket.socket()]:
            stack.enter_context(sock)
        if successor != "pod":
            sock.bind(("0.0.0.0", site))
        for kind in socket.SOCK_STREAM, socket.SOCK_DGRAM:
            with pytest.raises(OSError, check=lambda err: err.errno == errno.EHOSTUNREACH):
                cluster.locate(ip, 80, kind)


@pytest.mark.parametrize("record", [b"", bytes(5), "a port that is taken"])
async def test_a_node_gets_a_new_site_if_its_record_is_useless_after_a_reboot(tmp_path: Path, record: object) -> None:
    host = HostNetwork(address="10.244.0.2", netns=tmp_path / "host", hostname="two", kubelet_port=10250)
    host.netns.mkdir()
    pods = PodNetwork(tmp_path, "10.244.0.0/24", RANGES, host)
    with socket.create_server(("127.0.0.1", 0)) as other:
        taken = other.getsockname()[1]
        (host.netns / addresses.SITE).write_bytes(record if isinstance(record, bytes) else b"%d" % taken)
        await pods.setup()
    site = addresses.read_site(host.netns)
    await pods.aclose()
    assert site != taken
    table = str(tmp_path / addresses.TABLE)
    # The node's pods stay reachable while its runtime restarts, but its address ends with the node.
    assert addresses.find_server(table, host.address, 80, socket.SOCK_STREAM) == addresses.endpoint(site, 80)
    (host.netns / "holder").unlink()
    (host.netns / addresses.SITE).unlink()
    assert addresses.find_server(table, host.address, 80, socket.SOCK_STREAM) is None


def test_policies_that_a_power_cut_has_emptied_break_no_connection(tmp_path: Path) -> None:
    (tmp_path / policies.FILE).touch()
    assert policies.Policies(Cluster(str(tmp_path))).allow("10.244.0.2", "10.244.0.3", 80, socket.SOCK_STREAM)


async def test_registering_a_client_needs_no_new_disk_space(tmp_path: Path) -> None:
    await PodNetwork(tmp_path, "10.244.0.0/24", RANGES).setup()
    table = tmp_path / addresses.TABLE
    with closing(connections.Connections(str(table))) as clients:
        before = [(table / name).stat().st_blocks for name in ("connections", "senders")]
        for port in range(1, 1 << 16, 97):
            clients.vouch(("127.0.255.1", port), addresses.endpoint(40000, 80))
            clients.claim(port * 2, port, 40000, "10.244.0.2")
        assert [(table / name).stat().st_blocks for name in ("connections", "senders")] == before


def test_an_open_client_is_admitted_even_if_it_cannot_register(
    traced: network.Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "pwrite", fail)
    traced.claim(network.Socket(1))
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        traced.connections.vouch(client.getsockname(), server.getsockname())
        assert traced.connections.admits(client.getsockname(), server.getsockname())


def test_vouching_admits_one_connection_to_one_server(traced: network.Network) -> None:
    client, server = ("127.0.255.1", 50000), addresses.endpoint(40000, 80)
    traced.connections.vouch(client, server)
    assert not traced.connections.admits(client, addresses.endpoint(40000, 81), None)
    assert traced.connections.admits(client, server, None)
    assert not traced.connections.admits(client, server, None)


def test_a_connection_may_wait_long_for_the_server_that_was_listening(
    traced: network.Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    client, server = ("127.0.255.1", 50000), addresses.endpoint(40000, 80)
    monkeypatch.setattr(connections, "time", SimpleNamespace(monotonic=lambda: 1000))
    traced.connections.vouch(client, server)
    monkeypatch.setattr(connections, "time", SimpleNamespace(monotonic=lambda: 2000))
    assert not traced.connections.admits(client, server, listens_since=1500)
    assert traced.connections.admits(client, server, listens_since=900)


def test_connections_from_one_source_to_two_servers_are_both_admitted(traced: network.Network) -> None:
    client, servers = addresses.endpoint(40000, 20), [addresses.endpoint(40000, port) for port in (80, 81)]
    for server in servers:
        traced.connections.vouch(client, server)
    assert all(traced.connections.admits(client, server, None) for server in servers)


def test_an_open_socket_is_remembered_after_many_closed_ones(traced: network.Network) -> None:
    first = traced.socket_of(1, set)
    for inode in range(2, 50_000):
        traced.socket_of(inode, lambda: {1})
    assert traced.socket_of(1, set) is first
    assert len(traced.sockets) < 25_000
