"""Implements Docker networks and published ports on a node without namespaces.

On such a node, containers listen on the host's loopback interface. ``knarr/network/loopback/addresses.py``
explains how a container's address is mapped to a loopback address. The classes here extend the regular networking
classes, and override every method that needs network devices or nftables.
"""

import asyncio
import socket
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack, closing, nullcontext, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from knarr.concurrency.tasks import TaskSet, in_thread
from knarr.cri_runtime.engine.errors import BadRequest, Unsupported
from knarr.cri_runtime.engine.model.docker_types import Endpoint
from knarr.cri_runtime.engine.model.record import Port
from knarr.cri_runtime.engine.networks import dns, endpoints, ports
from knarr.cri_runtime.engine.networks.bridges import Bridge, Bridges
from knarr.cri_runtime.engine.networks.definition import HOST, ICC, MASQUERADE, Network
from knarr.cri_runtime.engine.networks.member import Member
from knarr.cri_runtime.engine.networks.networks import Networks
from knarr.cri_runtime.engine.runtime import Runtime
from knarr.cri_runtime.linux.links import Prefix
from knarr.cri_runtime.network.hostports import HostPort
from knarr.cri_runtime.network.relay import Hop, Side
from knarr.cri_runtime.ptrace_isolation.loopback_network import LoopbackNetwork, set_default_route
from knarr.cri_runtime.ptrace_isolation.network import Router
from knarr.dns.server import bind_sockets
from knarr.dns.upstream import PORT
from knarr.linux import host_access
from knarr.linux.directories import remove_tree
from knarr.linux.port_holder import is_free
from knarr.network.loopback import accounts, addresses
from knarr.network.loopback.addresses import LOCALHOST, NEEDS_NAMESPACES
from knarr.network.loopback.cluster import REFUSED, WANTED, Cluster
from knarr.network.loopback.connections import Connections
from knarr.network.loopback.host_sockets import HostSockets, notify_tracers

_YIELD_S = 2
"""How long the engine waits for the proxy to give up an optional port."""
_TRACERS_S = 3
"""How long a change of networks waits for the tracers. A paused container updates its sockets only when it resumes."""


def _refuse(features: Mapping[str, object]) -> None:
    """Raise Unsupported if a feature that requires namespaces has been requested.

    ``features`` maps the description of each such feature to a value that is true if the feature was requested.
    """
    if feature := next(filter(features.get, features), None):
        raise Unsupported(NEEDS_NAMESPACES.format(feature))


class LoopbackBridges(Bridges):
    """Manages user-defined networks. Each network is a :class:`LoopbackNetwork` instead of a Linux bridge."""

    def __init__(self, state: Path, cluster: list[str], tasks: TaskSet) -> None:
        super().__init__(state, cluster, tasks)
        self._table = state / addresses.TABLE
        self._directory = self._table.with_name("user-defined")

    def check(self, endpoint: Endpoint) -> None:
        """Raise Unsupported if the endpoint has a setting that needs a network device, such as a MAC address."""
        features = {
            "a MAC address": endpoint["MacAddress"],
            "a link-local address": endpoint["IPAMConfig"] and endpoint["IPAMConfig"]["LinkLocalIPs"],
            "a sysctl of an interface": endpoints.sysctls(endpoint),
            "an interface name": endpoints.IFNAME in (endpoint["DriverOpts"] or {}),
        }
        _refuse(features)

    def lock(self) -> nullcontext[None]:
        """Return a lock that does nothing.

        With Linux bridges, the lock keeps two clusters on the same host from choosing the same subnet. Without bridges,
        such an overlap is harmless.
        """
        return nullcontext()

    def has_bridge(self, network: Network) -> bool:
        """Return whether the network has already been set up.

        This node has no bridge devices, so the method checks whether the network's directory exists.
        """
        return (self._directory / network.bridge).exists()

    def place(self, network: Network, others: Iterable[Network], outside: Iterable[Prefix]) -> None:
        """Allocate a network's subnet. Raises EngineError, for example if the network's options need namespaces."""
        features = {
            "a network with IPv6": 6 in (*network.automatic, *(subnet.version for subnet in network.subnets)),
            f"{ICC}=false": not network.kernel.has_icc,
            f"{MASQUERADE}=false": not (network.kernel.masquerades or network.is_internal),
        }
        _refuse(features)
        super().place(network, others, outside)

    async def set_up(self, network: Network) -> Bridge:
        """Create the files that describe a network, or reuse the existing ones. Raises NetworkError."""
        subnet = network.kernel.subnets[0]
        bridge = LoopbackNetwork(self._directory / network.bridge, self._table, subnet, network.is_internal)
        await bridge.setup()
        self._active[network.id] = bridge
        return bridge

    async def remove(self, name: str, id: str = "") -> None:
        """Remove the files that describe a network, which must have no containers. Raises OSError."""
        self._active.pop(id, None)
        await in_thread(remove_tree, self._directory / name)


class LoopbackMember(Member):
    """Manages one container's network connections on a node without namespaces.

    Such a container has no network devices or routes. Its IP addresses are stored in files, which are read by the
    process that traces the container's system calls.
    """

    @property
    def host_address(self) -> str:
        """The IP address for ``host.docker.internal`` in the container's /etc/hosts, or "" to use the default.

        The default is the gateway of the network "bridge". A container on the host's network cannot reach that gateway,
        because no device has the gateway's address. Such a container gets 127.0.0.1 instead.
        """
        return LOCALHOST if HOST in self.container.endpoints else ""

    @property
    def _table(self) -> str:
        return f"{self._runtime.config['state']}/{addresses.TABLE}"

    def hop_to(self, port: Port) -> Hop:
        """Return the route by which the engine connects to one of the container's ports. Raises OSError."""
        kind = socket.SOCK_STREAM if port.protocol == "tcp" else socket.SOCK_DGRAM
        ip = self.ips(self.gateway)[0] if self.netns and self.gateway else None
        if not (ip and (server := addresses.find_server(self._table, ip, port.container_port, kind))):
            raise ConnectionRefusedError
        return Hop(_VouchingSide(self._table, server), server)

    async def move_to(self, desired: list[Network]) -> None:
        """Connect the container to exactly the ``desired`` networks, and silence or revive the affected connections."""
        before = [*self.networks]
        await super().move_to(desired)
        if self.netns and self.is_announced:  # a container that is only starting has no connections
            networks = Path(self._table).parent
            others = [*networks.glob("members/*"), *networks.glob("user-defined/*/members/*")]
            await _notify_tracers([self.netns, *(others if self.networks != before else ())])

    async def serve_names(self, netns: Path, view: Callable[[], dns.View]) -> None:
        """Start the container's embedded DNS server, and tell the container's tracer to use it. Raises OSError."""
        router = Router(str(netns), self._table)
        (netns / addresses.HAS_DNS).touch()
        server = addresses.endpoint(router.site, PORT, addresses.DNS)
        _, datagrams = sockets = bind_sockets(*server)
        accounts.require_password(datagrams, router.password)
        stack = AsyncExitStack()
        connections = stack.enter_context(closing(Connections(self._table)))
        serving = dns.serving(
            partial(_RoutedUpstream, router),
            lambda: replace(view(), localhost_dns=""),
            sockets,
            lambda sock, client: (
                client[0] if sock.type != socket.SOCK_STREAM or connections.admits(client, server) else ""
            ),
        )
        await stack.enter_async_context(serving)
        self.dns = stack

    async def add_iptables_rules(self, netns: Path) -> None:
        """Do nothing, because the container has no packet filter."""

    async def publish(self, ports: Sequence[Port]) -> None:
        """Do nothing, because :class:`RelayedPorts` relays all traffic to published ports."""

    async def _delete_device(self, owner: str) -> None:
        pass

    def _route(self, netns: Path, replaces: bool = True) -> None:
        self._routed = self._default_routes()
        if self.gateway and len(self.networks) > 1:
            set_default_route(netns, self.ips(self.gateway)[0])


async def _notify_tracers(pods: list[Path]) -> None:
    """Make the tracers of the pods with these ``netns`` directories check their connections, and wait for them."""
    with ExitStack() as stack, suppress(TimeoutError):
        notifications = [stack.enter_context(sock) for sock in notify_tracers(pods)]
        async with asyncio.timeout(_TRACERS_S):
            for sock in notifications:
                with suppress(ConnectionError):
                    await asyncio.get_running_loop().sock_recv(sock, 1)


class _RoutedUpstream(dns.ContainerUpstream):
    """A DNS client for the servers that were specified with ``--dns``.

    A server may be another container. Server addresses are therefore translated to loopback addresses, just as they
    would be if the container itself connected to them.
    """

    def __init__(self, router: Router, servers: Sequence[str]) -> None:
        super().__init__(servers)
        self._router = router
        self._is_container = False

    def locate(self, server: str, kind: int) -> tuple[str, int]:
        on_host = self._router.route(server, PORT, kind)
        self._is_container = bool(on_host and addresses.scope_of(on_host))
        if on_host and self._is_container and not accounts.may_reach(on_host, kind):
            raise ConnectionRefusedError
        return on_host or (server, PORT)

    def open_socket(self, family: int, kind: int) -> socket.socket:
        """Open a socket for the DNS server that :meth:`locate` has just looked up.

        Containers drop UDP datagrams that lack a per-node secret (see ``loopback/accounts.py``). If the server
        is a container, a UDP socket is therefore configured to send that secret.
        """
        sock = super().open_socket(family, kind)
        if self._is_container and kind == socket.SOCK_DGRAM:
            sock.setsockopt(socket.IPPROTO_IP, accounts.IP_OPTIONS, self._router.password)
        return sock


@dataclass(frozen=True)
class _VouchingSide(Side):
    """Opens the sockets through which the engine relays traffic to the container at the address ``server``.

    Each socket is authenticated, because the container would otherwise reject its traffic.
    """

    table: str
    server: addresses.Endpoint

    def open(self, protocol: int, address: str = "") -> socket.socket:
        with ExitStack() as on_error:
            sock = on_error.enter_context(super().open(protocol, address))
            with closing(HostSockets(self.table)) as sockets:
                sockets.introduce(sock, self.server)
            on_error.pop_all()
        return sock


class RelayedPorts(ports.Reservations):
    """Publishes ports by relaying all their traffic through the engine, instead of using NAT in the kernel."""

    def __init__(self, hop_to: Callable[[str, Port], Hop], cluster: Cluster) -> None:
        super().__init__(hop_to)
        self._cluster = cluster

    def lowest_port(self) -> int:
        """Return the lowest port that this process may bind."""
        return host_access.lowest_bindable_port()

    def _forwarded(self) -> Iterable[HostPort]:
        return ()

    def _keeps_sockets(self, port: Port, index: int) -> bool:
        return True

    def _reserve(self, owner: str, port: Port) -> tuple[Port, ExitStack]:
        _refuse({"an SCTP port": port.protocol == "sctp"})
        if not port.container_port:  # on a node with namespaces, the runtime makes this check
            raise BadRequest("a container's port 0 cannot be published: use a port from 1 to 65535")
        return super()._reserve(owner, port)

    def _open_ipv4(self, owner: str, port: Port, sockets: ExitStack) -> int:
        if port.protocol == "tcp":
            _take_optional_port(self._cluster, port.host_port, sockets)
        return self._relay(owner, port, sockets, port.host_ip or ports.ANYWHERE)


def _take_optional_port(cluster: Cluster, number: int, until: ExitStack) -> None:
    """Make the proxy close a port such as the registry's 5000, until ``until`` is closed. Raises OSError."""
    target = cluster.target_of((socket.SOCK_STREAM, LOCALHOST, number))
    if target and target[0] == LOCALHOST:
        cluster.redirect(wanted := (socket.SOCK_STREAM, WANTED, number), REFUSED)
        until.callback(cluster.redirect, wanted, None)
        deadline = time.monotonic() + _YIELD_S
        while not is_free(socket.IPPROTO_TCP, LOCALHOST, number) and time.monotonic() < deadline:
            time.sleep(0.02)


class LoopbackNetworks(Networks):
    """The networks of a node without namespaces."""

    _bridges_type = LoopbackBridges
    _member_type = LoopbackMember

    def _make_reservations(self, runtime: Runtime) -> ports.Reservations:
        return RelayedPorts(self._hop_to, Cluster(f"{runtime.config['state']}/{addresses.TABLE}"))
