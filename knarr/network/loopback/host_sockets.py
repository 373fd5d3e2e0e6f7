"""Lets a process of the host, which no tracer watches, use the addresses of a cluster without namespaces."""

import errno
import os
import random
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from functools import cached_property
from pathlib import Path
from typing import Any
lazy import asyncio

from knarr.linux.addresses import can_bind
from knarr.linux.constants import O_PATH
from knarr.linux.paths import Held
from knarr.linux.socket_owner import OTHER_USER_ADDRESS
from knarr.network.kernel_addresses import Addresses
from knarr.network.loopback import accounts, addresses
from knarr.network.loopback.addresses import ALIAS, LOCALHOST, Endpoint
from knarr.network.loopback.cluster import REFUSED, Cluster, gateway_on_host
from knarr.network.loopback.connections import Connections

_BIND_TRIES = 20
_entered = ContextVar[Path | None]("entered", default=None)


class HostSockets(Addresses):
    """The addresses of a cluster without namespaces, which are looked up in its address table."""

    can_hold_handshakes = False

    def __init__(self, table: str) -> None:
        self.cluster = Cluster(table)
        self.flags = (f"--address-table={table}",)

    # The table is opened late, because the runtime may still be creating it when this process starts.
    @cached_property
    def _connections(self) -> Connections:
        return Connections(self.cluster.table)

    @cached_property
    def _password(self) -> bytes:
        return accounts.read_password(self.cluster.table)

    def close(self) -> None:
        """Close the table's files."""
        if connections := vars(self).pop("_connections", None):
            connections.close()

    def to_bind(self, host: str) -> str:
        return gateway_on_host(host) if _is_ipv4(host) and self.cluster.is_gateway(host) else host

    def protect(self, sock: socket.socket) -> None:
        if addresses.scope_of(sock.getsockname()) == ALIAS:
            accounts.require_password(sock, self._password)

    def client_of(self, sock: socket.socket, client: Endpoint) -> str:
        server = sock.getsockname()[:2]
        is_stream = sock.type == socket.SOCK_STREAM
        if addresses.scope_of(server) != ALIAS:
            return self._client_of_host_port(client, server, is_stream)
        if is_stream and not self._connections.admits(client, server):
            return ""
        if (scope := addresses.scope_of(client)) == ALIAS:
            return self.cluster.client_behind(client[0]) or LOCALHOST
        if not (scope or is_stream) and client[0] == LOCALHOST:
            return self.cluster.ip_of(self._connections.claim_of_port(client[1])[0]) or LOCALHOST
        return (scope and self.cluster.ip_of(client[1])) or LOCALHOST

    def _client_of_host_port(self, client: Endpoint, server: Endpoint, is_stream: bool) -> str:
        if not can_bind(client[0]):
            return client[0]
        is_own = not is_stream or (":" not in client[0] and accounts.is_own_client(client, server))
        return LOCALHOST if is_own else OTHER_USER_ADDRESS

    def locate(self, host: str, port: int) -> Endpoint:
        server = self.cluster.locate(host, port, socket.SOCK_STREAM) if _is_ipv4(host) else None
        if (netns := _entered.get()) and (host == "localhost" or host.startswith("127.")):
            ip = LOCALHOST if host == "localhost" else host
            server = addresses.find_local_server(netns, _live_site(netns), ip, port, socket.SOCK_STREAM)
        if server and addresses.scope_of(server):
            _require_own(server, socket.SOCK_STREAM)
        return server or (host, port)

    def route(self, sock: socket.socket, host: str, port: int, client: str = "") -> Endpoint:
        if (netns := _entered.get()) and (host.startswith("127.") or host == "::1"):
            return self._route_inside(sock, netns, host, port)
        is_translated = addresses.scope_of((host, port)) == ALIAS
        server = (host, port) if is_translated else self.cluster.locate(host, port, sock.type)
        if server and addresses.scope_of(server):
            self.introduce(sock, server, client)
        elif client == OTHER_USER_ADDRESS and host == LOCALHOST:
            sock.bind((client, 0))  # servers such as the registry refuse this address
        return server or (host, port)

    def _route_inside(self, sock: socket.socket, netns: Path, host: str, port: int) -> Endpoint:
        site = _live_site(netns)
        server = addresses.find_local_server(netns, site, host, port, sock.type)
        origin = addresses.FROM_LOCALHOST_6 if ":" in host else addresses.FROM_LOCALHOST
        self._introduce(sock, server, lambda: addresses.pod_source(site, random.getrandbits(24), origin))
        return _in_family(sock, server)

    @contextmanager
    def entered(self, path: Path) -> Iterator[None]:
        with _entered.set(path):
            yield

    def introduce(self, sock: socket.socket, server: Endpoint, client: str = "") -> None:
        """Prepare a socket that will connect to the real address of a pod or a Service, so that the server admits it.

        The server sees ``client`` as the source, or else its gateway. Raises OSError.
        """
        # The proxy must recognize the host's other users, but a pod sees them as its node.
        is_hidden = client == OTHER_USER_ADDRESS and addresses.scope_of(server) != ALIAS
        self._introduce(sock, server, lambda: self._source_for("" if is_hidden else client))

    def _introduce(self, sock: socket.socket, server: Endpoint, choose_source: Callable[[], Endpoint]) -> None:
        _require_own(server, sock.type)
        if sock.type == socket.SOCK_DGRAM:
            sock.setsockopt(socket.IPPROTO_IP, accounts.IP_OPTIONS, self._password)
        for remaining in reversed(range(_BIND_TRIES)):
            try:
                sock.bind(_in_family(sock, source := choose_source()))
                break
            except OSError as err:
                if err.errno != errno.EADDRINUSE or not remaining:
                    raise
        if sock.type == socket.SOCK_STREAM:
            self._connections.vouch((source[0], sock.getsockname()[1]), server)

    def _source_for(self, client: str) -> Endpoint:
        if client == LOCALHOST or not _is_ipv4(client):
            return addresses.host_source()
        if site := addresses.site_of(self.cluster.table, client):
            return addresses.pod_source(site, random.getrandbits(24), addresses.FROM_NETWORK)
        return self.cluster.lend_alias(client), 0

    async def dial(self, host: str, port: int) -> dict[str, Any]:
        loop = asyncio.get_running_loop()
        found = [(socket.AF_INET, host)] if _is_ipv4(host) else await _resolve(host, port)
        failures = []
        for family, ip in found:
            try:
                with ExitStack() as on_error:
                    sock = on_error.enter_context(socket.socket(family, socket.SOCK_STREAM))
                    sock.setblocking(False)
                    await loop.sock_connect(sock, self.route(sock, ip, port))
                    on_error.pop_all()
                return {"sock": sock}
            except OSError as err:  # the message must not name the loopback address
                failures.append(OSError(err.errno, f"Connect call failed {(ip, port)}"))
        raise failures[0]

    def open_socket(self, info: tuple[Any, ...]) -> socket.socket:
        sock = _RoutedSocket(*info[:3])
        sock.route = self.route
        return sock


class _RoutedSocket(socket.socket):
    """A socket that translates the address to which it connects."""

    route: Callable[[socket.socket, str, int], Endpoint]

    def connect(self, address: Endpoint) -> None:  # type: ignore[override]
        super().connect(self.route(self, *address[:2]))


def notify_tracers(pods: list[Path]) -> list[socket.socket]:
    """Make the tracers of the pods with these ``netns`` directories check their connections.

    Return one socket for each tracer, which the tracer closes when it is done. The caller must close them too.
    """
    notifications = []
    for pod in set(map(Path.resolve, pods)):
        for path in pod.glob(f"{addresses.TRACER_PREFIX}*"):
            with suppress(OSError), ExitStack() as on_error, Held(os.open(pod, O_PATH)) as directory:  # it has exited
                sock = on_error.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK))
                sock.connect(f"/proc/self/fd/{directory:d}/{path.name}")
                notifications.append(sock)
                on_error.pop_all()
    return notifications


def _live_site(netns: Path) -> int:
    if addresses.has_lost_site(netns, site := addresses.read_site(netns)):
        raise OSError(errno.EHOSTUNREACH, os.strerror(errno.EHOSTUNREACH))
    return site


def _in_family(sock: socket.socket, address: Endpoint) -> Endpoint:
    return (f"::ffff:{address[0]}", address[1]) if sock.family == socket.AF_INET6 else address


def _require_own(server: Endpoint, kind: int) -> None:
    if server == REFUSED or not accounts.may_reach(server, kind):
        raise ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))


def _is_ipv4(host: str) -> bool:
    with suppress(OSError):
        return bool(socket.inet_pton(socket.AF_INET, host))
    return False


async def _resolve(host: str, port: int) -> list[tuple[socket.AddressFamily, str]]:
    entries = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return [(family, str(address[0])) for family, *_, address in entries]
