"""The nftables table that enforces network policies. It is the same on every node.

In nft syntax, with sets and maps named after their content::

    table inet knarr_policy_10_96_0_0 {
        chain forward { type filter hook forward priority filter     # between pods, and between pods and the world
            ct mark CUT drop                                     # began before a policy that forbids it
            ct state established,related accept
            meta nfproto != ipv4 accept
            ip saddr @nodes accept                               # their proxies have checked the clients
            ip saddr vmap @senders                               # pods that are isolated for egress, to their chain
            ip daddr vmap @receivers }                           # likewise for ingress
        chain input { type filter hook input priority filter         # to services: the proxy takes the connections
            ct mark != CUT ct state established,related accept   # check marked ones again: they may be to the node
            iifname "lo" accept
            meta nfproto != ipv4 accept
            ct original ip daddr . protocol . proto-dst vmap @services   # before the redirect to the proxy's port
            fib daddr type local meta l4proto . th dport vmap @nodeports }

        chain egress1  { meta l4proto tcp th dport 80-80 ip daddr @peers return; ...; drop }
        chain ingress2 { ip saddr @peers return; ...; drop }
        chain service3 { ip saddr @clients drop }
    }
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from zlib import crc32

from knarr.control.api.networking.isolation import PORT_MAX, Isolation, Opening, Openings
from knarr.linux import nft
from knarr.network.ranges import Ranges
from knarr.proxy.policy.table import Rule, Table

ANY = "0.0.0.0"
PROTOCOLS = {"TCP": 6, "UDP": 17, "SCTP": 132}
ADDRESS = (nft.TYPE_IPV4,)
NODEPORT = (nft.TYPE_PROTO, nft.TYPE_PORT)
DROP, ACCEPT, RETURN = (nft.verdict(code) for code in (nft.DROP, nft.ACCEPT, nft.RETURN))


@dataclass(frozen=True)
class Closed:
    """A Service address and port, with the client IP ranges that may not connect to it."""

    address: str  # ANY: every address of the node
    protocol: str
    port: int
    clients: Ranges


def cut_mark(name: str) -> int:
    """Return the conntrack mark for forbidden connections. It is per table, because clusters may share a host."""
    return crc32(name.encode())


def describe_table(table: Table, isolation: Isolation, closed: Iterable[Closed]) -> None:
    """Declare the content of the table."""
    services, nodeports = _service_chains(table, closed)
    destination = nft.load_ipv4("destination", nft.R0)
    service = nft.load_original_destination(nft.R0)
    nodeport = [*nft.match_local_destination(), nft.load_protocol(nft.R0), nft.load_port(nft.R1)]
    mark = cut_mark(table.name)
    other = [*nft.match_ipv4(equal=False), ACCEPT]
    forward = [
        [*nft.match_mark(mark), DROP],
        [*nft.match_established(), ACCEPT],
        other,
        [*table.match("source", isolation.hosts), ACCEPT],
        check_senders(table, isolation),
        table.jump("receivers", ADDRESS, [destination], _pod_chains(table, "ingress", isolation.ingress, isolation)),
    ]
    entering = [
        [*nft.match_mark(mark, equal=False), *nft.match_established(), ACCEPT],
        [*nft.match_device("in", "lo"), ACCEPT],
        other,
        table.jump("services", ADDRESS + NODEPORT, service, services),
        table.jump("nodeports", NODEPORT, nodeport, nodeports),
    ]
    table.base_chain("forward", nft.FORWARD, forward)
    table.base_chain("input", nft.INPUT, entering)


def check_senders(table: Table, isolation: Isolation) -> list[bytes]:
    """Return an nftables rule that drops IPv4 packets which the sending pod's egress policies do not allow."""
    source = nft.load_ipv4("source", nft.R0)
    return table.jump("senders", ADDRESS, [source], _pod_chains(table, "egress", isolation.egress, isolation))


def _pod_chains(table: Table, kind: str, pods: dict[int, int], isolation: Isolation) -> dict[bytes, str]:
    """Create the ingress or egress chains, and return a mapping from each isolated pod's IP to its chain name."""
    end = "source" if kind == "ingress" else "destination"

    def rules(openings: Openings) -> Iterator[Rule]:
        yield from ([*_match(table, end, opening), RETURN] for opening in openings)
        yield [DROP]

    used = {place: isolation.openings[place] for place in pods.values()}
    chains = {place: table.chain(kind, openings, rules(openings)) for place, openings in used.items()}
    return {nft.be32(address): chains[place] for address, place in pods.items()}


def _match(table: Table, end: str, opening: Opening) -> Rule:
    if opening.protocol:
        yield from nft.match_protocol(PROTOCOLS[opening.protocol])
        if (opening.first, opening.last) != (0, PORT_MAX):
            yield from nft.match_ports(opening.first, opening.last)
    yield from table.match(end, opening.peers)


def _service_chains(table: Table, closed: Iterable[Closed]) -> tuple[dict[bytes, str], dict[bytes, str]]:
    """Create chains that drop denied clients. Return their lookup maps for Service addresses and for node ports."""
    services = {}
    nodeports = {}

    def rules(clients: Ranges) -> Iterator[Rule]:
        yield [*table.match("source", clients), DROP]

    for listener in closed:
        chain = table.chain("service", listener.clients, rules(listener.clients))
        key = nft.protocol(PROTOCOLS[listener.protocol]) + nft.port(listener.port)
        if listener.address == ANY:
            nodeports[key] = chain
        else:
            services[nft.ipv4(listener.address) + key] = chain
    return services, nodeports
