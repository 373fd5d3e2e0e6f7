"""Find the address at which the user's shell reaches a target, and check that it accepts a connection."""

import ipaddress
import socket
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from knarr.ctl.client.urls.model import NeedsPortForwardError, Socket, Target, Url
from knarr.ctl.local.host.port_forwarder import service_ports
from knarr.ctl.local.host.port_forwarder.plan import ANY, LOCALHOST, Port, is_loopback
from knarr.ctl.local.host.port_forwarder.start import accepts_requests, forwarded_ports, wait_for_request
from knarr.ctl.local.host.ports import find_node_port_conflict, find_other_cluster, have_same_listener, is_shadowed
from knarr.linux.addresses import source_address
from knarr.linux.port_holder import servers

CONNECT_S = 1.0
RESET_S = 0.05
"""How long to watch a new connection. A proxy or the port forwarder accepts it first, and resets it if nothing is
behind the port."""
RESPONSE_S = 3.0
"""How long to wait for the reaction to a half-close. On a busy host, a proxy's reset takes longer than RESET_S."""
PARALLEL_MAX = 64
"""How many connections are attempted at once."""
HOSTS = Path("/etc/hosts")


class Unreachable(Exception):
    """A socket accepts no connection. ``is_refused``: the shell has a route to it, so it may accept one soon."""

    def __init__(self, text: str, is_refused: bool = False) -> None:
        super().__init__(text)
        self.is_refused = is_refused


class Shell:
    """The network of the user's shell at one moment. It connects to each socket at most once."""

    def __init__(
        self,
        report_dir: Path | None = None,
        is_member: bool = False,
        is_remote: bool = False,
        is_quick: bool = False,
        state_dir: Path | None = None,
    ) -> None:
        """``report_dir`` has the port forwarder's report, if the shell is outside of a cluster without root.

        ``is_member``: this host runs a proxy of the cluster. ``is_remote``: it is known not to be part of the cluster,
        so an address that it has belongs to another cluster. ``is_quick``: do not wait for a slow proxy to reset a
        connection. ``state_dir``: that of a member's cluster, which distinguishes its proxy from those of others.
        """
        self._forwarded = forwarded_ports(report_dir) if report_dir else None
        self._report_dir = report_dir
        self._is_member = is_member
        self._is_remote = is_remote
        self._is_quick = is_quick
        self._state_dir = state_dir
        self._failures: dict[Socket, Unreachable | None] = {}

    def can_open(self, target: Target) -> bool:
        """Whether a target is a cluster IP for which the port forwarder can open a port."""
        return bool(self._report_dir and self._cluster_port(target) and accepts_requests(self._report_dir))

    def open(self, target: Target) -> None:
        """Have the port forwarder open a port for a target, if ``can_open``. Raises CtlError, OSError."""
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
        """Check the targets of several objects in parallel, so that ``reach`` does not wait for one after another.

        The other sockets of an object get a connection only if its first one fails.
        """
        from concurrent.futures import ThreadPoolExecutor  # imported late: 'ctl url' does not need it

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
        """The URL at the first socket that accepts a connection. Raises the first socket's Unreachable."""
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
            return Url(target, named or places[0], named is not None, index > 0 or target.is_provisional)
        raise failures[0]

    def _place(self, target: Target, inside: Socket) -> Socket | None:
        """The socket that ``reach`` connects to for one of a target's sockets, if there is one."""
        with suppress(Unreachable):
            return self._places(target, inside)[0] if target.is_listening is None else None
        return None

    def _places(self, target: Target, inside: Socket) -> list[Socket]:
        places = self._translate(inside)
        self._check_owner(inside, inside.port == target.node_port)
        self._check_cluster(target, inside)
        return places

    def _cluster_port(self, target: Target) -> Port | None:
        """The IPv4 socket at the cluster IP, if the target has no other, or if the host cannot have its node port."""
        places = [place for place in target.sockets if target.internal_remedy or place.host in target.cluster_ips]
        first = target.sockets[0]
        is_in_node_network = first.port == target.node_port and not is_local(first.host)
        if not (target.internal_remedy or is_in_node_network or self._is_taken(target.node_port)):
            return None
        return next((Port(socket.IPPROTO_TCP, *place) for place in places if ":" not in place.host), None)

    def _is_taken(self, port: int) -> bool:
        """Whether something other than this cluster's port forwarder listens on a port of the host."""
        is_own = any(item["machine"] == f"{ANY}:{port}" and not item["problem"] for item in self._forwarded or ())
        return not is_own and any(server.port == port for server in servers(socket.IPPROTO_TCP))

    def _check_cluster(self, target: Target, inside: Socket) -> None:
        """The clusters of a host share node ports and external IPs, and the first one to listen gets them.

        Without root, the port forwarder's report already shows which ports are this cluster's.
        """
        is_node_port = inside.port == target.node_port and inside.host not in target.cluster_ips
        if (
            self._state_dir is None
            or self._forwarded is not None
            or not (is_node_port or inside.host in target.external_ips)
        ):
            return
        if other := find_other_cluster(*inside, self._state_dir):
            raise Unreachable(f"{inside} leads to another cluster, the one in {other}", is_refused=True)

    def _translate(self, inside: Socket) -> list[Socket]:
        """The sockets of this host that lead to one of the cluster, the most stable first. Raises Unreachable."""
        if self._forwarded is None:
            if self._is_remote and is_local(inside.host):
                raise Unreachable(f"{inside.host} is an address of this host, which is not part of the cluster")
            return [Socket(LOCALHOST, inside.port) if inside.host == ANY else inside]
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
        """A program such as nginx, on all addresses, gets the connections that the proxy does not redirect."""
        is_proxied = self._is_member and self._forwarded is None and ":" not in inside.host and is_local(inside.host)
        if is_proxied and is_node_port and (conflict := find_node_port_conflict(inside.port)):
            raise Unreachable(f"{conflict} listens on the node port {inside.port}", is_refused=True)
        if is_proxied and not is_node_port and is_shadowed(*inside):
            raise Unreachable(f"another program listens on port {inside.port} of this host", is_refused=True)

    def _find_by_name(self, target: Target, inside: Socket, places: list[Socket]) -> Socket | None:
        """A socket of the target at an address that its hostname has on this host."""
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
        """The proxy's socket for Ingresses on the loopback address, unless another program has that port."""
        loopback = Socket(LOCALHOST, inside.port)
        if self._forwarded is None:
            return [loopback] if have_same_listener(inside, loopback) else []
        if any(port["cluster"] == str(loopback) and not port["problem"] for port in self._forwarded):
            return self._translate(loopback)
        return []

    def _check(self, place: Socket) -> None:
        if place not in self._failures:
            self._failures[place] = _connect(place, self._is_quick)
        if failure := self._failures[place]:
            raise failure


def _connect(place: Socket, is_quick: bool) -> Unreachable | None:
    """Check that a server accepts connections at a socket, and not only a proxy in front of it."""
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
    """Whether the server speaks first. Raises ConnectionError if the connection is closed instead."""
    connection.settimeout(timeout_s)
    try:
        if not connection.recv(1):
            raise ConnectionResetError
    except TimeoutError:
        return False
    return True


def _accepts_half_close(connection: socket.socket) -> bool:
    """Half-close a connection, and return False if it is reset. A proxy passes on only a server's orderly close."""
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
    except (OSError, ValueError):
        return False


def local_addresses(hostname: str, hosts: str) -> list[str]:
    """The addresses that clients find for a name without DNS. ``hosts`` is the text of /etc/hosts. Pure."""
    if hostname.rpartition(".")[2] == "localhost":  # RFC 6761; curl and browsers do not look these up
        return [LOCALHOST]
    lines = (line.partition("#")[0].lower().split() for line in hosts.splitlines())
    return [words[0] for words in lines if hostname in words[1:]]


def _read_hosts() -> str:
    try:
        return HOSTS.read_text(errors="replace")
    except OSError:
        return ""
