"""The records of a network without namespaces, and whom a container's tracer admits."""

import errno
import socket
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from knarr.cri_runtime.network.types import PodIdentity
from knarr.cri_runtime.ptrace_isolation import network
from knarr.cri_runtime.ptrace_isolation.loopback_network import PodNetwork
from knarr.network.loopback import addresses, connections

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
