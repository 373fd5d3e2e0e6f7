"""Translates between the addresses that a container uses and the real addresses on the host's loopback interface.

On the host, a container's socket has the address 127.SCOPE.X.Y. X and Y encode the container's port. The *scope*
encodes the IP address to which a server is bound, or to which a client connects. ``addresses.py`` has the details.
"""

import errno
import os
import socket
import struct
import time
from contextlib import suppress

from knarr.cri_runtime.id_emulation.model.credentials import require
from knarr.cri_runtime.ptrace_isolation import accounts, addresses
from knarr.cri_runtime.ptrace_isolation.addresses import ANY, CLIENTS, DNS, IPV6, LOOPBACK, Endpoint
from knarr.linux.paths import Held

LOCALHOST, LOCALHOST_6, DNS_ADDRESS = "127.0.0.1", "::1", "127.0.0.11"
WILDCARDS = ("0.0.0.0", "::")
_EPHEMERAL = range(32768, 61000)
_FROM_NETWORK, _FROM_LOCALHOST, _FROM_LOCALHOST_6 = 0, 1, 3
"""Codes for where a client has connected to: a remote address, its container's 127.0.0.1, or its container's ::1.

The second byte of the client's source address on the host is a multiple of four plus this code.
"""
_SOCKETS_MAX = 20_000

_CONNECTION = struct.Struct("=4sH4sHI")
"""An entry in the file ``connections``, in which containers register the TCP connections that they are about to make.

The fields are the source address and port, the destination address and port, and the time of the registration.
"""
_CONNECTION_SLOTS = 1 << 17
_CONNECTION_S = 30


class Socket:
    """The addresses and options of one socket, as the container sees them."""

    __slots__ = ("hosts", "is_bind_deferred", "is_v6_only", "local", "on_host", "options", "peer", "senders", "type")

    def __init__(self) -> None:
        self.local = self.peer = b""
        """The socket's own address and that of its peer, as the container must see them, if they are known."""
        self.on_host: Endpoint | None = None
        self.type = 0
        """SOCK_STREAM or SOCK_DGRAM, or 0 if it is not known yet."""
        self.is_v6_only = False
        self.is_bind_deferred = False
        """Whether the container has bound the socket to port 0, and the tracer has postponed the real bind(2).

        The bind is postponed because the socket may yet connect to another host, which it could not reach from a
        loopback address.
        """
        self.senders: dict[bytes, bytes] = {}
        """Maps the address that the container saw for each recent datagram sender to the real address on the host."""
        self.hosts: list[Endpoint] = []
        """The addresses on the host to which a bound UDP socket has recently sent. Their replies are accepted."""
        self.options: bytes | None = None
        """The value that the tracer has given to IP_OPTIONS."""


class Router:
    """Translates the destination addresses that a pod uses into addresses on the host.

    ``netns`` is the directory with the pod's network files, or "" if the pod uses the host's network.
    """

    def __init__(self, netns: str, table: str) -> None:
        self.is_host = not netns
        self._netns = netns
        self._table = table
        self.site = addresses.read_site(netns) if netns else 0
        self.password = accounts.read_password(table)

    def route(self, ip: str, port: int, kind: int) -> Endpoint | None:
        """Translate a container's destination into an address on the host. Return None if it needs no translation.

        ``kind`` is the type of the socket.
        """
        if ip == DNS_ADDRESS and port == 53 and os.path.exists(f"{self._netns}/{addresses.HAS_DNS}"):
            return addresses.endpoint(self.site, port, DNS)
        if ip.startswith("127.") and ip != LOCALHOST and port == 53:
            return None  # the host's resolver, such as 127.0.0.53
        if _is_local(ip):
            version, scope = (6, IPV6) if ":" in ip else (4, ANY)
            scope = int(addresses.read_link(self._scope_link(version, port, kind)) or scope)
            return addresses.endpoint(self.site, port, scope)
        own = addresses.read_addresses(self._netns)
        for address in own if ":" not in ip else ():
            if ip == address.gateway and not address.is_internal:
                return LOCALHOST, port
            if address.is_neighbor(ip):
                site = addresses.site_of(self._table, ip)
                require(site, errno.EHOSTUNREACH)
                return addresses.endpoint(site, port)
        require(not all(address.is_internal for address in own), errno.ENETUNREACH)
        if ip == addresses.read_link(f"{self._table}/{addresses.HOST}"):
            return LOCALHOST, port
        # If the address belongs to a pod, that pod is on another network and is unreachable.
        require(not addresses.site_of(self._table, ip), errno.EHOSTUNREACH)
        return None

    def _scope_link(self, version: int, port: int, kind: int) -> str:
        """Return the path of a symbolic link that is used to find the server on ``port`` of the pod's localhost.

        The link's target is the server's scope, which is the second byte of the server's address on the host. There is
        a separate link for each IP version and socket type.
        """
        return f"{self._netns}/v{version}-{kind:d}-{port}"


class Network(Router):
    """The network of one pod, with the state of its sockets. Methods raise OSError."""

    def __init__(self, netns: str, table: str) -> None:
        super().__init__(netns, table)
        self._sockets: dict[int, Socket] = {}
        self._idle_servers: dict[int, Socket] = {}
        self._counter = int.from_bytes(os.urandom(3))
        self._connections = _open_connections(table)

    def socket_of(self, inode: int) -> Socket:
        """Return what the tracer knows about the socket with this inode number. An unknown socket gets an empty entry.

        The tracer does not see close(2), so it limits the number of entries by evicting the least recently used ones.
        """
        known = self._sockets.pop(inode, None) or self._idle_servers.pop(inode, None) or Socket()
        if len(self._sockets) > _SOCKETS_MAX:
            oldest = next(iter(self._sockets))
            # Server sockets move to a separate cache, so that a flood of client sockets cannot evict them.
            if (idle := self._sockets.pop(oldest)).on_host:
                self._idle_servers[oldest] = idle
        if len(self._idle_servers) > _SOCKETS_MAX:
            del self._idle_servers[next(iter(self._idle_servers))]
        self._sockets[inode] = known
        return known

    # --- servers

    def ephemeral_port(self) -> int:
        """Return an ephemeral port number that is probably not in use in the container."""
        self._counter += 1
        return _EPHEMERAL[self._counter % len(_EPHEMERAL)]

    def scope_of(self, ip: str, is_v6_only: bool) -> int:
        """Return the second byte of the host address (the *scope*) for a socket that the container binds to ``ip``."""
        if ip == LOCALHOST_6 or (ip == "::" and is_v6_only):
            return IPV6
        require(":" not in ip or ip == "::", errno.EADDRNOTAVAIL)
        return LOOPBACK if ip.startswith("127.") else ANY

    def require_own(self, ip: str) -> None:
        """Raise EADDRNOTAVAIL if ``ip`` is an IPv4 address that neither the pod nor the host has.

        The host's addresses are accepted, because the container sees the host's network interfaces.
        """
        if ":" in ip or _is_local(ip) or any(ip == own.ip for own in addresses.read_addresses(self._netns)):
            return
        with socket.socket(type=socket.SOCK_DGRAM) as probe:
            probe.bind((ip, 0))

    def note_server(self, ip: str, port: int, scope: int, kind: int) -> None:
        """Remember a newly bound socket, so that later connections to the pod's localhost can find it."""
        for version in _localhost_versions(ip, scope):
            link = self._scope_link(version, port, kind)
            with suppress(FileNotFoundError):
                os.unlink(link)
            os.symlink(str(scope), link)

    def require_free(self, ip: str, port: int, scope: int) -> None:
        """Raise EADDRINUSE if the new TCP server would share a port of the pod's localhost with an existing server.

        An example is one server on 127.0.0.1:80 and another on 0.0.0.0:80. The kernel cannot detect this conflict,
        because the two servers have different addresses on the host.
        """
        for version in _localhost_versions(ip, scope):
            if (
                other := int(addresses.read_link(self._scope_link(version, port, socket.SOCK_STREAM)) or scope)
            ) != scope:
                with socket.socket() as probe:
                    probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    probe.bind(addresses.endpoint(self.site, port, other))

    def admits(self, client: Endpoint, server: Endpoint) -> bool:
        """Return whether a TCP client is a container of this node, or a host process of this user or of root."""
        return _admits(self._connections, client, server)

    # --- clients

    def source_for(self, ip: str, destination: Endpoint) -> Endpoint:
        """Choose the source address on the host for a TCP connection to ``ip``.

        The connection is also registered in a shared file, so that the tracer of the server's container accepts it.
        """
        origin = _FROM_NETWORK if not _is_local(ip) else _FROM_LOCALHOST_6 if ":" in ip else _FROM_LOCALHOST
        port = self.ephemeral_port()
        # A source address stays in TIME_WAIT for a minute after its connection is closed, and must not be reused so
        # soon. The address's second byte therefore changes each time that all ephemeral ports have been used.
        scope = CLIENTS[self._counter // len(_EPHEMERAL) * 4 % len(CLIENTS)] + origin
        source = addresses.endpoint(self.site, port, scope)
        _record(self._connections, source, destination)
        return source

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
        if scope and port == self.site and not (scope in CLIENTS and scope % 4 == _FROM_NETWORK):
            is_v6 = scope == IPV6 or (scope in CLIENTS and scope % 4 == _FROM_LOCALHOST_6)
            return DNS_ADDRESS if scope == DNS else LOCALHOST_6 if is_v6 else LOCALHOST, inner_port
        if port == 53 and ip != LOCALHOST:
            return ip, port
        own = addresses.read_addresses(self._netns)
        for address in own if scope else ():
            if neighbor := addresses.ip_of(self._table, port, address.gateway):
                return neighbor, inner_port
        gateways = [address.gateway for address in sorted(own, key=lambda address: address.is_internal)]
        return gateways[0] if gateways else "192.0.2.1", port

    def own_address(self, peer: str) -> str:
        """Return the container's IP address on the network that connects the container to ``peer``."""
        if _is_local(peer):
            return peer if peer not in WILDCARDS else LOCALHOST
        own = addresses.read_addresses(self._netns)
        near = [address for address in own if ":" not in peer and address.is_neighbor(peer)]
        return (near or own)[0].ip if own else LOCALHOST


def vouch(table: str, source: Endpoint, destination: Endpoint) -> None:
    """Register a TCP connection that this process is about to make, so that a container accepts it. Raises OSError."""
    with Held(_open_connections(table)) as connections:
        _record(connections, source, destination)


def admits(table: str, client: Endpoint, server: Endpoint) -> bool:
    """Return whether a TCP client is a container of this node, or a host process of this user or of root.

    Raises OSError.
    """
    with Held(_open_connections(table)) as connections:
        return _admits(connections, client, server)


def _admits(connections: int, client: Endpoint, server: Endpoint) -> bool:
    pair = socket.inet_aton(client[0]), client[1], socket.inet_aton(server[0]), server[1]
    entry = os.pread(connections, _CONNECTION.size, _slot_of(client)).ljust(_CONNECTION.size, b"\0")
    *known, started_s = _CONNECTION.unpack(entry)
    if tuple(known) == pair and time.monotonic() - started_s < _CONNECTION_S:
        # Erase the registration, because another user could later connect from the same source address.
        os.pwrite(connections, bytes(_CONNECTION.size), _slot_of(client))
        return True
    return accounts.is_own_client(client, server)


def _open_connections(table: str) -> int:
    return os.open(f"{table}/connections", os.O_RDWR | os.O_CREAT, 0o600)


def _record(connections: int, source: Endpoint, destination: Endpoint) -> None:
    pair = socket.inet_aton(source[0]), source[1], socket.inet_aton(destination[0]), destination[1]
    os.pwrite(connections, _CONNECTION.pack(*pair, int(time.monotonic())), _slot_of(source))


def _localhost_versions(ip: str, scope: int) -> list[int]:
    """Return the IP versions over which a socket that is bound to ``ip`` is reachable as localhost.

    The list contains 4 if connections to 127.0.0.1 reach the socket, and 6 if connections to ::1 do.
    """
    return [6] if scope == IPV6 else [4, 6] if ip == "::" else [4] if ip in WILDCARDS or scope != ANY else []


def _is_local(ip: str) -> bool:
    return ip.startswith("127.") or ip == LOCALHOST_6 or ip in WILDCARDS


def _slot_of(source: Endpoint) -> int:
    return (int.from_bytes(socket.inet_aton(source[0])) + source[1] * 7919) % _CONNECTION_SLOTS * _CONNECTION.size
