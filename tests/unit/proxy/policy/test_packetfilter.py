"""The rules that enforce policies, and which connections are cut when policies change."""

import pytest

from knarr.control.api.networking.isolation import Isolation, Opening
from knarr.linux import nft
from knarr.linux.conntrack import Connection
from knarr.network import ranges
from knarr.proxy.policy import ruleset
from knarr.proxy.policy.packetfilter import is_forbidden
from knarr.proxy.policy.ruleset import ANY, Closed
from knarr.proxy.policy.table import Table

CLIENT = "10.244.0.2"
NODE = "192.0.2.1"
ELSEWHERE = "198.51.100.1"


@pytest.mark.parametrize(
    ("server", "port", "expected"), [(NODE, 30080, True), (NODE, 30081, False), (ELSEWHERE, 30080, False)]
)
def test_a_node_port_is_filtered_only_at_addresses_of_nodes(server: str, port: int, expected: bool) -> None:
    isolation = Isolation({}, {}, (), hosts=ranges.addresses([NODE]))
    connection = Connection(ranges.number(CLIENT), ranges.number(server), 6, port, 0, b"")
    closed = Closed(ANY, "TCP", 30080, ranges.addresses([CLIENT]))
    assert is_forbidden(connection, isolation, [closed]) == expected


def test_a_closed_service_is_forbidden_even_to_a_pod_with_unrestricted_egress() -> None:
    client = ranges.number(CLIENT)
    service = ranges.number("10.96.0.10")
    isolation = Isolation({}, {client: 0}, ((Opening(ranges.EVERYWHERE),),), hosts=())
    closed = Closed("10.96.0.10", "TCP", 80, ranges.addresses([CLIENT]))
    assert is_forbidden(Connection(client, service, 6, 80, 0, b""), isolation, [closed])
    assert is_forbidden(Connection(client, service, 6, 64080, 0, b"", service, 80), isolation, [closed]), "redirected"


@pytest.mark.parametrize(("port", "expected"), [(80, False), (81, True)])
def test_a_connection_of_an_isolated_pod_is_cut_unless_a_policy_allows_it(port: int, expected: bool) -> None:
    client, server = ranges.number(CLIENT), ranges.number("10.244.0.3")
    openings = ((Opening(ranges.EVERYWHERE, "TCP", 80, 80),),)
    for isolation in (Isolation({server: 0}, {}, openings, ()), Isolation({}, {client: 0}, openings, ())):
        assert is_forbidden(Connection(client, server, 6, port, 0, b""), isolation, []) == expected


class ReadableTable(Table):
    """Returns its chains, in which sets and maps stand for themselves."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.chains: dict[str, list[list[object]]] = {}

    def match(self, end, addresses):
        return [(end, addresses)]

    def jump(self, name, key, loads, chains):
        return [*loads, chains]

    def chain(self, kind, content, rules):
        self.chains[kind] = [*rules]
        return kind

    def base_chain(self, name, hook, rules):
        self.chains[name] = rules


def test_the_packets_of_an_isolated_pod_are_dropped_unless_an_opening_matches() -> None:
    peers = ranges.addresses([ELSEWHERE])
    hosts = ranges.addresses([NODE])
    isolation = Isolation({1: 0}, {2: 1}, ((Opening(peers, "TCP", 80, 81),), (Opening(peers),)), hosts)
    table = ReadableTable("t")
    ruleset.describe_table(table, isolation, [Closed(ANY, "TCP", 30080, peers)])
    chains = table.chains
    drop, accept, proceed = ([nft.verdict(code)] for code in (nft.DROP, nft.ACCEPT, nft.RETURN))
    assert chains["ingress"] == [[*nft.match_protocol(6), *nft.match_ports(80, 81), ("source", peers), *proceed], drop]
    assert chains["egress"] == [[("destination", peers), *proceed], drop]
    assert chains["service"] == [[("source", peers), *drop]]
    assert chains["forward"][-3:] == [
        [("source", hosts), *accept],
        [nft.load_ipv4("source", nft.R0), {nft.be32(2): "egress"}],
        [nft.load_ipv4("destination", nft.R0), {nft.be32(1): "ingress"}],
    ]
