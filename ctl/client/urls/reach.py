"""Find the address at which the user's shell reaches a target, and check that it accepts a connection."""

import ipaddress
import os
import socket
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
lazy from concurrent.futures import ThreadPoolExecutor

from knarr.ctl.client.urls.model import NeedsPortForwardError, Socket, Target, Url
from knarr.ctl.local.host.port_forwarder.start import accepts_requests, forwarded_ports, wait_for_request
from knarr.ctl.local.host.ports import find_node_port_conflict, find_other_cluster, have_same_listener, is_shadowed
from knarr.ctl.local.state.isolation import last_isolation
from knarr.ctl.local.state.layout import Layout
from knarr.linux.addresses import source_address
from knarr.linux.host_access import is_localhost_exported
from knarr.linux.port_holder import servers
from knarr.network import service_ports
from knarr.network.forwarded_ports import ANY, LOCALHOST, Port, is_loopback

CONNECT_S = 1.0
RESET_S = 0.05
"""How long to wait for a new connection to be reset, which is how a proxy signals that it has no backend."""
RESPONSE_S = 3.0
"""How long to wait for a response after half-closing a connection. A proxy can be slow on a busy host."""
PROXY_S = 8.0
"""How long to wait for the proxy to open a requested port. It looks for requests every few seconds."""
PARALLEL_MAX = 64
"""How many connections are attempted at once."""
HOSTS = Path("/etc/hosts")


class Unreachable(Exception):
    """An address does not accept connections. If ``is_refused`` is set, it is routable and may accept them soon."""

    def __init__(self, text: str, is_refused: bool = False) -> None:
        super().__init__(text)
        self.is_refused = is_refused


class Shell:
    """Checks which cluster addresses are reachable from the user's shell, caching the result for each address."""

    def __init__(
        self,
        report_dir: Path | None = None,
        is_member: bool = False,
        is_remote: bool = False,
        is_quick: bool = False,
        state_dir: Path | None = None,
    ) -> None:
        """Describe how this host relates to the cluster.

        Args:
            report_dir: the directory in which a rootless cluster lists its forwarded ports.
            is_member: whether this host runs one of the cluster's service proxies.
            is_remote: whether this host is known to be outside the cluster, so that its own addresses do not count.
            is_quick: whether to skip waiting for a slow proxy to reset a connection.
            state_dir: the cluster's state directory, used to tell its proxy from other clusters' proxies.
        """
        self._forwarded = forwarded_ports(report_dir) if report_dir else None
        self._report_dir = report_dir
        self._is_member = is_member
        self._is_remote = is_remote
        self._is_quick = is_quick
        self._state_dir = state_dir
        self._proxy_dir = proxy_request_dir(state_dir) if state_dir and not report_dir else None
        self._failures: dict[Socket, Unreachable | None] = {}
        # These functions are cached because each call scans /proc, and an object's targets often share an address.
        self._find_conflict = cache(find_node_port_conflict)
        self._find_other_cluster = cache(find_other_cluster)
        self._have_same_listener = cache(have_same_listener)
        self._is_shadowed = cache(is_shadowed)
        self._has_listener = cache(_has_listener)

    def can_open(self, target: Target) -> bool:
        """Whether a target is a cluster IP for which the port forwarder can open a port."""
        return bool(self._report_dir and self._cluster_port(target) and accepts_requests(self._report_dir))

    def open(self, target: Target) -> None:
        """Ask the rootless port forwarder, or the proxy in a virtual machine, to open a host port for the target.

        Raises CtlError or OSError.
        """
        if self._proxy_dir and (port := self._cluster_port(target)):
            _ask_proxy(self._proxy_dir, port)
        if self._report_dir is None or (port := self._cluster_port(target)) is None or not self.can_open(target):
            return
        if not service_ports.request(self._report_dir, port):
            raise NeedsPortForwardError(
                f"ports are already open for {service_ports.REQUESTS_MAX} Service ports, which is the limit. Delete "
                f"Services that you no longer need. {target.internal_remedy}"
            )
        wait_for_request(self._report_dir, str(port))
        self._forwarded = forwarded_ports(self._report_dir)

    def prefetch(self, objects: Sequence[Sequence[Target]]) -> None:
        """Probe the addresses of several objects in parallel, and cache the results.

        An object's fallback addresses are only probed if its first address fails.
        """
        with ThreadPoolExecutor(PARALLEL_MAX) as pool:

            def check(places: list[Socket]) -> None:
                new = [*{*places} - self._failures.keys()]
                failures = pool.map(lambda place: _connect(place, self._is_quick), new)
                self._failures.update(zip(new, failures, strict=True))

            firsts = [(targets, self._place(targets[0], targets[0].sockets[0])) for targets in objects if targets]
            check([place for _, place in firsts if place])
            rest = (target for targets, place in firsts if not place or self._failures[place] for target in targets)
            check([place for target in rest for inside in target.sockets if (place := self._place(target, inside))])

    def reach(self, target: Target) -> Url:
        """Return the URL for the target's first reachable address. Raises Unreachable if all addresses fail."""
        failures = []
        for index, inside in enumerate(target.sockets):
            try:
                places = self._places(target, inside)
                if target.is_listening is None:
                    self._check(places[0])
                elif not target.is_listening:
                    raise Unreachable(f"{places[0]} refuses connections", is_refused=True)
            except Unreachable as err:
                failures.append(err)
                continue
            named = self._find_by_name(target, inside, places)
            place = named or places[0]
            if not named and place.host != LOCALHOST and target.is_listening is None:
                place = self._find_on_localhost(target, inside, places) or place
            is_named = bool(named) or place.host in local_addresses(target.hostname, _read_hosts())
            return Url(target, place, is_named, index > 0 or target.is_provisional)
        raise failures[0]

    def _find_on_localhost(self, target: Target, inside: Socket, places: list[Socket]) -> Socket | None:
        """Return a working address on 127.0.0.1 that also leads to the target, or None.

        Such an address is preferred, because Lima and WSL forward only localhost from a virtual machine to its host.
        """
        for place in self._other_places(target, inside, places):
            with suppress(Unreachable):
                if place.host == LOCALHOST:
                    self._check(place)
                    return place
        return None

    def _other_places(self, target: Target, inside: Socket, places: list[Socket]) -> Iterator[Socket]:
        """Yield other addresses on this host that lead to the same target as the in-cluster address ``inside``.

        The best address comes first. They are computed one at a time, because each may need a scan of /proc.
        """
        if target.is_on_host:
            yield from self._on_localhost(inside)
        # A redirect from HTTP to HTTPS contains a port of the load balancer, so it works only at the load balancer's
        # address.
        if target.may_redirect and not is_localhost_exported():
            return
        for other in target.sockets:
            with suppress(Unreachable):
                yield from self._own_localhost_places(target, other)
        # These come last, because another load balancer may take over the port on localhost at any time.
        yield from places

    def _own_localhost_places(self, target: Target, inside: Socket) -> list[Socket]:
        """Return the addresses on this host that lead to ``inside``, if it is a node port or a forwarded cluster IP.

        Otherwise return an empty list. Raises Unreachable.
        """
        is_node_port = inside.port == target.node_port and is_local(inside.host)
        is_cluster_ip = inside.host in target.cluster_ips
        if self._forwarded is not None:
            return self._places(target, inside) if is_node_port or is_cluster_ip else []
        if is_cluster_ip and self._proxy_dir:
            place = Socket(LOCALHOST, service_ports.assigned(self._proxy_dir, Port(socket.IPPROTO_TCP, *inside)))
            return [place] if place.port and have_same_listener(inside, place) else []
        is_on_localhost = is_node_port and any(self._has_listener(host, inside.port) for host in (ANY, inside.host))
        if is_on_localhost and self._places(target, inside):
            return [Socket(LOCALHOST, inside.port)]
        return []

    def _place(self, target: Target, inside: Socket) -> Socket | None:
        """Return the host address to probe for the cluster address ``inside``, or None if it should not be probed."""
        with suppress(Unreachable):
            return self._places(target, inside)[0] if target.is_listening is None else None
        return None

    def _places(self, target: Target, inside: Socket) -> list[Socket]:
        # With ptrace, the Docker engine opens its ports on the host itself, so the report lists only the cluster's.
        report_dir = self._report_dir if target.is_published else None
        is_direct = report_dir and last_isolation(Layout(report_dir.parent)).opens_ports_on_host
        places = [_from_this_host(inside)] if is_direct else self._translate(inside)
        self._check_owner(inside, inside.port == target.node_port)
        self._check_cluster(target, inside)
        return places

    def _cluster_port(self, target: Target) -> Port | None:
        """Return the cluster IP and port to forward to the host, or None if the target needs no such forwarding."""
        places = [place for place in target.sockets if target.internal_remedy or place.host in target.cluster_ips]
        # The node port may be unusable, because a Service need not have one, and nodes may have their own network.
        has_node_port = any(place.port == target.node_port and is_local(place.host) for place in target.sockets)
        if has_node_port and not self._is_taken(target.node_port):
            return None
        return next((Port(socket.IPPROTO_TCP, *place) for place in places if ":" not in place.host), None)

    def _is_taken(self, port: int) -> bool:
        """Whether something other than this cluster's port forwarder listens on a port of the host."""
        if self._forwarded is None:
            return bool(self._find_conflict(port))
        places = (f"{ANY}:{port}", f"{LOCALHOST}:{port}")
        is_own = any(item["machine"] in places and not item["problem"] for item in self._forwarded)
        return not is_own and any(server.port == port for server in servers(socket.IPPROTO_TCP))

    def _check_cluster(self, target: Target, inside: Socket) -> None:
        """Raise Unreachable if another cluster on this host has already taken the node port or external IP."""
        is_node_port = inside.port == target.node_port and inside.host not in target.cluster_ips
        # A rootless cluster needs no check, because its port forwarder reports which ports it owns.
        if (
            self._state_dir is None
            or self._forwarded is not None
            or not (is_node_port or inside.host in target.external_ips)
        ):
            return
        if other := self._find_other_cluster(*inside, self._state_dir):
            raise Unreachable(f"{inside} leads to another cluster, the one in {other}", is_refused=True)

    def _translate(self, inside: Socket) -> list[Socket]:
        """Translate a cluster address to the host addresses that reach it, most stable first. Raises Unreachable."""
        if self._forwarded is None:
            if self._is_remote and is_local(inside.host):
                raise Unreachable(f"{inside.host} is an address of this host, which is not part of the cluster")
            return [_from_this_host(inside)]
        wildcard = f"{ANY}:{inside.port}" if is_local(inside.host) else ""
        ports = [port for port in self._forwarded if port["cluster"] in (str(inside), wildcard)]
        if not ports:
            raise Unreachable(f"{inside} is not forwarded to this host")
        places = []
        for port in (port for port in ports if not port["problem"]):
            host, _, number = port["machine"].rpartition(":")
            places.append(Socket(LOCALHOST if host == ANY else host.strip("[]"), int(number)))
        if not places:
            raise Unreachable(f"the port forwarder cannot listen on {ports[0]['machine']}: {ports[0]['problem']}")
        return sorted(places, key=lambda place: place.host == LOCALHOST)  # load balancers compete for localhost

    def _check_owner(self, inside: Socket, is_node_port: bool) -> None:
        """Raise Unreachable if another program on this host, such as nginx, would receive the connections."""
        is_proxied = self._is_member and self._forwarded is None and ":" not in inside.host and is_local(inside.host)
        if is_proxied and is_node_port and (conflict := self._find_conflict(inside.port)):
            raise Unreachable(f"{conflict} listens on the node port {inside.port}", is_refused=True)
        if is_proxied and not is_node_port and self._is_shadowed(*inside):
            raise Unreachable(f"another program listens on port {inside.port} of this host", is_refused=True)

    def _find_by_name(self, target: Target, inside: Socket, places: list[Socket]) -> Socket | None:
        """Return a reachable address of the target that its host name resolves to locally, or None."""
        addresses = local_addresses(target.hostname, _read_hosts()) if target.hostname else []
        if target.hostname == inside.host:
            addresses.append(inside.host)
        if target.is_on_host and LOCALHOST in addresses:
            places = [*places, *self._on_localhost(inside)]
        for place in places:
            with suppress(Unreachable):
                if place.host in addresses:
                    self._check(place)
                    return place
        return None

    def _on_localhost(self, inside: Socket) -> list[Socket]:
        """Return the localhost address that serves Ingresses, or an empty list if another program owns that port."""
        loopback = Socket(LOCALHOST, inside.port)
        if self._forwarded is None:
            return [loopback] if self._have_same_listener(inside, loopback) else []
        if any(port["cluster"] == str(loopback) and not port["problem"] for port in self._forwarded):
            return self._translate(loopback)
        return []

    def _check(self, place: Socket) -> None:
        if place not in self._failures:
            self._failures[place] = _connect(place, self._is_quick)
        if failure := self._failures[place]:
            raise failure


def _from_this_host(listener: Socket) -> Socket:
    return Socket(LOCALHOST, listener.port) if listener.host == ANY else listener


def proxy_request_dir(state_dir: Path) -> Path | None:
    """Return the directory in which ``ctl`` asks the proxy to open ports on localhost.

    Return None if the directory does not exist, or if the current user cannot write to it.
    """
    directory = Layout(state_dir).proxy_reports
    return directory if os.access(directory / service_ports.DIRECTORY, os.W_OK) else None


def _ask_proxy(directory: Path, port: Port) -> None:
    """Ask the proxy to publish a Service port on localhost, unless a localhost port is already assigned to it.

    After a new request, wait up to ``PROXY_S`` seconds for the port to open. Raises OSError.
    """
    if service_ports.assigned(directory, port) or not service_ports.request(directory, port):
        return
    [place] = service_ports.ServicePorts(directory).plan([port], taken=())
    deadline = time.monotonic() + PROXY_S
    while not _has_listener(LOCALHOST, place.number) and time.monotonic() < deadline:
        time.sleep(0.1)


def _has_listener(address: str, port: int) -> bool:
    return any((server.address, server.port) == (address, port) for server in servers(socket.IPPROTO_TCP))


def _connect(place: Socket, is_quick: bool) -> Unreachable | None:
    """Check that an address reaches a real server, rather than a proxy that has no backend."""
    try:
        with socket.create_connection(place, CONNECT_S) as connection:
            if _receives_data(connection, RESET_S) or is_quick or _accepts_half_close(connection):
                return None
        with socket.create_connection(place, CONNECT_S) as connection:  # some servers reset only at a half-close
            _receives_data(connection, RESPONSE_S)
    except ConnectionError:
        return Unreachable(f"{place} refuses connections", is_refused=True)
    except OSError as err:
        return Unreachable(f"cannot connect to {place}: {err.strerror or err}")
    return None


def _receives_data(connection: socket.socket, timeout_s: float) -> bool:
    """Return whether the server sends data within the timeout. Raises ConnectionError if it closes the connection."""
    connection.settimeout(timeout_s)
    try:
        if not connection.recv(1):
            raise ConnectionResetError
    except TimeoutError:
        return False
    return True


def _accepts_half_close(connection: socket.socket) -> bool:
    """Half-close a connection, and return False if it is then reset, which suggests a proxy without a backend."""
    connection.settimeout(RESPONSE_S)
    try:
        connection.shutdown(socket.SHUT_WR)
        with suppress(TimeoutError):
            connection.recv(1)
    except OSError:
        return False
    return True


def is_local(host: str) -> bool:
    """Whether ``host`` is an address of this host. Names are not resolved."""
    if host in ("localhost", ANY) or is_loopback(host):
        return True
    try:
        # The source of a local route is its destination.
        return source_address(host, ipv6=ipaddress.ip_address(host).version == 6) == host
    except OSError, ValueError:
        return False


def local_addresses(hostname: str, hosts: str) -> list[str]:
    """Resolve a host name without DNS, using ``hosts`` (the content of /etc/hosts) and the ``.localhost`` domain."""
    if hostname.rpartition(".")[2] == "localhost":  # RFC 6761; curl and browsers do not look these up
        return [LOCALHOST]
    lines = (line.partition("#")[0].lower().split() for line in hosts.splitlines())
    return [words[0] for words in lines if hostname in words[1:]]


def _read_hosts() -> str:
    try:
        return HOSTS.read_text(errors="replace")
    except OSError:
        return ""
