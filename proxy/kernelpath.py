"""Which services the kernel balances for the pods of this machine, and what its table contains for that. Pure.

The kernel translates the destination of these connections: they do not pass the proxy, and the called pod sees the
address of the calling one. The proxy listens on the same addresses and takes what the kernel leaves to it. In nft's own
language::

    table inet knarr_pods_10_96_0_0 {
        map services { type ipv4_addr . inet_proto . inet_service : verdict }    # to the chain of a listener
        map backends0 { type mark . mark : ipv4_addr . inet_service }            # turn . chain's number
        set selves   { type mark . mark . ipv4_addr }                            # the same with the client, if it is it
        set refused  { type ipv4_addr . inet_service; timeout 5s }               # a client whose pod did not answer
        set fresh    { type ipv4_addr }                                          # pods without a connection yet

        chain prerouting  { type nat hook prerouting priority dstnat - 5
                            meta nfproto != ipv4 accept
                            ip saddr != @clients accept                          # not a pod of this machine
                            ip saddr . th sport @refused accept                  # the proxy tries the other pods
                            ip daddr . meta l4proto . th dport vmap @services }
        chain service7    { numgen inc mod 2 . 7 . ip saddr != @selves  dnat to the same in @backends7 }
        chain forward     { type filter hook forward priority filter - 5
                            ct state invalid ip daddr @clients  drop
                            ct status dying tcp flags rst LISTENER @listeners  update @refused  tcp ackseq set 0
                            tcp flags syn,ack ip saddr @fresh ct status dnat  log group N
                            icmp code port-unreachable LISTENER @listeners  update @refused  log group N }
        chain repeated    { type filter hook prerouting priority dstnat - 10
                            ct state invalid ip saddr @clients ip daddr . meta l4proto . th dport @listeners  drop
                            ct state new tcp flags syn ct status dnat LISTENER @listeners
                            update @refused  log group N  drop }
        chain postrouting { type nat hook postrouting priority srcnat - 5
                            ct status dnat LISTENER @listeners  jump served }
        chain served      { update @counts { LISTENER . POD counter }
                            snat to ip saddr }                                   # pods see each other's own addresses
    }

LISTENER stands for what the client asked for: address, protocol and port before the translation. The rules about pods
that do not answer are for the same clients only, since those of other machines never come to the proxy.

**A pod that refuses** costs nobody a connection. The chain ``forward`` spoils the refusal: its acknowledgement does not
fit, so Linux ignores it and at once (from 5.7 on) repeats its first packet. That one goes to the proxy, which tries the
other pods.

**A pod that does not answer** is passed over, too. A client repeats its first packet after a second. The proxy reads it
in the log and deletes the connection from the kernel's memory, so that the next repetition comes to the proxy. The same
happens to the next datagram of a UDP client whose pod has closed the port.

**An invalid packet**, such as a segment that comes very late, is not translated. Its receiver, the client or the proxy,
would not know the connection and answer with a reset that ends it. So such packets are dropped, as kube-proxy does.

**A pod that calls itself** by its service must not see its own address as the client's. So the proxy connects it.
"""

import struct
import zlib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network

from knarr.linux import nft
from knarr.linux.netlink import Request
from proxy.balancer import Backend, Policy
from proxy.policy import ranges
from proxy.policy.ranges import Ranges
from proxy.policy.ruleset import ACCEPT, ADDRESS, ANY, DROP, NODEPORT, PROTOCOLS
from proxy.services import Listener

BEFORE_OTHERS = 5
"""How far before the usual priority our chains run: Docker's and the host ports' rules take local addresses, too."""

DSTNAT, SRCNAT = -100, 100
REFUSED_S = 5.0
"""How long the proxy takes the connections of a client's port after a pod has refused one, seconds."""

COUNTED_S = 86_400.0
"""After so long without a connection the count of a pod begins again, seconds. So pods that are gone take no memory."""

BACKENDS = tuple(f"backends{number}" for number in range(16))
"""For each rule that uses a map, the kernel looks at all of its elements. So 5,000 services would take it 6 s with one
map, and take 1 s with these."""

NAMES = CLIENTS, SERVICES, LISTENERS, SELVES, REFUSED, COUNTS, FRESH, *_ = (
    "clients", "services", "listeners", "selves", "refused", "counts", "fresh", *BACKENDS,
)  # fmt: skip
NUMBERS = {name: at for at, name in enumerate(NAMES, 1)}
DYNAMIC_MAX = 65_536
TARGET = (nft.TYPE_IPV4, nft.TYPE_PORT)
LISTENER = ADDRESS + NODEPORT

Counts = dict[tuple[int, int, int], dict[tuple[int, int], tuple[int, int]]]
"""By protocol, address and port of a listener, and by address and port of a backend: its connections, and how many of
them are open. All are numbers."""


def is_for_kernel(listener: Listener, pods: Ranges) -> bool:
    """Whether the kernel can balance the connections to this listener as the proxy does. ``pods``: the ranges of all
    pods of the cluster.

    It cannot count open connections, remember clients, or choose among the pods that are open to a client or meant for
    its node. Backends other than pods may need another source address, or a firewall that lets the client in.
    """
    backends = listener.backends
    return (
        bool(backends)
        and ":" not in listener.address
        and listener.address != ANY
        and listener.protocol in ("TCP", "UDP")
        and listener.policy is not Policy.LEAST_CONNECTIONS
        and not listener.affinity_s
        and not listener.sources
        and not listener.differs
        and len({backend.closed_to for backend in backends}) == 1
        and all(ranges.contains(pods, ranges.number(backend.address)) for backend in backends)
    )


@dataclass(frozen=True)
class Part:
    """What the table has for one listener: a chain with the number ``number``, and the elements that belong to it."""

    listener: Listener
    number: int

    @property
    def key(self) -> bytes:
        """Address, protocol and port."""
        asked = nft.protocol(PROTOCOLS[self.listener.protocol]) + nft.port(self.listener.port)
        return nft.ipv4(self.listener.address) + asked

    @property
    def asked(self) -> tuple[int, int, int]:
        """Protocol, address and port, as numbers."""
        each = self.listener
        return PROTOCOLS[each.protocol], ranges.number(each.address), each.port

    @property
    def targets(self) -> set[tuple[int, int]]:
        """Address and port of each backend, as numbers."""
        return {(ranges.number(backend.address), backend.port) for backend in self.listener.backends}

    @property
    def chain(self) -> str:
        """The name of its chain."""
        return f"service{self.number}"

    @property
    def map(self) -> str:
        """The name of the map that has its backends."""
        return BACKENDS[self.number % len(BACKENDS)]

    @property
    def rule(self) -> list[bytes]:
        """Choose a backend, and lead the connection there unless it is the client itself."""
        return [
            nft.choose(len(self.listener.backends), nft.R2, self.listener.policy is Policy.RANDOM),
            nft.load(struct.pack("=I", self.number), nft.R3),
            nft.load_ipv4("source", nft.R4),
            _is_in(SELVES, nft.R2, is_in=False),
            nft.lookup(self.map, NUMBERS[self.map], nft.R2, nft.R4),
            nft.dnat(nft.R4, nft.R5),
        ]

    @property
    def backends(self) -> dict[bytes, bytes]:
        """Its part of the map."""
        return {turn: nft.ipv4(backend.address) + nft.port(backend.port) for turn, backend in self._turns()}

    @property
    def selves(self) -> dict[bytes, bytes]:
        """Its part of the set of this name."""
        return {turn + nft.ipv4(backend.address): b"" for turn, backend in self._turns()}

    def _turns(self) -> Iterator[tuple[bytes, Backend]]:
        """The backends by their turns. Another number begins with another one: many machines have such a table."""
        backends = self.listener.backends
        first = self.number % len(backends)
        for turn, backend in enumerate([*backends[first:], *backends[:first]]):
            yield struct.pack("=II", turn, self.number), backend


def add(table: str, parts: Sequence[Part], fresh: Iterable[str]) -> Iterator[Request]:
    """Create these parts. ``fresh``: the addresses of backends that are new."""
    for name in BACKENDS:
        yield from nft.add_values(table, name, _united(part.backends for part in parts if part.map == name))
    yield from nft.add_values(table, SELVES, _united(part.selves for part in parts))
    yield from nft.add_values(table, LISTENERS, {part.key: b"" for part in parts})
    yield from nft.add_values(table, FRESH, {nft.ipv4(each): b"" for each in fresh}, is_new=False)
    for part in parts:
        yield nft.add_chain(table, part.chain)
        yield nft.add_rule(table, part.chain, *part.rule)
    yield from nft.add_verdicts(table, SERVICES, {part.key: part.chain for part in parts})


def remove(table: str, parts: Sequence[Part]) -> Iterator[Request]:
    """Remove these parts."""
    for name in (SERVICES, LISTENERS):
        yield from nft.delete_values(table, name, [part.key for part in parts])
    yield from (nft.delete_chain(table, part.chain) for part in parts)
    for name in BACKENDS:
        yield from nft.delete_values(table, name, _united(part.backends for part in parts if part.map == name))
    yield from nft.delete_values(table, SELVES, _united(part.selves for part in parts))


def _united(each: Iterable[dict[bytes, bytes]]) -> dict[bytes, bytes]:
    return {key: value for entries in each for key, value in entries.items()}


def counted(key: bytes) -> tuple[tuple[int, int, int], tuple[int, int]]:
    """Decode a key of the set ``counts``: protocol, address and port of the listener; address and port of the pod."""
    address, protocol, port, pod, pod_port = (key[at : at + 4] for at in range(0, 20, 4))
    asked = protocol[0], int.from_bytes(address), int.from_bytes(port[:2])
    return asked, (int.from_bytes(pod), int.from_bytes(pod_port[:2]))


def log_group(table: str) -> int:
    """The group to which the table logs packets: clusters may share a machine."""
    return zlib.crc32(table.encode()) & 0xFFFF


def create(table: str, clients: Sequence[str], sees_bridges: bool) -> list[Request]:
    """Create the table, or replace it, without listeners. ``clients``: the ranges of this machine's pods.

    Without ``sees_bridges`` the answer of a pod to another one on its bridge would not pass the kernel's translation.
    Such pods see the machine's address.
    """
    first, log = nft.R0, nft.log_packet(log_group(table))
    is_ours = [*nft.load_asked(first), _is_in(LISTENERS, first)]
    to_client = [nft.load_ipv4("destination", first), _is_in(CLIENTS, first)]
    from_client = [nft.load_ipv4("source", first), _is_in(CLIENTS, first), nft.load_source_port(nft.R1)]
    refused = nft.remember(REFUSED, NUMBERS[REFUSED], first, REFUSED_S)
    destination = [nft.load_ipv4("destination", first), nft.load_protocol(nft.R1), nft.load_port(nft.R2)]
    invalid = [*nft.match_invalid(), *nft.match_ipv4()]
    return [
        *(nft.add_table(table), nft.delete_table(table), nft.add_table(table)),
        *_sets(table, ranges.union(each for cidr in clients for each in ranges.network(cidr))),
        *_base_chain(
            table,
            "prerouting",
            ("nat", nft.PRE_ROUTING, DSTNAT),
            [*nft.match_ipv4(equal=False), ACCEPT],
            [nft.load_ipv4("source", first), _is_in(CLIENTS, first, is_in=False), ACCEPT],
            [nft.load_ipv4("source", first), nft.load_source_port(nft.R1), _is_in(REFUSED, first), ACCEPT],
            [*destination, nft.lookup_chain(SERVICES, NUMBERS[SERVICES], first)],
        ),
        *_base_chain(
            table,
            "forward",
            ("filter", nft.FORWARD, 0),
            [*invalid, *to_client, DROP],
            [*nft.match_refusal(), *is_ours, *to_client, nft.load_port(nft.R1), refused, *nft.spoil_acknowledgement()],
            [
                *nft.match_flags(nft.TCP_SYN | nft.TCP_ACK, nft.TCP_SYN | nft.TCP_ACK),
                *(nft.load_ipv4("source", first), _is_in(FRESH, first), *nft.match_dnatted(), log),
            ],
            [*nft.match_closed_port(), *is_ours, *to_client, nft.load_refused_port(nft.R1), refused, log],
        ),
        *_base_chain(
            table,
            "repeated",
            ("filter", nft.PRE_ROUTING, DSTNAT - BEFORE_OTHERS),
            [*invalid, *from_client, *destination, _is_in(LISTENERS, first), DROP],
            [
                *(*nft.match_new(), *nft.match_flags(nft.TCP_SYN | nft.TCP_ACK, nft.TCP_SYN), *nft.match_dnatted()),
                *(*is_ours, *from_client, refused, log, DROP),
            ],
        ),
        nft.add_chain(table, "served"),
        *(nft.add_rule(table, "served", *rule) for rule in _served(clients, sees_bridges)),
        *_base_chain(
            table,
            "postrouting",
            ("nat", nft.POST_ROUTING, SRCNAT),
            [*nft.match_dnatted(), *is_ours, nft.verdict(nft.JUMP, "served")],
        ),
    ]


def _sets(table: str, clients: Ranges) -> Iterator[Request]:
    pair = (nft.TYPE_MARK, nft.TYPE_MARK)
    yield nft.add_address_set(table, CLIENTS, NUMBERS[CLIENTS])
    yield from nft.add_ranges(table, CLIENTS, clients)
    yield nft.add_verdict_map(table, SERVICES, NUMBERS[SERVICES], LISTENER)
    yield nft.add_set(table, LISTENERS, NUMBERS[LISTENERS], LISTENER)
    yield from (nft.add_map(table, name, NUMBERS[name], pair, TARGET) for name in BACKENDS)
    yield nft.add_set(table, SELVES, NUMBERS[SELVES], (*pair, nft.TYPE_IPV4))
    yield nft.add_set(table, FRESH, NUMBERS[FRESH], ADDRESS)
    yield nft.add_dynamic_set(table, REFUSED, NUMBERS[REFUSED], TARGET, DYNAMIC_MAX)
    yield nft.add_dynamic_set(table, COUNTS, NUMBERS[COUNTS], LISTENER + TARGET, DYNAMIC_MAX)


def _served(clients: Iterable[str], sees_bridges: bool) -> Iterator[list[bytes]]:
    """Count the connection, and decide about its source."""
    pod = [nft.load_ipv4("destination", nft.R3), nft.load_port(nft.R4)]
    counted = nft.remember(COUNTS, NUMBERS[COUNTS], nft.R0, COUNTED_S, is_counted=True)
    yield [*nft.load_asked(nft.R0), *pod, counted]
    for network in () if sees_bridges else map(IPv4Network, clients):
        address, mask = network.network_address.packed, network.netmask.packed
        both = (nft.match_network(end, address, mask) for end in ("source", "destination"))
        yield [*(step for match in both for step in match), nft.masquerade()]
    yield nft.keep_source()


def _base_chain(table: str, name: str, where: tuple[str, int, int], *rules: list[bytes]) -> Iterator[Request]:
    kind, hook, priority = where
    yield nft.add_base_chain(table, name, kind, hook, priority - BEFORE_OTHERS)
    yield from (nft.add_rule(table, name, *rule) for rule in rules)


def _is_in(name: str, register: int, is_in: bool = True) -> bytes:
    return nft.match_element(name, NUMBERS[name], register, is_in)
