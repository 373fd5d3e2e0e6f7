"""Builds the nftables rules with which the kernel load balances connections to Services.

The kernel translates the destination of these connections: they bypass the proxy, and the backend pod sees the client's
address. The clients are the pods of this host, and external clients for ``externalTrafficPolicy: Local``. The proxy
listens on the same addresses and handles what the kernel does not. In nft syntax::

    table inet knarr_pods_10_96_0_0 {
        map services { type ipv4_addr . inet_proto . inet_service : verdict }    # to the chain of a listener
        map outside, nodeports                                                   # the same for external clients
        map backends0 { type mark . mark : ipv4_addr . inet_service }            # turn . chain's number
        set selves   { type mark . mark . ipv4_addr }                            # turn . chain's number . its backend
        map spares   { type LISTENER . mark : ipv4_addr . inet_service }         # a listener's Nth pod for retries
        set spare_pods { type LISTENER . mark . ipv4_addr }                      # the same, to find N for a pod
        set failed   { type LISTENER . mark . ipv4_addr; timeout 5s }            # the Nth pod has failed for a client
        set retried  { type ipv4_addr . inet_service; timeout 5s }               # a client whose first pod failed
        set reported { type ipv4_addr . LISTENER; timeout 30s }                  # a client . the listener that refused
        set fresh    { type ipv4_addr }                                          # pods without a connection yet
        set affinity { type ipv4_addr . mark }                                   # a client . the ID of its backend

        chain prerouting  { type nat hook prerouting priority dstnat - 5
                            meta nfproto != ipv4 accept
                            ip saddr != @clients jump from_outside               # not a pod of this host
                            CLIENT @retried jump retry
                            ip daddr . meta l4proto . th dport vmap @services }
        chain output      { type nat hook output priority dstnat - 5             # from the host to another node on it
                            ip daddr @clients  ip daddr . meta l4proto . th dport vmap @outside }
        chain retry       { LISTENER . N . ip saddr != @failed, != @spare_pods   # for each N
                            dnat to LISTENER . N in @spares }
        chain service7    { numgen inc mod 2 . 7 . ip saddr != @selves  dnat to the same in @backends7 }
        chain service9    { ip saddr . ID @affinity  update @affinity  dnat to POD   # for each pod, with affinity
                            numgen inc mod PODS_LEFT 0  update @affinity  dnat to POD }
        chain from_outside { ip daddr . meta l4proto . th dport vmap @outside
                            fib daddr type local meta l4proto . th dport vmap @nodeports
                            accept }
        chain service8    { ip saddr SOURCE_RANGE  dnat to numgen inc mod 2 . 8 in @backends8
                            drop }                                               # no pod here, or another source
        chain forward     { type filter hook forward priority filter - 5
                            ct state invalid ip daddr @clients  drop
                            tcp flags syn,ack ip saddr @fresh ct status dnat  log
                            icmp code port-unreachable LISTENER @spares  jump fail }
        chain repeated    { type filter hook prerouting priority dstnat - 10
                            ct state invalid ip saddr @clients ip daddr . meta l4proto . th dport @listeners  drop
                            iifname != lo ct state new tcp flags syn ct status dnat LISTENER @spares  jump fail }
        chain replied     { type filter hook postrouting priority srcnat + 5     # the source is the listener again
                            ct status dying tcp flags rst LISTENER @listeners  jump refused
                            tcp flags syn,ack CLIENT @retried LISTENER @spares  log }
        chain refused     { CLIENT != @retried LISTENER @spares  jump fail
                            ip daddr . LISTENER != @reported  update @reported  log }
        chain fail        { update @retried
                            LISTENER . N . POD @spare_pods  update @failed       # for each N
                            tcp flags rst  tcp ackseq set 0  accept
                            log  meta l4proto tcp drop }
        chain postrouting { type nat hook postrouting priority srcnat - 5
                            ct status dnat oifname != lo LISTENER @listeners  jump served
                            ip saddr @clients ip daddr != @near masquerade }     # only for pods of another runtime
        chain served      { update @counts { LISTENER . POD counter }
                            snat to ip saddr }                                   # pods see each other's own addresses
    }

A "turn" is a position in the round-robin order of a listener's backends.

LISTENER stands for the original destination: address, protocol and port before the translation. CLIENT is the client's
address and port.

**A pod that refuses or does not respond** causes a retry on another pod, which ``retries.py`` explains.

**If the backends depend on the client** (see ``client_groups.py``), the listener's chain repeats its rules for each
range of client addresses. It drops the packets of clients that have no backend.

**An invalid packet**, such as a segment that arrives very late, is not translated. Its receiver, the client or the
proxy, would not know the connection and would respond with a reset. So such packets are dropped, as kube-proxy does.

**Session affinity** of a pod is an element of ``affinity``, which each connection renews for the service's timeout. A
backend keeps its ID while it belongs to the listener, so no client moves when others come or go. If the set is full,
the proxy serves new clients. External clients could fill it, so their addresses are hashed instead.

**A pod that calls itself** through its service (hairpin) must not see its own address as the client's. So the proxy
handles that connection.
"""

import struct
import zlib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network
from typing import Any

from knarr.linux import nft
from knarr.linux.netlink import Request
from knarr.network import ranges
from knarr.proxy.hosts.lan import owner_of
from knarr.proxy.kernel.client_groups import ClientGroup, client_groups, depends_on_client
from knarr.proxy.kernel.retries import SPARES_MAX, add_retry_chains, load_spare, match_retried, start_retry
from knarr.proxy.kernel.sets import (
    AFFINITY,
    BACKENDS,
    CLIENTS,
    COUNTS,
    FRESH,
    HAIRPIN,
    LISTENERS,
    NEAR,
    NODEPORTS,
    NUMBERS,
    OUTSIDE,
    SERVICES,
    SPARE_PODS,
    SPARES,
    add_sets,
    load_number,
    match_set,
)
from knarr.proxy.planning.balancer import Backend, Policy
from knarr.proxy.planning.services import Listener
from knarr.proxy.policy.ruleset import ACCEPT, ANY, DROP, PROTOCOLS

PRIORITY_OFFSET = 5
"""How much earlier than the standard nftables priority these chains run.

They must precede Docker's rules and the hostPort rules, which also match local addresses.
"""

DSTNAT = -100
SRCNAT = 100
COUNTER_TTL_S = 86_400.0
"""The idle timeout of a pod's connection counter, in seconds. It removes the counters of deleted pods."""

AFFINITY_BUCKETS = 256
"""The number of hash buckets for external clients with session affinity. Each bucket maps to one pod."""

EDITED_MIN = 16
"""The number of backends from which a listener's elements are edited when its backends change, instead of replaced."""

DESTINATION = (nft.load_ipv4("destination", nft.R0), nft.load_protocol(nft.R1), nft.load_port(nft.R2))

Counts = dict[tuple[int, int, int], dict[tuple[int, int], tuple[int, int]]]
"""Connection counts as ``{(protocol, service IP, port): {(pod IP, port): (total, open)}}``, all as integers."""


@dataclass(frozen=True)
class ListenerRules:
    """The nftables chain and set elements for one Service address and port. ``number`` is the chain's unique ID."""

    listener: Listener
    number: int
    backend_ids: tuple[int, ...] = ()
    """Each backend's ID in the nftables set ``affinity``, or empty if this listener does not use that set."""
    order: tuple[Backend, ...] = ()
    """The backends in round-robin order, if that order was carried over from the listener's previous rules."""

    def edited(self, listener: Listener) -> ListenerRules | None:
        """Return rules for ``listener`` that keep this chain and most of its elements, or None if that does not pay."""
        versions = self.listener, listener
        if len(listener.backends) < EDITED_MIN or self.listener.endpoint != listener.endpoint:
            return None
        if any(item.from_outside or item.affinity_s or depends_on_client(item) for item in versions):
            return None
        desired = set(listener.backends)
        order = self._turns()
        # The backends that are new, or whose turns no longer exist, take the free turns.
        kept = [backend if backend in desired else None for backend in order[: len(desired)]]
        kept += [None] * (len(desired) - len(kept))
        moved = iter(sorted(desired.difference(kept)))
        return ListenerRules(listener, self.number, order=tuple(backend or next(moved) for backend in kept))

    @property
    def destination_key(self) -> tuple[int, int, int]:
        """The listener's protocol, IP address and port, as integers."""
        listener = self.listener
        return PROTOCOLS[listener.protocol], ranges.number(listener.address), listener.port

    @property
    def targets(self) -> set[tuple[int, int]]:
        """The IP address and port of each backend, as integers."""
        return {(ranges.number(backend.address), backend.port) for backend in self.listener.backends}

    @property
    def chain(self) -> str:
        """The name of this listener's nftables chain."""
        return f"service{self.number}"

    @property
    def map(self) -> str:
        """The name of the nftables map that contains this listener's backends."""
        return BACKENDS[self.number % len(BACKENDS)]

    @property
    def entry(self) -> tuple[str, bytes]:
        """The name of the verdict map that jumps to this listener's chain, and the listener's key in that map."""
        listener = self.listener
        port = nft.protocol(PROTOCOLS[listener.protocol]) + nft.port(listener.port)
        if listener.address == ANY:
            return NODEPORTS, port
        is_remote = listener.from_outside and not listener.node_pods
        return OUTSIDE if is_remote else SERVICES, nft.ipv4(listener.address) + port

    def rules(self) -> Iterator[list[bytes]]:
        """Yield the nftables rules that choose a backend and DNAT the connection to it.

        If a pod would be connected to itself, the connection is left to the userspace proxy.
        """
        if self.listener.from_outside:
            yield from self._outside_rules()
            return
        first_turn = 0
        groups = client_groups(self.listener)
        for group in groups:
            is_in_group = nft.match_addresses("source", *group.span) if len(groups) > 1 else []
            yield from ([*is_in_group, *rule] for rule in self._group_rules(group, first_turn))
            first_turn += len(group.backends)

    def _group_rules(self, group: ClientGroup, first_turn: int) -> Iterator[list[bytes]]:
        if not group.backends:
            yield [DROP]
        elif self.backend_ids:
            yield from self._affinity_rules(group.backends)
        else:
            turn = nft.numgen(len(group.backends), nft.R2, self.listener.policy is Policy.RANDOM, first_turn)
            is_other = [nft.load_ipv4("source", nft.R4), match_set(HAIRPIN, nft.R2, is_in=False)]
            yield [turn, load_number(self.number, nft.R3), *is_other, *self._translate()]

    def _translate(self) -> list[bytes]:
        """Send the connection to the backend for the turn in register R2 and the chain's number in R3."""
        return [nft.lookup(self.map, NUMBERS[self.map], nft.R2, nft.R4), nft.dnat(nft.R4, nft.R5)]

    def _outside_rules(self) -> Iterator[list[bytes]]:
        listener = self.listener
        if listener.affinity_s:
            turn = [nft.load_ipv4("source", nft.R2), nft.hash_of(nft.R2, 4, AFFINITY_BUCKETS, nft.R2)]
        else:
            turn = [nft.numgen(len(listener.backends), nft.R2, listener.policy is Policy.RANDOM)]
        turn.append(load_number(self.number, nft.R3))
        if listener.node_pods:
            yield [*_match_network("source", listener.node_pods), ACCEPT]
        allowed = (
            [_match_network("source", cidr) for cidr in listener.sources if ":" not in cidr]
            if listener.sources
            else [[]]
        )
        yield from ([*source, *turn, *self._translate()] for source in allowed if listener.backends)
        yield [DROP]

    def _affinity_rules(self, usable: Sequence[Backend]) -> Iterator[list[bytes]]:
        """Yield rules that send a returning client to its previous backend, and assign a backend to a new client."""
        listener = self.listener
        ids = dict(zip(listener.backends, self.backend_ids, strict=True))
        backends = self._rotate(usable)
        remember = nft.update_set(AFFINITY, NUMBERS[AFFINITY], nft.R2, listener.affinity_s)
        for is_known in (True, False):
            for at, backend in enumerate(backends):
                key = [nft.load_ipv4("source", nft.R2), load_number(ids[backend], nft.R3)]
                known = match_set(AFFINITY, nft.R2)
                chosen = [known] if is_known else nft.match_one_in(len(backends) - at, listener.policy is Policy.RANDOM)
                address = nft.ipv4(backend.address)
                target = [nft.load(address, nft.R4), nft.load(nft.port(backend.port), nft.R5)]
                is_other = nft.match_network("source", address, b"\xff" * 4, equal=False)
                yield [*key, *chosen, remember, *is_other, *target, nft.dnat(nft.R4, nft.R5)]
                yield [*key, known, ACCEPT]  # hairpin

    def elements(self) -> Iterator[tuple[str, bytes, bytes]]:
        """Yield (set or map name, key, value) for each nftables element that this listener needs."""
        is_for_pods = not self.listener.from_outside
        if is_for_pods:
            yield LISTENERS, self.entry[1], b""
        for at, backend in enumerate(() if self.backend_ids else self._turns()):
            turn = struct.pack("=II", at, self.number)
            address = nft.ipv4(backend.address)
            yield self.map, turn, address + nft.port(backend.port)
            if is_for_pods:
                yield HAIRPIN, turn + address, b""
        for at, backend in enumerate(self._spares()):
            key = self.entry[1] + struct.pack("=I", at)
            address = nft.ipv4(backend.address)
            yield SPARES, key, address + nft.port(backend.port)
            yield SPARE_PODS, key + address, b""

    def _spares(self) -> Sequence[Backend]:
        """Return the backends for retries. There are none unless several backends are equally good for every client."""
        listener = self.listener
        if len(listener.backends) < 2 or listener.from_outside or listener.affinity_s or depends_on_client(listener):
            return ()
        return self._rotate(listener.backends)[:SPARES_MAX]

    def _turns(self) -> Sequence[Backend]:
        """Return the backend for each round-robin position, or for each hash bucket with session affinity."""
        if self.order:
            return self.order
        backends = self.listener.backends
        if self.listener.affinity_s and backends:
            by_name = {f"{backend.address}:{backend.port}": backend for backend in backends}
            return [by_name[owner_of(str(slot), by_name)] for slot in range(AFFINITY_BUCKETS)]
        return [backend for group in client_groups(self.listener) for backend in self._rotate(group.backends)]

    def _rotate(self, backends: Sequence[Backend]) -> list[Backend]:
        """Rotate the list, so that not all hosts send their first connection to the same pod."""
        first = self.number % (len(backends) or 1)
        return [*backends[first:], *backends[:first]]


def add(table: str, parts: Sequence[ListenerRules], fresh: Iterable[str]) -> Iterator[Request]:
    """Yield the netlink requests that add these listeners. ``fresh`` lists the IP addresses of new backends."""
    for name, elements in _by_set(element for part in parts for element in part.elements()):
        yield from nft.add_values(table, name, elements)
    yield from nft.add_values(table, FRESH, {nft.ipv4(address): b"" for address in fresh}, is_new=False)
    for part in parts:
        yield nft.add_chain(table, part.chain)
        yield from (nft.add_rule(table, part.chain, *rule) for rule in part.rules())
    for name, chains in _by_set((*part.entry, part.chain) for part in parts):
        yield from nft.add_verdicts(table, name, chains)


def edit(table: str, old: ListenerRules, new: ListenerRules) -> Iterator[Request]:
    """Yield the netlink requests that change a listener's rules to another version with the same chain."""
    before, after = set(old.elements()), set(new.elements())
    for name, keys in _by_set(before - after):
        yield from nft.delete_values(table, name, keys)
    for name, elements in _by_set(after - before):
        yield from nft.add_values(table, name, elements)
    yield nft.flush_chain(table, new.chain)
    yield from (nft.add_rule(table, new.chain, *rule) for rule in new.rules())


def remove(table: str, parts: Sequence[ListenerRules]) -> Iterator[Request]:
    """Yield the netlink requests that remove these listeners' chains and set elements."""
    for name, keys in _by_set(element for part in parts for element in ((*part.entry, b""), *part.elements())):
        yield from nft.delete_values(table, name, keys)
    yield from (nft.delete_chain(table, part.chain) for part in parts)


def _by_set(elements: Iterable[tuple[str, bytes, Any]]) -> Iterable[tuple[str, dict[bytes, Any]]]:
    sets: dict[str, dict[bytes, Any]] = {}
    for name, key, value in elements:
        sets.setdefault(name, {})[key] = value
    return sets.items()


def decode_count_key(key: bytes) -> tuple[tuple[int, int, int], tuple[int, int]]:
    """Decode a key of the nftables set ``counts`` into ((protocol, service IP, port), (pod IP, port))."""
    address, protocol, port, pod, pod_port = (key[at : at + 4] for at in range(0, 20, 4))
    destination = protocol[0], int.from_bytes(address), int.from_bytes(port[:2])
    return destination, (int.from_bytes(pod), int.from_bytes(pod_port[:2]))


def log_group(table: str) -> int:
    """The NFLOG group of the table. It depends on the table's name, because clusters may share a host."""
    return zlib.crc32(table.encode()) & 0xFFFF


def create(
    table: str, clients: Sequence[str], near: Sequence[str], serves_pods: bool, filters_bridges: bool
) -> Iterator[Request]:
    """Yield the netlink requests that create the table, without any Services. ``clients`` lists the local pod CIDRs.

    If ``near`` is not empty, pod traffic to destinations outside those CIDRs is masqueraded. Only other runtimes need
    this, because knarr's runtime adds its own rule.

    If ``filters_bridges`` is false, Service traffic between pods on one bridge is masqueraded too, because the replies
    would otherwise bypass NAT.
    """
    first = nft.R0
    source = nft.load_ipv4("source", nft.R0)
    yield nft.add_table(table)
    yield from add_sets(table, clients, near)
    if serves_pods:
        yield from add_retry_chains(table, nft.log_packet(log_group(table)))
    retry = [[*match_retried(), nft.verdict(nft.JUMP, "retry")]] if serves_pods else []
    yield nft.add_chain(table, "from_outside")
    node_port = [*nft.match_local_destination(), nft.load_protocol(first), nft.load_port(nft.R1)]
    for rule in ([*DESTINATION, _jump_by(OUTSIDE)], [*node_port, _jump_by(NODEPORTS)], [ACCEPT]):
        yield nft.add_rule(table, "from_outside", *rule)
    yield from _base_chain(
        table,
        "prerouting",
        ("nat", nft.PRE_ROUTING, DSTNAT),
        [*nft.match_ipv4(equal=False), ACCEPT],
        [source, match_set(CLIENTS, first, is_in=False), nft.verdict(nft.JUMP, "from_outside")],
        *retry,
        [*DESTINATION, _jump_by(SERVICES)],
    )
    to_other_node = [*nft.match_ipv4(), nft.load_ipv4("destination", first), match_set(CLIENTS, first)]
    yield from _base_chain(
        table, "output", ("nat", nft.OUTPUT, DSTNAT), [*to_other_node, *DESTINATION, _jump_by(OUTSIDE)]
    )
    yield from _base_chain(table, "postrouting", ("nat", nft.POST_ROUTING, SRCNAT))
    if serves_pods:
        yield from _chains_for_pods(table, clients, filters_bridges)
    if near:
        is_remote = [nft.load_ipv4("destination", first), match_set(NEAR, first, is_in=False)]
        leaves = [*nft.match_ipv4(), source, match_set(CLIENTS, first), *is_remote]
        yield nft.add_rule(table, "postrouting", *leaves, nft.masquerade())


def _chains_for_pods(table: str, clients: Sequence[str], filters_bridges: bool) -> list[Request]:
    """Return the requests for the chains that count pods' connections and detect failing backends."""
    first = nft.R0
    log = nft.log_packet(log_group(table))
    matches_listener = [*nft.load_original_destination(first), match_set(LISTENERS, first)]
    to_client = [nft.load_ipv4("destination", first), match_set(CLIENTS, first)]
    from_client = [nft.load_ipv4("source", first), match_set(CLIENTS, first)]
    is_accepted = nft.match_flags(nft.TCP_SYN | nft.TCP_ACK, nft.TCP_SYN | nft.TCP_ACK)
    invalid = [*nft.match_invalid(), *nft.match_ipv4()]
    to_pod = [*nft.match_dnatted(), *nft.match_device("out", "lo", equal=False)]  # not redirected to the proxy
    return [
        *_base_chain(
            table,
            "forward",
            ("filter", nft.FORWARD, 0),
            [*invalid, *to_client, DROP],
            [*is_accepted, nft.load_ipv4("source", first), match_set(FRESH, first), *nft.match_dnatted(), log],
            [*nft.match_closed_port(), *to_client, *start_retry()],
        ),
        *_base_chain(
            table,
            "repeated",
            ("filter", nft.PRE_ROUTING, DSTNAT - PRIORITY_OFFSET),
            [*invalid, *from_client, *DESTINATION, match_set(LISTENERS, first), DROP],
            [
                *(*nft.match_new(), *nft.match_flags(nft.TCP_SYN | nft.TCP_ACK, nft.TCP_SYN), *nft.match_dnatted()),
                *nft.match_device("in", "lo", equal=False),  # the proxy repeats a SYN there in order to accept it
                *(*from_client, *start_retry()),
            ],
        ),
        *_base_chain(
            table,
            "replied",
            ("filter", nft.POST_ROUTING, SRCNAT + 2 * PRIORITY_OFFSET),
            [*nft.match_refusal(), *matches_listener, *to_client, *to_pod, nft.verdict(nft.JUMP, "refused")],
            [*is_accepted, *match_retried(), *load_spare(0), log],
        ),
        nft.add_chain(table, "served"),
        *(nft.add_rule(table, "served", *rule) for rule in _accept_rules(clients, filters_bridges)),
        nft.add_rule(table, "postrouting", *to_pod, *matches_listener, nft.verdict(nft.JUMP, "served")),
    ]


def _accept_rules(clients: Iterable[str], filters_bridges: bool) -> Iterator[list[bytes]]:
    """Yield the rules that count a connection and choose its source address."""
    pod = [nft.load_ipv4("destination", nft.R3), nft.load_port(nft.R4)]
    counted = nft.update_set(COUNTS, NUMBERS[COUNTS], nft.R0, COUNTER_TTL_S, is_counted=True)
    yield [*nft.load_original_destination(nft.R0), *pod, counted]
    if not filters_bridges:
        for cidr in clients:
            yield [*_match_network("source", cidr), *_match_network("destination", cidr), nft.masquerade()]
    yield nft.keep_source()


def _base_chain(table: str, name: str, where: tuple[str, int, int], *rules: list[bytes]) -> Iterator[Request]:
    kind, hook, priority = where
    yield nft.add_base_chain(table, name, kind, hook, priority - PRIORITY_OFFSET)
    yield from (nft.add_rule(table, name, *rule) for rule in rules)


def _match_network(end: str, cidr: str) -> list[bytes]:
    network = IPv4Network(cidr, strict=False)
    return nft.match_network(end, network.network_address.packed, network.netmask.packed)


def _jump_by(name: str) -> bytes:
    return nft.lookup_chain(name, NUMBERS[name], nft.R0)
