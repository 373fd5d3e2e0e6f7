"""The router lets a container reach the servers that it would reach on Docker, and shows it the right addresses."""

import errno
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

from knarr.cri_runtime.ptrace_isolation.network import Network, Socket
from knarr.network.loopback import addresses
from knarr.network.loopback.addresses import Address

TCP = socket.SOCK_STREAM
OUTSIDE = "192.0.2.9"
"""An address of another host. The tests only ask for its route."""
PODS = {"web": ["10.1.0.2"], "api": ["10.1.0.3", "10.2.0.3"], "db": ["10.2.0.4"], "none": []}
"""The addresses of each pod. The network 10.2.0.0/16 is internal."""


class Pod:
    """A pod's files in a node's address table. Its methods make the calls that the tracer would make."""

    def __init__(self, stack: ExitStack, table: Path, name: str) -> None:
        self._stack = stack
        reservation = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        site = reservation.getsockname()[1]
        self.netns = table.with_name(name)
        self.netns.mkdir()
        (self.netns / addresses.SITE).write_text(str(site))
        own = [Address(ip, 16, f"{ip[:-1]}1", is_internal=ip.startswith("10.2.")) for ip in PODS[name]]
        (self.netns / addresses.ADDRESSES).write_text(addresses.format_addresses(own[::-1]))
        for address in own:
            for key, value in addresses.table_entries(site, str(self.netns), address).items():
                addresses.write_link(f"{table}/{key}", value)
        self.network = Network(str(self.netns), str(table))
        stack.callback(self.network.connections.close)

    def listen(self, ip: str, port: int) -> tuple[str, int]:
        """Start a server, and return its address on the host."""
        known = Socket(0)
        known.type = TCP
        scope = self.network.scope_of(ip, port, known)
        self.network.require_free(ip, port, scope)
        announce = self.network.prepare_binding(ip, port, TCP)
        on_host = addresses.endpoint(self.network.site, port, scope)
        self._stack.enter_context(socket.create_server(on_host))
        announce(scope)
        return on_host

    def route(self, ip: str, port: int = 80) -> tuple[str, int] | str | None:
        """Return the address on the host for a destination, or the name of the error."""
        try:
            return self.network.route(ip, port, TCP)
        except OSError as err:
            return errno.errorcode[err.errno]


@pytest.fixture
def pods(tmp_path):
    (table := tmp_path / "table").mkdir()
    addresses.write_link(f"{table}/{addresses.PASSWORD}", "00" * 8)
    with ExitStack() as stack:
        yield [Pod(stack, table, name) for name in PODS]


def test_each_pod_has_its_own_ports(pods):
    web, api, _, _ = pods
    ours, theirs, other = web.listen("0.0.0.0", 80), api.listen("0.0.0.0", 80), api.listen("0.0.0.0", 80 + 256)
    assert len({ours, theirs, other}) == 3
    assert web.route("127.0.0.1") == web.route("10.1.0.2") == api.route("10.1.0.2") == ours
    assert (web.route("10.1.0.3"), web.route("10.1.0.3", 80 + 256)) == (theirs, other)


@pytest.mark.parametrize(
    ("bound", "reached"),
    [
        ("0.0.0.0", ["127.0.0.1", "10.1.0.3", "10.2.0.3"]),
        ("::", ["127.0.0.1", "::1", "10.1.0.3", "10.2.0.3"]),
        ("127.0.0.1", ["127.0.0.1"]),
        ("::1", ["::1"]),
        ("10.1.0.3", ["10.1.0.3"]),
        ("10.2.0.3", ["10.2.0.3"]),
    ],
)
def test_a_server_is_reached_only_at_the_address_that_it_has_bound(pods, bound, reached):
    web, api, db, _ = pods
    server = api.listen(bound, 80)
    clients = {"127.0.0.1": api, "::1": api, "10.1.0.3": web, "10.2.0.3": db}
    assert [ip for ip, client in clients.items() if client.route(ip) == server] == reached


def test_two_addresses_of_a_pod_can_have_different_servers_on_one_port(pods):
    web, api, db, _ = pods
    front, back = api.listen("10.1.0.3", 80), api.listen("10.2.0.3", 80)
    assert web.route("10.1.0.3") == front != back == db.route("10.2.0.3")


@pytest.mark.parametrize(("first", "second"), [("127.0.0.1", "0.0.0.0"), ("0.0.0.0", "127.0.0.1"), ("::", "::1")])
def test_overlapping_servers_cannot_share_a_port(pods, first, second):
    pods[0].listen(first, 80)
    with pytest.raises(OSError) as raised:
        pods[0].listen(second, 80)
    assert raised.value.errno == errno.EADDRINUSE


def test_a_pod_reaches_only_its_own_networks(pods):
    web, _, db, none = pods
    assert web.route("10.2.0.4") == web.route("10.2.0.3") == web.route("10.1.0.99") == "EHOSTUNREACH"
    assert [pod.route(OUTSIDE) for pod in pods] == [None, None, "ENETUNREACH", "ENETUNREACH"]
    assert db.route("10.1.0.2") == none.route("10.1.0.2") == "ENETUNREACH"
    to_db = addresses.endpoint(db.network.site, 53)
    assert [pod.network.may_send(Socket(0), to_db) for pod in pods] == [False, True, True, False]


def test_the_gateway_leads_to_the_host_but_not_to_its_localhost(pods):
    web, _, db, _ = pods
    ip, port = web.route("10.1.0.1", 8080)
    assert ip.startswith("127.") and ip != "127.0.0.1" and port == 8080
    assert db.route("10.2.0.1", 8080) == "EHOSTUNREACH"


def test_an_isolated_pod_cannot_use_the_resolver_of_the_host(pods):
    web, _, db, _ = pods
    assert web.route("127.0.0.53", 53) is None
    assert db.route("127.0.0.53", 53) == db.route("127.0.0.1", 53)
    (db.netns / addresses.HAS_DNS).touch()
    assert db.route("127.0.0.11", 53) == addresses.endpoint(db.network.site, 53, addresses.DNS)


def test_a_server_sees_its_client_at_the_address_on_their_common_network(pods):
    web, api, db, _ = (pod.network for pod in pods)
    assert web.shown(*api.source_for("10.1.0.2", 40000)) == ("10.1.0.3", 40000)
    assert db.shown(*api.source_for("10.2.0.4", 40000)) == ("10.2.0.3", 40000)
    for own in ("127.0.0.1", "::1", "10.1.0.3"):
        assert api.shown(*api.source_for(own, 40000)) == (own, 40000)
    assert web.shown("127.0.0.1", 40000) == ("10.1.0.1", 40000)  # a client on the host must not count as local
    assert [api.own_address(peer) for peer in ("10.2.0.4", OUTSIDE)] == ["10.2.0.3", "10.1.0.3"]


def test_a_connection_is_down_once_its_peer_has_left_the_network(pods, tmp_path):
    web, api, _, _ = pods
    link = web.network.link_to(Socket(0), ("10.1.0.3", 80), api.listen("0.0.0.0", 80))
    assert web.network.is_up(link)
    addresses.write_link(f"{tmp_path}/table/10.1.0.3", "")
    assert not web.network.is_up(link)


def test_a_registered_client_is_admitted_once(pods):
    web, api, _, _ = pods
    client, server = web.network.source_for("10.1.0.3"), web.route("10.1.0.3")
    assert not api.network.connections.admits(client, server, None)
    web.network.connections.vouch(client, server)
    assert [api.network.connections.admits(client, server, None) for _ in range(2)] == [True, False]
