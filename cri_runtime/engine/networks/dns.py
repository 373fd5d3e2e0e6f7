"""The embedded DNS server, which containers on user-defined networks reach at 127.0.0.11.

The engine listens in the container's network namespace, so it knows which container sends a query. Because the
container may run a DNS server itself, the engine listens on another port, and a rule redirects port 53 to it.
"""

import asyncio
import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from dataclasses import dataclass
from functools import partial
from ipaddress import ip_address
from pathlib import Path

from dnslib import AAAA, PTR, QTYPE, RCODE, RR, A, DNSError, DNSQuestion, DNSRecord

from knarr.cri_runtime.engine.networks.files import DNS_ADDRESS, DNS_LISTEN_PORT
from knarr.cri_runtime.network.ruleset import PRIORITY_DSTNAT
from knarr.dns import server
from knarr.dns.upstream import PORT, NoResponse, Upstream
from knarr.linux import nft, resolver
from knarr.linux.addresses import source_address
from knarr.linux.conntrack import TCP, UDP
from knarr.linux.host_access import HOST_NAMES, lima_host_address
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink, Request
from knarr.linux.netns import entered

TABLE = "knarr_dns"
TTL_S = 10
ZONE = "cluster.local"


@dataclass(frozen=True)
class Host:
    """The DNS names and IP addresses of a container on one network. The container's own name comes first."""

    names: Sequence[str]
    ips: Sequence[str]


@dataclass(frozen=True)
class View:
    """The DNS settings for one container, including its networks, their members, and the upstream servers."""

    networks: Mapping[str, Callable[[], Iterable[Host]]]
    servers: Sequence[str] = ()
    """The DNS servers given with ``--dns``. If empty, the host's DNS servers are used."""
    is_internal: bool = False
    """Whether the container is only on internal networks, in which case the host must not forward its queries."""
    cluster_dns: str = ""
    """The address of the cluster's DNS server, or an empty string if the container cannot look up Services."""
    host_address: str = ""
    """The address of the host, if the container can reach it."""
    localhost_dns: str = ""
    """The address of the DNS server for ``*.localhost`` names, which ``ctl dev`` uses."""


def find(name: str, kind: int, view: View) -> server.LookupResult | None:
    """Answer a DNS query for a container or for the host, or return None if the name is unknown.

    Containers are found by ``NAME``, ``NAME.NETWORK`` or reverse lookup. The first network with a match wins.
    """
    for network, members in view.networks.items():
        if name.endswith(".arpa"):
            for member in members():
                if name in (ip_address(ip).reverse_pointer for ip in member.ips):
                    target = RR(name, QTYPE.PTR, ttl=TTL_S, rdata=PTR(f"{member.names[0]}.{network}"))
                    return server.LookupResult((target,) if kind == QTYPE.PTR else ())
        candidates = {name, name.removesuffix(f".{network.lower()}")}
        if ips := [ip for host in members() if candidates.intersection(map(str.lower, host.names)) for ip in host.ips]:
            data = [AAAA(ip) if ":" in ip else A(ip) for ip in ips if kind == (QTYPE.AAAA if ":" in ip else QTYPE.A)]
            return server.LookupResult(tuple(RR(name, kind, ttl=TTL_S, rdata=rdata) for rdata in data))
    if name in HOST_NAMES and view.host_address:
        address = lima_host_address(name) or view.host_address
        return server.LookupResult((RR(name, kind, ttl=TTL_S, rdata=A(address)),) if kind == QTYPE.A else ())
    return None


def to_cluster_name(name: str) -> str:
    """Expand a name such as ``web`` to ``web.default.svc.cluster.local``. Return "" for non-cluster names.

    Search domains in resolv.conf are not used for this, because Services would then shadow containers of the same name.
    """
    if name.endswith((f".{ZONE}", ".arpa")):
        return name
    if name.endswith(".svc"):
        return f"{name}.{ZONE}"
    return {0: f"{name}.default.svc.{ZONE}", 1: f"{name}.svc.{ZONE}"}.get(name.count("."), "") if name else ""


def _is_for_local_cluster(query: bytes, cluster_dns: str) -> bool:
    """Return whether the query is for a ``*.localhost`` name and the local cluster is running."""
    # The address of the cluster DNS is local only while the cluster runs.
    return b"\x09localhost\x00" in query.lower() and source_address(cluster_dns) == cluster_dns


class ContainerUpstream(Upstream):
    """A DNS client that queries ``servers`` on behalf of a container. Subclasses decide how to reach them."""

    def __init__(self, servers: Sequence[str]) -> None:
        super().__init__(resolver.NODE)
        self._addresses = [address for address in servers if address != DNS_ADDRESS]

    def servers(self) -> list[str]:
        """Return the addresses of the DNS servers, in the order in which they are tried."""
        return self._addresses


MakeUpstream = Callable[[Sequence[str]], ContainerUpstream]


class _NamespaceUpstream(ContainerUpstream):
    """Queries the servers from inside a container's network namespace."""

    def __init__(self, netns: Path, servers: Sequence[str]) -> None:
        super().__init__(servers)
        self._netns = netns

    def open_socket(self, family: int, kind: int) -> socket.socket:
        with self._netns.open("rb") as netns, entered(netns.fileno()):
            return super().open_socket(family, kind)


class _Forwarder(Upstream):
    """Forwards DNS queries to upstream servers, trying the cluster's DNS first for names that may be Services."""

    def __init__(self, upstream: MakeUpstream, view: Callable[[], View]) -> None:
        super().__init__(resolver.NODE)
        self._upstream = upstream
        self._view = view

    async def resolve(self, query: bytes, tcp: bool = False) -> bytes:
        view = self._view()
        with suppress(NoResponse, DNSError, UnicodeError):
            if view.cluster_dns and (
                response := await self._query_cluster(view.cluster_dns, DNSRecord.parse(query), tcp)
            ):
                return response
            if view.localhost_dns and _is_for_local_cluster(query, view.localhost_dns):
                return await self._upstream([view.localhost_dns]).resolve(query, tcp)
        if not DNSRecord.parse(query).header.rd:  # the client asks only whether this is the name of a container
            raise NoResponse("the query asks for no recursion")
        if view.servers or view.is_internal:
            return await self._upstream(view.servers).resolve(query, tcp)
        return await super().resolve(query, tcp)

    async def _query_cluster(self, address: str, query: DNSRecord, tcp: bool) -> bytes:
        """Look up a possibly unqualified name in the cluster's DNS. Return empty bytes if it is not a cluster name."""
        question = query.q
        name = str(query.q.qname).rstrip(".").lower()
        if not (full := to_cluster_name(name)):
            return b""
        query.questions = [DNSQuestion(full, question.qtype)]
        response = DNSRecord.parse(await self._upstream([address]).resolve(query.pack(), tcp))
        if response.header.rcode != RCODE.NOERROR and not name.endswith(ZONE):
            return b""
        response.questions = [question]
        for record in response.rr:
            if record.rname == full:
                record.rname = question.qname
        return bytes(response.pack())


class _Resolver(server.Resolver):
    def __init__(self, upstream: MakeUpstream, view: Callable[[], View]) -> None:
        super().__init__(_Forwarder(upstream, view))
        self._view = view

    def find(self, name: str, kind: int) -> server.LookupResult | None:
        return find(name, kind, self._view())


def serving(
    upstream: MakeUpstream,
    view: Callable[[], View],
    sockets: tuple[socket.socket, socket.socket],
    identify: server.IdentifyFunc | None = None,
) -> AbstractAsyncContextManager[None]:
    """Return a context manager that serves one container's DNS queries on a TCP socket and a UDP socket."""
    return server.serving(_Resolver(upstream, view), *sockets, identify)


async def start(netns: Path, view: Callable[[], View]) -> AsyncExitStack:
    """Serve DNS in a network namespace until the returned stack is closed. Raises OSError."""
    with netns.open("rb") as namespace, entered(namespace.fileno()):
        tables = Netlink(NETLINK_NETFILTER)
        sockets = server.bind_sockets(DNS_ADDRESS, DNS_LISTEN_PORT)
    stack = AsyncExitStack()
    try:
        tables.request(*_redirection())
        await stack.enter_async_context(serving(partial(_NamespaceUpstream, netns), view, sockets))
    finally:
        asyncio.get_running_loop().run_in_executor(None, tables.close)  # takes the kernel about 10 ms
    return stack


def _redirection() -> list[Request]:
    """Build the nftables rules that redirect DNS traffic for 127.0.0.11:53 to the engine's listening port."""
    address = nft.ipv4(DNS_ADDRESS)
    matches = [*nft.match_ipv4(), *nft.match_network("destination", address, b"\xff" * 4), *nft.match_ports(PORT, PORT)]
    redirect = [nft.load(address, nft.R0), nft.load(nft.port(DNS_LISTEN_PORT), nft.R1), nft.dnat(nft.R0, nft.R1)]
    recreate = [nft.add_table(TABLE), nft.delete_table(TABLE), nft.add_table(TABLE)]
    chain = nft.add_base_chain(TABLE, "output", "nat", nft.OUTPUT, PRIORITY_DSTNAT)
    rules = (
        nft.add_rule(TABLE, "output", *nft.match_protocol(protocol), *matches, *redirect) for protocol in (UDP, TCP)
    )
    return nft.transaction([*recreate, chain, *rules])
