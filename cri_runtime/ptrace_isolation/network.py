"""Translates between the addresses that a container uses and the real addresses on the host's loopback interface.

On the host, a container's socket has the address 127.SCOPE.X.Y. X and Y encode the container's port. The *scope*
encodes the IP address to which a server is bound, or to which a client connects. See ``knarr/network/loopback``.
"""

import errno
import os
import socket

from knarr.cri_runtime.syscalls.model.credentials import require
from knarr.linux import compat
from knarr.network.loopback import accounts, addresses
from knarr.network.loopback.addresses import (
    ALIAS,
    ANY,
    CLIENTS,
    DNS,
    EPHEMERAL,
    FROM_LOCALHOST,
    FROM_LOCALHOST_6,
    FROM_NETWORK,
    IPV6,
    LOCALHOST,
    LOOPBACK,
    OWN,
    Endpoint,
    is_taken,
)
from knarr.network.loopback.backends import choose_server
from knarr.network.loopback.cluster import HOST_PREFIX, Cluster
from knarr.network.loopback.connections import Connections
from knarr.network.loopback.policies import Policies

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Container

LOCALHOST_6, DNS_ADDRESS = "::1", "127.0.0.11"
_HOST_ADDRESS = f"{HOST_PREFIX}1"
"""The address to which traffic for the gateway of a Docker network goes."""
WILDCARDS = ("0.0.0.0", "::")
_EVERYONE = "255.255.255.255"
_SOCKETS_MAX = 20_000
_PEER_6 = "0.0.0.1"
"""What stands for the peer ::1 when a UDP socket is registered."""
Link = tuple[str, str, int]
"""What a connection depends on: the pod's IP address, and the peer's IP address and site if the peer is a pod."""


class Socket:
    """The addresses and options of one socket, as the container sees them."""

    __slots__ = (
        *("destination", "has_carriers", "hosts", "inode", "is_bind_deferred", "is_silenced", "is_v6_only", "link"),
        *("listens_since", "local", "on_host", "options", "peer", "real_port", "recipients", "requests", "senders"),
        *("device_ip", "loops_back", "may_broadcast", "multicast_ip", "sharing", "source", "target", "type"),
    )

    def __init__(self, inode: int) -> None:
        self.inode = inode
        self.local = self.peer = b""
        """The socket's own address and that of its peer, as the container must see them, if they are known."""
        self.on_host: Endpoint | None = None
        """The real address of a socket that the container has bound."""
        self.real_port = 0
        """The port on the host of a UDP client, whose address is not translated."""
        self.source: Endpoint | None = None
        """The real address of a client that the tracer has bound to the loopback interface."""
        self.target = b""
        """The real address of the peer."""
        self.link: Link | None = None
        self.destination: Endpoint | None = None
        """The address to which the container has connected the socket, which a NetworkPolicy may forbid later."""
        self.is_silenced = False
        """Whether the tracer has cut the connection, because one end has left the network."""
        self.listens_since: int | None = None
        self.type = 0
        """SOCK_STREAM or SOCK_DGRAM, or 0 if it is not known yet."""
        self.is_v6_only = False
        self.is_bind_deferred = False
        """Whether the container has bound this TCP socket, and the tracer has postponed the real bind(2).

        The bind is postponed because the socket may yet connect to another host, which it could not reach from a
        loopback address.
        """
        self.sharing: tuple[int, ...] | None = None
        """Which of SO_REUSEADDR and SO_REUSEPORT were on at bind(2). It is None for a TCP socket on port 0."""
        self.may_broadcast = False
        self.loops_back = True
        """Whether the socket's multicast datagrams reach its own pod too."""
        self.multicast_ip = self.device_ip = bytes(4)
        """The addresses of the interfaces that the container has chosen with IP_MULTICAST_IF and SO_BINDTODEVICE."""
        self.senders: dict[bytes, bytes] = {}
        """Maps the address that the container saw for each recent datagram sender to the real address on the host."""
        self.recipients: dict[Endpoint, Endpoint] = {}
        """Maps the real address of each server to which a UDP socket has recently sent to the address that it used."""
        self.hosts: list[Endpoint] = []
        """The addresses on the host to which a bound UDP socket has recently sent. Their replies are accepted."""
        self.requests: frozenset[tuple[int, int]] = frozenset()
        """The options with which the container has asked for ancillary data (see ``ancillary.py``)."""
        self.has_carriers = False
        """Whether the tracer has turned on the options that carry that data."""
        self.options: bytes | None = None
        """The value that the tracer has given to IP_OPTIONS."""


class Router:
    """Translates the destination addresses that a pod uses into addresses on the host.

    ``netns`` is the directory with the pod's network files, or "" if the pod uses the host's network.
    """

    def __init__(self, netns: str, table: str) -> None:
        self.is_host = not netns
        self.netns = netns
        self._table = table
        self.site = addresses.read_site(netns) if netns else 0
        self.password = accounts.read_password(table)
        self.cluster = Cluster(table)
        self._policies = Policies(self.cluster)

    def route(self, ip: str, port: int, kind: int) -> Endpoint | None:
        """Translate a container's destination into an address on the host. Return None if it needs no translation.

        ``kind`` is the type of the socket.
        """
        if self.is_host:
            server = self.cluster.locate(ip, port, kind)
            return (
                choose_server(self.cluster, server, lambda *_: True)
                if server and kind == socket.SOCK_STREAM
                else server
            )
        if ip == DNS_ADDRESS and port == 53 and os.path.exists(f"{self.netns}/{addresses.HAS_DNS}"):
            return addresses.endpoint(self.site, port, DNS)
        if _is_resolver(ip, port) and not self.is_isolated():
            return None
        if is_local(ip) and (target := self.cluster.target_of((kind, f"{ip}@{self.site}", port))):
            return self.cluster.find_server(*target, kind)  # a host port on the localhost of an additional node
        if is_local(ip):
            return addresses.find_local_server(self.netns, self.site, ip, port, kind)
        own = addresses.read_addresses(self.netns)
        if in_cluster := self._route_in_cluster(own, ip, port, kind):
            return in_cluster
        for address in own if ":" not in ip else ():
            if ip == address.gateway and not address.is_internal:
                return _on_host(port, kind)
            if address.is_neighbor(ip):
                server = addresses.find_server(self._table, ip, port, kind)
                require(server, errno.EHOSTUNREACH)
                return server
        require(not (all(address.is_internal for address in own) or is_multicast(ip)), errno.ENETUNREACH)
        if ip == addresses.read_link(f"{self._table}/{addresses.HOST}"):
            return _on_host(port, kind)
        # If the address belongs to a pod, that pod is on another network and is unreachable.
        require(not (addresses.site_of(self._table, ip) or self.cluster.contains(ip)), errno.EHOSTUNREACH)
        return None

    def _route_in_cluster(self, own: list[addresses.Address], ip: str, port: int, kind: int) -> Endpoint | None:
        """Return the real address of a pod or a Service, if this pod is on the cluster's network."""
        if ":" in ip or not (member := self._in_cluster(own)):
            return None
        target = self.cluster.follow(ip, port, kind)
        is_inside = self.cluster.contains(ip) and not self.cluster.is_gateway(ip)
        require(is_inside or target == (ip, port) or not member.is_internal, errno.ENETUNREACH)
        if target[0].startswith("127.") and kind == socket.SOCK_STREAM:
            return choose_server(
                self.cluster, target, lambda ip, port: not member.is_internal and self.is_allowed(ip, port, kind)
            )
        if target[0].startswith("127."):
            return target
        if target[0] == member.gateway and kind == socket.SOCK_DGRAM:
            return None
        is_reachable = self.cluster.contains(target[0]) and (is_inside or not member.is_internal)
        return self.cluster.find_server(*target, kind) if is_reachable else None

    def _in_cluster(self, own: list[addresses.Address]) -> addresses.Address | None:
        return next((address for address in own if self.cluster.contains(address.ip)), None)

    def is_allowed(self, ip: str, port: int, kind: int) -> bool:
        """Return whether the cluster's NetworkPolicies let this pod connect or send to an address."""
        if self.is_host or (is_local(ip) and not _is_resolver(ip, port)) or not self._policies.exist():
            return True
        member = self._in_cluster(addresses.read_addresses(self.netns))
        return not member or ip == DNS_ADDRESS or self._policies.allow(member.ip, ip, port, kind)

    def is_group(self, ip: str) -> bool:
        """Return whether an address is one for multicast, or for broadcast on one of the pod's networks."""
        if is_multicast(ip) or ip == _EVERYONE:
            return True
        may_end_subnet = ":" not in ip and socket.inet_aton(ip)[3] % 4 == 3
        return may_end_subnet and any(own.is_broadcast(ip) for own in addresses.read_addresses(self.netns))

    def is_isolated(self) -> bool:
        """Return whether the pod has no network, or only internal networks."""
        return all(address.is_internal for address in addresses.read_addresses(self.netns))


class Network(Router):
    """The network of one pod, with the state of its sockets. Methods raise OSError."""

    def __init__(self, netns: str, table: str) -> None:
        super().__init__(netns, table)
        self.sockets: dict[int, Socket] = {}
        self._sockets_max = _SOCKETS_MAX
        self._counter = int.from_bytes(os.urandom(3))
        self._promised: dict[int, list[tuple[str, Socket]]] = {}
        """For each TCP port, the sockets that have asked for it with a postponed bind(2), and their IP addresses."""
        self.connections = Connections(table)
        self.connections.reserve_space()

    def socket_of(self, inode: int, find_open: Callable[[], Container[int]]) -> Socket:
        """Return what the tracer knows about the socket with this inode number. An unknown socket gets an empty entry.

        The tracer does not see close(2), so it occasionally calls ``find_open`` for the inode numbers of the open
        sockets, and forgets the others. It keeps the newest entries, whose sockets may be passing between processes.
        """
        if len(self.sockets) > self._sockets_max:
            kept = find_open()
            for old in [*self.sockets][: -_SOCKETS_MAX // 10]:
                if old not in kept:
                    del self.sockets[old]
            self._sockets_max = len(self.sockets) + _SOCKETS_MAX
        if inode not in self.sockets:
            self.sockets[inode] = Socket(inode)
        return self.sockets[inode]

    # --- servers

    def ephemeral_port(self) -> int:
        """Return an ephemeral port number that is probably not in use in the container."""
        self._counter += 1
        return EPHEMERAL[self._counter % len(EPHEMERAL)]

    def free_port(self, kind: int) -> int:
        """Return an ephemeral port number that no server of the container uses."""
        for _ in EPHEMERAL:
            port = self.ephemeral_port()
            if not any(is_taken(addresses.endpoint(self.site, port, scope), kind) for scope in (ANY, LOOPBACK, IPV6)):
                return port
        raise OSError(errno.EADDRINUSE, "no free port")

    def scope_of(self, ip: str, port: int, known: Socket) -> int:
        """Return the second byte of the host address (the *scope*) for a socket that the container binds to ``ip``."""
        if ip == LOCALHOST_6 or (ip == "::" and known.is_v6_only):
            return IPV6
        require(":" not in ip or ip == "::", errno.EADDRNOTAVAIL)
        if known.type == socket.SOCK_DGRAM and self.is_group(ip):
            return addresses.bind_group(self.netns, self.site, ip, port)
        bound = self._bindings_with(ip, port, known.type)
        return LOOPBACK if ip == LOCALHOST else OWN[bound.index(ip)] if bound else ANY

    def _bindings_with(self, ip: str, port: int, kind: int) -> list[str]:
        """Return what ``addresses.bindings_link`` must list once a socket is bound to ``ip``."""
        if not addresses.is_other_loopback(ip) and all(ip != own.ip for own in addresses.read_addresses(self.netns)):
            return []
        bound = addresses.read_link(addresses.bindings_link(self.netns, port, kind)).split()
        if not bound and is_taken(addresses.endpoint(self.site, port), kind):
            return []  # the port has a server on all addresses, which must stay reachable
        return bound if ip in bound else [*bound[: len(OWN) - 1], ip]

    def require_own(self, ip: str) -> None:
        """Raise EADDRNOTAVAIL if ``ip`` is an IPv4 address that the pod lacks, and is not that of a group."""
        if not (":" in ip or is_local(ip) or self.is_group(ip)):
            require(any(ip == own.ip for own in addresses.read_addresses(self.netns)), errno.EADDRNOTAVAIL)

    def prepare_binding(self, ip: str, port: int, kind: int) -> Callable[[int], None]:
        """Return a function that lets clients find a socket. Call it with the scope, once the socket is bound."""
        bound = self._bindings_with(ip, port, kind)

        def announce(scope: int) -> None:
            if scope in OWN:
                addresses.write_link(addresses.bindings_link(self.netns, port, kind), " ".join(bound))
            for version in _localhost_versions(ip, scope):
                is_default = (version, scope) == (4, ANY)
                addresses.write_link(
                    addresses.scope_link(self.netns, version, port, kind), "" if is_default else str(scope)
                )

        return announce

    def require_free(self, ip: str, port: int, scope: int, kind: int = socket.SOCK_STREAM) -> None:
        """Raise EADDRINUSE if a new server would share a port of one of the pod's addresses with an existing server.

        An example is one server on 127.0.0.1:80 and another on 0.0.0.0:80. The kernel cannot detect this conflict,
        because the two servers have different addresses on the host.
        """
        links = (addresses.scope_link(self.netns, version, port, kind) for version in _localhost_versions(ip, scope))
        others = {int(addresses.read_link(link) or (IPV6 if scope == IPV6 else ANY)) for link in links}
        specific = set(OWN[: len(addresses.read_link(addresses.bindings_link(self.netns, port, kind)).split())])
        for other in (others | specific if ip in WILDCARDS and scope == ANY else others - specific) - {scope}:
            require(not is_taken(addresses.endpoint(self.site, port, other), kind), errno.EADDRINUSE)

    def promise(self, ip: str, port: int, known: Socket, find_open: Callable[[], Container[int]]) -> None:
        """Do the checks of bind(2) for a TCP socket without binding it, and keep the port for it. Raises EADDRINUSE."""
        on_host = addresses.endpoint(self.site, port, self.scope_of(ip, port, known))
        error = addresses.bind_error(on_host, known.type, known.sharing)
        require(not error, error or 0)
        others = [(other_ip, other) for other_ip, other in self._promised.get(port, ()) if other.is_bind_deferred]
        kept = find_open() if others else ()
        others = [(other_ip, other) for other_ip, other in others if other.inode in kept]
        for other_ip, other in others:
            overlaps = ip == other_ip or ip in WILDCARDS or other_ip in WILDCARDS
            is_shared = {*(known.sharing or ())} & {*(other.sharing or ())}
            require(is_shared or not (overlaps and _versions(ip, known) & _versions(other_ip, other)), errno.EADDRINUSE)
        self._promised[port] = [*others, (ip, known)]

    # --- clients

    def source_for(self, ip: str, port: int = 0) -> Endpoint:
        """Choose the source address on the host for a TCP connection to ``ip`` from ``port``, or from any port."""
        if self.is_host:
            return addresses.host_source()
        origin = FROM_NETWORK if not is_local(ip) else FROM_LOCALHOST_6 if ":" in ip else FROM_LOCALHOST
        self._counter += 1
        return addresses.pod_source(self.site, self._counter, origin, port)

    def claim(self, known: Socket, peer: str = "0.0.0.0") -> None:
        """Register a UDP socket in a shared file, so that pods on other networks do not send to it."""
        peer = _PEER_6 if peer == LOCALHOST_6 else "0.0.0.0" if ":" in peer else peer
        try:
            self.connections.claim(known.inode, known.real_port, self.site, peer)
        except OSError:  # even reserved space can be lacking on a file system that copies on write, such as ZFS
            if self._policies.exist():  # the proxy would take the pod for the host, to which no policy applies
                raise

    def find_client(self, on_host: Endpoint, port: int) -> Endpoint | None:
        """Return the real address for a pod's UDP ``port``, if the host has chosen that port for one of its clients.

        ``on_host`` is the address that a server on that port would have.
        """
        site, _, is_open = self.connections.claim_of_port(port)
        is_client = is_open and site == on_host[1] and not is_taken(on_host, socket.SOCK_DGRAM)
        return (LOCALHOST, port) if is_client else None

    def _find_claim(self, destination: Endpoint, known: Socket) -> tuple[int, str]:
        """Return the site of the pod whose UDP client has this real address, and the IP address that it talks to.

        Such a socket is bound to all of the host's addresses. The site is 0 if the address does not belong to a pod.
        """
        ip, port = destination
        inode, _ = accounts.find_receiver((LOCALHOST if ":" in ip else ip, port), known.on_host)
        claim = self.connections.claim_of_inode(inode)
        return claim if claim[0] and _is_on_host(ip) else (0, "")

    def may_send(self, known: Socket, destination: Endpoint) -> bool:
        """Return False if a datagram for this real address would reach a pod that shares no network with this pod."""
        site = destination[1] if self._is_bound_by_pod(destination) else self._find_claim(destination, known)[0]
        return site in (0, self.site) or bool(self._links_to(site))

    def _is_bound_by_pod(self, on_host: Endpoint) -> bool:
        if addresses.scope_of(on_host) in (0, ALIAS) or _is_resolver(*on_host):
            return False
        # gVisor gives an unbound client its server's IP address, so check that the port is reserved for a pod.
        return not compat.IS_GVISOR or is_taken((LOCALHOST, on_host[1]), socket.SOCK_STREAM)

    # --- the networks that connections use

    def link_to(self, known: Socket, destination: Endpoint, on_host: Endpoint) -> Link | None:
        """Return what a connection to ``destination`` depends on, or None if it stays on the pod's localhost."""
        ip = destination[0]
        if is_local(ip) and on_host != destination:
            return None
        if known.type == socket.SOCK_DGRAM and not self._is_bound_by_pod(on_host):
            site, own_ip = self._find_claim(on_host, known)
            if site == self.site:
                return None
            if links := self._links_to(site):
                return next((link for link in links if link[0] == own_ip), links[0])
        site = addresses.site_of(self._table, ip)
        own = addresses.read_addresses(self.netns)
        return (self.own_address(ip), ip if site else "", site) if own else None

    def link_from(self, client: Endpoint) -> Link | None:
        """Return what an accepted connection depends on, given the real address of its client.

        Return None if the two pods share several networks. Only the client's tracer then knows which one is in use.
        """
        if addresses.scope_of(client) in (0, ALIAS):
            own = addresses.read_addresses(self.netns)
            return (own[0].ip, "", 0) if own else None
        links = self._links_to(client[1]) if client[1] != self.site else []
        return links[0] if len(links) == 1 else None

    def _links_to(self, site: int) -> list[Link]:
        own = addresses.read_addresses(self.netns)
        return [(row.ip, ip, site) for row in own if (ip := self._peer_on(row, site))]

    def neighbor(self, own_ip: str, site: int) -> str:
        """Return the address of the running pod ``site`` in the subnet of ``own_ip``, or "" if it has none."""
        gateway = next((row.gateway for row in addresses.read_addresses(self.netns) if row.ip == own_ip), "")
        ip = addresses.ip_of(self._table, site, gateway)
        server = addresses.find_server(self._table, ip, 0, socket.SOCK_DGRAM) if ip else None
        return ip if server and server[1] == site else ""

    def _peer_on(self, own: addresses.Address, site: int) -> str:
        """Return the IP address of the pod ``site`` on the network of the address ``own``, or "" if it has none."""
        ip = addresses.ip_of(self._table, site, own.gateway)
        return ip or (self.cluster.ip_of(site) if self.cluster.contains(own.ip) else "")

    def is_up(self, link: Link) -> bool:
        """Return whether both ends of a connection still have their addresses."""
        own, peer, site = link
        has_own = any(address.ip == own for address in addresses.read_addresses(self.netns))
        return has_own and (not peer or addresses.site_of(self._table, peer) == site)

    # --- what the container sees

    def shown(self, ip: str, port: int) -> Endpoint:
        """Translate an address on the host into the address that the container must see.

        The sockets of other pods and of the host really have loopback addresses, but the container must not see them as
        localhost.
        """
        if not ip.startswith("127."):
            return ip, port
        _, scope, high, low = socket.inet_aton(ip)
        inner_port = high << 8 | low
        if self.is_host:
            return (pod, inner_port) if scope and (pod := self.cluster.ip_of(port)) else (ip, port)
        if scope == ALIAS and (client := self.cluster.client_behind(ip)):
            return client, port
        if scope and port == self.site and not (scope in CLIENTS and scope % 4 == FROM_NETWORK):
            is_v6 = scope == IPV6 or (scope in CLIENTS and scope % 4 == FROM_LOCALHOST_6)
            return DNS_ADDRESS if scope == DNS else LOCALHOST_6 if is_v6 else LOCALHOST, inner_port
        if _is_resolver(ip, port) and not ip.startswith(HOST_PREFIX):
            return ip, port
        own = addresses.read_addresses(self.netns)
        for address in own if scope not in (0, ALIAS) else ():
            if neighbor := self._peer_on(address, port):
                return neighbor, inner_port
        return own[0].gateway if own else "192.0.2.1", port

    def shown_sender(self, ip: str, port: int) -> Endpoint:
        """Like :meth:`shown`, but for the sender of a datagram, which may be a pod's client with a real port."""
        if ip == addresses.RELAY:
            return self.connections.origin_of(port)[0]
        site, peer, _ = self.connections.claim_of_port(port) if ip == LOCALHOST else (0, "", False)
        if self.is_host:
            return self.shown(ip, port)
        if site == self.site:
            return LOCALHOST_6 if peer == _PEER_6 else self.own_address(peer), port
        if links := self._links_to(site) if site else []:
            return next((link for link in links if link[0] == peer), links[0])[1], port
        return self.shown(ip, port)

    def own_address(self, peer: str) -> str:
        """Return the container's IP address on the network that connects the container to ``peer``."""
        if is_local(peer):
            return peer if peer == LOCALHOST_6 else LOCALHOST
        if self.is_host:
            return addresses.read_link(f"{self._table}/{addresses.HOST}")
        own = addresses.read_addresses(self.netns)
        is_in_cluster = self.cluster.contains(peer) and (member := self._in_cluster(own))
        return member.ip if is_in_cluster and member else _nearest(own, peer) if own else LOCALHOST


def _nearest(own: list[addresses.Address], peer: str) -> str:
    return next((address for address in own if ":" not in peer and address.is_neighbor(peer)), own[0]).ip


def _on_host(port: int, kind: int) -> Endpoint:
    """Return the address at which a pod reaches a server that listens on all of the host's addresses."""
    # A UDP server replies from 127.0.0.1, and a connected client accepts the reply only if it has sent to that address.
    is_open = kind == socket.SOCK_DGRAM and accounts.find_receiver((LOCALHOST, port))[1]
    return LOCALHOST if is_open else _HOST_ADDRESS, port


def _is_resolver(ip: str, port: int) -> bool:
    """Return whether this is the address of a local resolver of the host, such as 127.0.0.53:53."""
    return ip.startswith("127.") and ip != LOCALHOST and port == 53


def _is_on_host(ip: str) -> bool:
    return addresses.bind_error((ip, 0), socket.SOCK_DGRAM) != errno.EADDRNOTAVAIL


def _versions(ip: str, known: Socket) -> set[int]:
    """Return the IP versions whose traffic reaches a socket that is bound to ``ip``."""
    return {4} if ":" not in ip else {4, 6} if ip == "::" and not known.is_v6_only else {6}


def _localhost_versions(ip: str, scope: int) -> list[int]:
    """Return the IP versions over which a socket that is bound to ``ip`` is reachable as localhost.

    The list contains 4 if connections to 127.0.0.1 reach the socket, and 6 if connections to ::1 do.
    """
    return [6] if scope == IPV6 else [4, 6] if ip == "::" else [4] if ip in WILDCARDS or scope == LOOPBACK else []


def is_local(ip: str) -> bool:
    """Return whether a destination is on the localhost of the pod that uses it."""
    return ip.startswith("127.") or ip == LOCALHOST_6 or ip in WILDCARDS


def is_multicast(ip: str) -> bool:
    """Return whether an IPv4 or IPv6 address is that of a multicast group."""
    return ip.startswith("ff") and ip[4:5] == ":" if ":" in ip else 224 <= socket.inet_aton(ip)[0] < 240
