"""The nftables table that redirects service ports to the ports on which the proxy listens.

A socket on ``10.96.0.7:80`` would conflict with every socket on ``0.0.0.0:80``. So the proxy listens on another port of
the same address, and the kernel translates the port (``proxy/userspace/redirects.py``). In nft syntax::

    table inet knarr_redirects_10_96_0_0 {
        map services, host, direct { type ipv4_addr . inet_proto . inet_service : ipv4_addr . inet_service }
        set exclusive      { type ipv4_addr }                     # addresses that only services use

        chain services_prerouting, services_output { type nat priority dstnat - 4
            fib daddr type local dnat ip to ip daddr . meta l4proto . th dport map @services
            fib daddr type local ip daddr @exclusive meta l4proto { tcp, udp } dnat ip to ip daddr : 0 }
        chain host_prerouting, host_output { type nat priority dstnat + 4
            fib daddr type local ip saddr != BYPASS dnat ip to ip daddr . meta l4proto . th dport map @host }
        chain input { type filter hook input priority filter
            ct state invalid ip daddr @exclusive drop }
        chain guard_tcp { type filter hook output priority filter
            tcp flags & (syn | ack) == syn | ack meta mark & MARK == 0 OWN_PORT drop }
        chain guard_udp { type filter hook input priority filter
            meta l4proto udp OWN_PORT socket mark & MARK == 0 drop }
    }

- No socket can have port 0, so the kernel refuses a connection that is redirected there.
- Services come after the kernel path (``proxy/kernel/rules.py``), but before published ports, which match every local
  address. The host's own addresses come after published ports.
- A server on a borrowed port reaches the program that has just bound it from ``socket_owner.BYPASS_ADDRESS``.
- An invalid packet, such as a late segment, is not translated. It would cause a reset of its connection.
- The table outlives a crashed proxy, whose ports any user can then bind. Only a privileged process can mark a socket,
  so the guards drop the traffic of unmarked sockets. OWN_PORT matches the target of a redirect, or a node port in
  ``direct``. The reply to a SYN carries the mark of its socket. The guard for UDP needs the kernel module nft_socket.
"""

import errno
import socket
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from knarr.linux import nft
from knarr.linux.firewall.marks import MARK
from knarr.linux.firewall.ruleset import tables
from knarr.linux.netlink import Netlink, NetlinkError, Request
from knarr.linux.socket_owner import BYPASS_ADDRESS

PREFIX = "knarr_redirects_"
SERVICES = "services"
HOST = "host"
EXCLUSIVE = "exclusive"
DIRECT = "direct"
NUMBERS = {SERVICES: 1, HOST: 2, EXCLUSIVE: 3, DIRECT: 4}
ANY = "0.0.0.0"
SYN_ACK = 0x12
OWN_PORTS = range(61_000, 65_536)
"""The ports that the proxy binds in place of Service ports. They lie above Linux's ephemeral port range."""
PRIORITIES = {SERVICES: -104, HOST: -96}
REFUSE = 0
"""The port to redirect to in order to refuse a connection. No socket can listen on port 0."""


class Endpoint(NamedTuple):
    """An address and port. ``protocol`` is ``socket.IPPROTO_TCP`` or ``socket.IPPROTO_UDP``."""

    protocol: int
    address: str
    port: int


@dataclass(frozen=True)
class Content:
    """The contents of the redirect table. ``services`` and ``host`` map each endpoint to its target port.

    ``direct`` maps the ports that the proxy has bound on all addresses to themselves.
    """

    services: Mapping[Endpoint, int] = field(default_factory=dict)
    host: Mapping[Endpoint, int] = field(default_factory=dict)
    exclusive: frozenset[str] = frozenset()
    direct: Mapping[Endpoint, int] = field(default_factory=dict)


def create(table: str, matches_sockets: bool = True) -> list[Request]:
    """Return the requests that create an empty redirect table, replacing any existing one.

    Without ``matches_sockets``, the rules that need the kernel module nft_socket are left out.
    """
    key = (nft.TYPE_IPV4, nft.TYPE_PROTO, nft.TYPE_PORT)
    target = (nft.TYPE_IPV4, nft.TYPE_PORT)
    requests = [nft.add_table(table), nft.delete_table(table), nft.add_table(table)]
    requests += [nft.add_map(table, name, NUMBERS[name], key, target) for name in (SERVICES, HOST, DIRECT)]
    requests.append(nft.add_set(table, EXCLUSIVE, NUMBERS[EXCLUSIVE], (nft.TYPE_IPV4,)))
    for chain, kind, hook, priority, rules in _chains(matches_sockets):
        requests.append(nft.add_base_chain(table, chain, kind, hook, priority))
        requests += [nft.add_rule(table, chain, *rule) for rule in rules]
    return requests


def _chains(matches_sockets: bool) -> Iterator[tuple[str, str, int, int, list[list[bytes]]]]:
    """Yield the name, type, hook, priority and rules of each chain."""
    is_local = [*nft.match_ipv4(), *nft.match_local_destination()]
    is_exclusive = nft.match_address("destination", EXCLUSIVE, NUMBERS[EXCLUSIVE])  # leaves the address in R0
    destination = [nft.load_ipv4("destination", nft.R0), nft.load_protocol(nft.R1), nft.load_port(nft.R2)]
    translate = nft.dnat(nft.R0, nft.R1)
    is_no_bypass = nft.match_network("source", nft.ipv4(BYPASS_ADDRESS), nft.ipv4("255.255.255.255"), equal=False)
    for name, priority in PRIORITIES.items():
        matches = [*is_local, *is_no_bypass] if name == HOST else is_local
        rules = [[*matches, *destination, nft.lookup(name, NUMBERS[name], nft.R0, nft.R0), translate]]
        if name == SERVICES:
            for protocol in (socket.IPPROTO_TCP, socket.IPPROTO_UDP):
                refuse = [nft.load(nft.port(REFUSE), nft.R1), translate]
                rules.append([*is_local, *nft.match_protocol(protocol), *is_exclusive, *refuse])
        yield f"{name}_prerouting", "nat", nft.PRE_ROUTING, priority, rules
        yield f"{name}_output", "nat", nft.OUTPUT, priority, rules
    is_invalid = [*nft.match_invalid(), *nft.match_ipv4()]
    yield "input", "filter", nft.INPUT, 0, [[*is_invalid, *is_exclusive, nft.verdict(nft.DROP)]]
    yield "guard_tcp", "filter", nft.OUTPUT, 0, _tcp_guard()
    if matches_sockets:
        is_udp = [*nft.match_ipv4(), *nft.match_protocol(socket.IPPROTO_UDP)]
        drop_unmarked = [*nft.match_socket_mark(MARK, is_set=False), nft.verdict(nft.DROP)]
        rules = [[*is_udp, *is_own, *drop_unmarked] for is_own in _own_port_matches("destination")]
        yield "guard_udp", "filter", nft.INPUT, 0, rules


def _tcp_guard() -> list[list[bytes]]:
    is_accepting = [*nft.match_ipv4(), *nft.match_flags(SYN_ACK, SYN_ACK)]
    drop_unmarked = [*nft.match_packet_mark(MARK, is_set=False), nft.verdict(nft.DROP)]
    return [[*is_accepting, *is_own, *drop_unmarked] for is_own in _own_port_matches("source")]


def _own_port_matches(end: str) -> Iterator[list[bytes]]:
    """Yield the alternative matches for a packet whose "source" or "destination" port belongs to the proxy."""
    is_redirected = [*nft.match_ports(OWN_PORTS[0], OWN_PORTS[-1], end), *nft.match_dnatted()]
    for name in (SERVICES, HOST):
        yield [*is_redirected, *nft.load_original_destination(nft.R0), nft.lookup(name, NUMBERS[name], nft.R0, nft.R0)]
    key = [nft.load(nft.ipv4(ANY), nft.R0), nft.load_protocol(nft.R1), nft.load_port(nft.R2, end)]
    yield [*key, nft.lookup(DIRECT, NUMBERS[DIRECT], nft.R0, nft.R0)]


def update(table: str, old: Content, new: Content) -> Iterator[Request]:
    """Yield the requests that change the table's contents from ``old`` to ``new``."""
    maps = ((SERVICES, old.services, new.services), (HOST, old.host, new.host), (DIRECT, old.direct, new.direct))
    for name, before, after in maps:
        yield from nft.delete_values(table, name, _encode(before.items() - after.items()))
        yield from nft.add_values(table, name, _encode(after.items() - before.items()))
    yield from nft.delete_values(table, EXCLUSIVE, map(nft.ipv4, old.exclusive - new.exclusive))
    yield from nft.add_values(table, EXCLUSIVE, dict.fromkeys(map(nft.ipv4, new.exclusive - old.exclusive), b""))


def _encode(entries: Iterable[tuple[Endpoint, int]]) -> dict[bytes, bytes]:
    return {
        nft.ipv4(address) + nft.protocol(protocol) + nft.port(port): nft.ipv4(address) + nft.port(target)
        for (protocol, address, port), target in entries
    }


def read(kernel: Netlink, table: str) -> Content | None:
    """Read a redirect table's contents. Return None if it is missing or has lost rules. Raises NetlinkError."""
    try:
        complete = [sum(len(chain[-1]) for chain in _chains(matches_sockets)) for matches_sockets in (True, False)]
        if len(kernel.request(nft.dump(nft.GETRULE, nft.NFPROTO_INET, table))) not in complete:
            return None
        addresses = frozenset(socket.inet_ntoa(key) for key, _ in _elements(kernel, table, EXCLUSIVE))
        services, host, direct = (_read_map(kernel, table, name) for name in (SERVICES, HOST, DIRECT))
        return Content(services, host, addresses, direct)
    except NetlinkError as err:
        if err.errno != errno.ENOENT:
            raise
        return None


def read_all(kernel: Netlink) -> dict[Endpoint, int]:
    """Return the target port of each endpoint that a proxy in this network namespace redirects. Raises NetlinkError."""
    targets: dict[Endpoint, int] = {}
    for table in tables(kernel.request(nft.dump(nft.GETTABLE))):
        if not table.name.startswith(PREFIX):
            continue
        for name in (HOST, SERVICES):
            with suppress(NetlinkError):  # the proxy has just stopped
                targets |= _read_map(kernel, table.name, name)
    return targets


def read_others(kernel: Netlink, own: str) -> Iterator[tuple[str, dict[Endpoint, int]]]:
    """Yield the table name and Service redirects of every other proxy in this namespace. Raises NetlinkError."""
    for table in tables(kernel.request(nft.dump(nft.GETTABLE))):
        if table.name.startswith(PREFIX) and table.name != own:
            with suppress(NetlinkError):  # the proxy has just stopped
                yield table.name, _read_map(kernel, table.name, SERVICES)


def _read_map(kernel: Netlink, table: str, name: str) -> dict[Endpoint, int]:
    return {
        Endpoint(key[4], socket.inet_ntoa(key[:4]), int.from_bytes(key[8:10])): int.from_bytes(value[4:6])
        for key, value in _elements(kernel, table, name)
    }


def _elements(kernel: Netlink, table: str, name: str) -> Iterator[tuple[bytes, bytes]]:
    return nft.parse_values(kernel.request(nft.dump_elements(table, name)))
