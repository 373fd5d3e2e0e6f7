"""Forwards ports between the host's network and a rootless cluster's network.

The forwarder watches the listening ports in both networks, and relays only the ports that
``knarr/network/forwarded_ports.py`` selects.
"""

import asyncio
import json
import logging
import os
import socket
import time
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from socket import IPPROTO_TCP

from knarr.concurrency.clock import until_tick
from knarr.concurrency.connections import accept_into
from knarr.concurrency.tasks import TaskGroup, TaskSet
from knarr.cri_runtime.linux.namespace import setns
from knarr.cri_runtime.network import host_routes
from knarr.cri_runtime.network.gated_relay import GatedRelay
from knarr.cri_runtime.network.relay import Endpoint, Hop, Relay, RouteFunc
from knarr.ctl.local.host.port_forwarder import gateway, sockets
from knarr.ctl.local.host.port_forwarder.borrowed_ports import BORROWED, REQUESTED, MirrorRedirects, Signals
from knarr.ctl.local.host.port_forwarder.clients import LocalClients
from knarr.ctl.local.host.port_forwarder.gateway import Gateway
from knarr.ctl.local.host.port_forwarder.sockets import NetworkNamespace
from knarr.ctl.local.state.addresses import interfaces, source_for
from knarr.linux import resolver
from knarr.linux.addresses import source_address
from knarr.linux.constants import CLONE_NEWNET
from knarr.linux.host_access import FORWARDED_HOST, LOWEST_PORT
from knarr.linux.socket_owner import OTHER_USER_ADDRESS
from knarr.network.forwarded_ports import (
    ANY,
    LOCALHOST,
    LOCALHOST6,
    Port,
    is_loopback,
    loopback_numbers,
    plan_borrowed,
    plan_inward,
    plan_ipv6_aliases,
    plan_outward,
)
from knarr.network.handshakes import HandshakeGate
from knarr.network.service_ports import DIRECTORY, ServicePorts
from knarr.storage.files import replace_file, version_of

log = logging.getLogger(__name__)

POLL_INTERVAL_S = 0.2
"""How often to check for changes. The kernel does not report that a socket begins to listen."""
STARTUP_S = 3.0
"""How long a connection to a newly published port waits for the server to start.

A relay has already accepted the connection, so clients that retry only on "connection refused" would otherwise fail.
Testcontainers for Python is such a client.
"""
DEFAULT_ROUTE_PROBE = "192.0.2.1"
"""A reserved address (TEST-NET-1) that is used to look up the default route."""
DUMMY_ADDRESS = "192.0.0.8"
"""The cluster's address if the host has no default route: the dummy address of RFC 7600."""


async def serve(
    namespace: int, keeper_pidfd: int, report: Path, clients: LocalClients, on_ready: Callable[[], None]
) -> None:
    """Forward ports for the network ``namespace`` until the process ``keeper_pidfd`` exits. Raises OSError."""
    asyncio.get_running_loop().add_reader(keeper_pidfd, os._exit, 0)  # the kernel frees everything this process created
    async with TaskGroup() as tasks:
        forwarder = Forwarder(namespace, report, clients, tasks)
        forwarder.reconcile()
        on_ready()
        while True:
            await asyncio.sleep(until_tick(POLL_INTERVAL_S))
            try:
                forwarder.poll()
            except OSError as err:
                log.warning("cannot list the ports", extra={"cause": str(err)})


class Relays:
    """The port relays that listen in one network namespace.

    ``plan`` maps each desired port to its target. ``refused`` maps each port that could not be opened to the error.
    ``resets`` says whether a client's connection is reset, or closed normally, if the server cannot be reached.
    """

    def __init__(
        self, side: NetworkNamespace, choose: Callable[[Port, Endpoint, Endpoint], Hop], resets: bool = True
    ) -> None:
        self._side = side
        self._resets = resets
        self._choose = choose
        self._listeners = side.call(sockets.Listeners)
        self._open: dict[Port, Relay] = {}
        self.plan: dict[Port, Port] = {}
        self.refused: dict[Port, str] = {}

    def is_outdated(self, now: float) -> bool:
        """Return whether the listening ports have changed, or a failed relay should be retried. Raises OSError."""
        return self._listeners.may_have_changed(now) and (self._listeners.refresh(now) or bool(self.refused))

    def others(self) -> set[Port]:
        """Return the ports on which other programs listen in this network namespace. Raises OSError."""
        self._listeners.refresh(time.monotonic())
        own = {relay.inode for relay in self._open.values()}
        return {port for inode, port in self._listeners.ports.items() if inode not in own}

    def socket_for(self, port: Port) -> Port:
        """Return the address to listen on for ``port``. A planned wildcard listener covers all IPv4 addresses."""
        wildcard = port._replace(address=ANY)
        return wildcard if wildcard in self.plan and port.address != LOCALHOST6 else port

    def reconcile(self) -> None:
        """Open and close relays so that they match ``plan``."""
        self.refused = {}
        desired = dict.fromkeys(map(self.socket_for, self.plan))
        for port in self._open.keys() - desired.keys():
            self._open.pop(port).close()
        for port in desired:
            try:
                if port not in self._open:
                    self._open[port] = self._listen(port, partial(self._choose, port))
            except OSError as err:
                self.refused[port] = err.strerror or str(err)

    def _listen(self, port: Port, choose: RouteFunc) -> Relay:
        return Relay(self._side, port.protocol, port[1:], choose, STARTUP_S, self._resets)


class OutgoingRelays(Relays):
    """The gateway's relays to other hosts. They accept a TCP connection only if the server does."""

    def _listen(self, port: Port, choose: RouteFunc) -> Relay:
        if port.protocol == IPPROTO_TCP:
            try:
                return GatedRelay(self._side, port[1:], choose, self._side.call(HandshakeGate))
            except OSError as err:  # a security module may forbid raw sockets
                log.warning("closed ports of other hosts will look open", extra={"cause": str(err)})
        return super()._listen(port, choose)


class Forwarder:
    """Relays traffic between the network namespaces of the host, the cluster and the cluster's gateway."""

    def __init__(self, namespace: int, report: Path, clients: LocalClients, tasks: TaskGroup) -> None:
        """Give the cluster the host's addresses and a default route. Raises OSError."""
        first = source_for(DEFAULT_ROUTE_PROBE)
        addresses = [DUMMY_ADDRESS if is_loopback(first) else first, *(str(address.ip) for address in interfaces())]
        self._shared = list(dict.fromkeys(addresses))
        self._clients = clients
        self._host = NetworkNamespace()
        self._cluster = NetworkNamespace(lambda: setns(namespace, CLONE_NEWNET))
        self._gateway = Gateway(self._cluster, namespace, self._shared)
        self._translated = self._cluster.call(sockets.TranslatedPorts)
        # If a container's server is not listening yet, close the client's connection normally, as dockerd does. A
        # waiting client retries after a normal close, but gives up after a reset.
        self._inward = Relays(self._host, self._route_to_cluster, resets=False)
        self._outward = Relays(self._cluster, self._route_to_host)
        self._outgoing = OutgoingRelays(self._gateway, self._route_to_internet)
        self._outgoing.plan = {port: port for port in gateway.RELAYS}
        self._mirror_redirects = self._cluster.call(MirrorRedirects)
        self._borrowed_signals = Signals(BORROWED)
        self._requested_signals = Signals(REQUESTED)
        self._borrowed: set[int] = set()  # the ports that this cluster has borrowed
        self._published_borrowed: set[Port] = set()  # those of them that nothing else needs
        self._seen: object = None
        self._published: dict[Port, Port] = {}  # the inward plan without its aliases on ::1
        self._services = ServicePorts(report.parent)
        self._requests: set[Port] = set()  # those that the report acknowledges
        self._report = report
        self._reported: dict[str, object] = {}
        self._files = str(resolver.NODE), str(report.parent / DIRECTORY)
        self._lowest_port = os.open(LOWEST_PORT, os.O_RDONLY)
        self._reconciled: object = None
        """The inputs of the last complete reconciliation, or None if another pass is needed."""
        tasks.create_task(self._gateway.serve_uplink(), name="uplink")
        tasks.create_task(self._serve_routes(), name="routes")

    async def _serve_routes(self) -> None:
        """Tell the container engine about the host's routes whenever it asks. Raises OSError."""
        listener = self._cluster.call(socket.socket, socket.AF_UNIX)
        listener.bind(host_routes.ADDRESS)
        async with TaskSet() as connections:
            with closing(await asyncio.start_unix_server(accept_into(connections, host_routes.respond), sock=listener)):
                await asyncio.Event().wait()

    def poll(self) -> None:
        """Update the relays if any ports or settings have changed. Raises OSError."""
        now = time.monotonic()
        gateway_state = (self._gateway.program, self._gateway.uplink)
        requested = self._requested_signals.from_others(self._borrowed)
        inputs = *map(version_of, self._files), os.pread(self._lowest_port, 16, 0), gateway_state, requested
        if (
            inputs != self._reconciled
            or self._translated.have_changed()
            or self._inward.is_outdated(now)
            or self._outward.is_outdated(now)
        ):
            self._reconciled = None
            if self.reconcile():
                self._reconciled = inputs

    def reconcile(self) -> bool:
        """Bring the relays and the report up to date. Returns False if another pass is needed. Raises OSError."""
        # A container engine serves 127.0.0.11:53 without a socket there.
        names = [
            Port(protocol, server, 53) for server in resolver.servers(resolver.read()) for protocol in sockets.STATES
        ]
        host_ports = self._inward.others() | {*names}
        cluster_ports = self._cluster_ports(host_ports)
        borrowed_elsewhere = self._borrowed_signals.from_others(loopback_numbers(host_ports))
        lowest = int(LOWEST_PORT.read_text())
        if (host_ports, cluster_ports, borrowed_elsewhere, lowest) != self._seen:
            self._seen = host_ports, cluster_ports, borrowed_elsewhere, lowest
            self._outward.plan = plan_outward(host_ports, self._shared, borrowed_elsewhere)
            self._published = plan_inward(cluster_ports, {*self._shared} - {DUMMY_ADDRESS}, lowest)
            with suppress(OSError):  # if /proc/sys is read-only, the engine shifts all ports below 1024
                self._cluster.call(LOWEST_PORT.write_text, str(lowest))
        services = self._services.plan(cluster_ports, {*host_ports, *self._published, *self._inward.refused})
        self._inward.plan = plan_ipv6_aliases(self._published) | self._published | services
        for relays in (self._outward, self._inward, self._outgoing):
            relays.reconcile()
        self._mirror_redirects.replace(self._outward.plan)
        self._requested_signals.replace(loopback_numbers(self._inward.refused) & borrowed_elsewhere)
        if services.keys() & self._inward.refused.keys():
            return False  # the next pass chooses another port
        ports = [
            {
                "machine": str(port),
                "cluster": str(target),
                "problem": self._inward.refused.get(self._inward.socket_for(port), ""),
            }
            for port, target in (self._published | services).items()
        ]
        report: dict[str, object] = {"program": self._gateway.program, "uplink": self._gateway.uplink, "ports": ports}
        # Removing a request must not cause a write: 'ctl down --purge' may be emptying the directory.
        if not self._services.numbers.keys() <= self._requests:
            self._requests = set(self._services.numbers)
        report["requests"] = sorted(map(str, self._requests))
        report["borrowed"] = sorted(map(str, self._published_borrowed))
        if report != self._reported:
            with suppress(OSError):  # the disk is full, or 'ctl down --purge' has removed the directory
                replace_file(self._report, json.dumps(report, indent=2) + "\n")
                self._reported = report
        return report == self._reported and not self._outgoing.refused

    def _cluster_ports(self, host_ports: set[Port]) -> set[Port]:
        """Return the cluster's ports to publish, omitting optional ports that other programs need. Raises OSError."""
        listeners = self._outward.others()
        ports = self._translated.resolve(listeners)
        borrowed = self._translated.borrowed(listeners)
        self._borrowed = loopback_numbers(borrowed)
        self._borrowed_signals.replace(self._borrowed)  # before the port opens, so that no forwarder takes it for fixed
        requested = self._requested_signals.from_others(self._borrowed - loopback_numbers(ports))
        self._published_borrowed = plan_borrowed(borrowed, ports | host_ports, requested)
        return ports | self._published_borrowed

    def _route_to_cluster(self, port: Port, client: Endpoint, local: Endpoint) -> Hop:
        """Choose the destination and the source address for a connection into the cluster.

        Remote clients keep their own address. If a local user other than the cluster's owner connects to a TCP port on
        localhost, the connection gets a special source address, so that servers can recognize it. Only the owner and
        root may connect to the ports that forward to cluster IPs.
        """
        if (target := self._inward.plan.get(port._replace(address=local[0])) or self._inward.plan.get(port)) is None:
            raise ConnectionRefusedError
        if target in self._services.numbers:
            if self._clients.mark(client, local) == OTHER_USER_ADDRESS:
                raise ConnectionRefusedError
            return Hop(self._cluster, target[1:])
        if target.address == LOCALHOST6:
            return Hop(self._cluster, target[1:])
        if local[0] == LOCALHOST6:
            return Hop(self._cluster, (LOCALHOST if target.address == ANY else target.address, target.number))
        is_known = local[0] in self._shared or is_loopback(local[0])
        if target.address != ANY:
            address = target.address
        elif is_known:
            address = local[0]
        else:
            address = self._shared[0]
        if not (is_loopback(client[0]) or client[0] in self._shared):
            return Hop(self._gateway, (address, target.number), client[0])
        is_private = port.protocol == IPPROTO_TCP and is_loopback(target.address)
        return Hop(self._cluster, (address, target.number), self._clients.mark(client, local) if is_private else "")

    def _route_to_host(self, port: Port, client: Endpoint, local: Endpoint) -> Hop:
        """Choose the destination and the source address for a connection from the cluster to the host."""
        if local[0] not in (FORWARDED_HOST, DUMMY_ADDRESS):
            return Hop(self._host, (local[0], self._outward.plan.get(port, port).number))
        # Some servers trust 127.0.0.1, so a container's connection must not come from that address.
        if address := source_address(DEFAULT_ROUTE_PROBE):
            return Hop(self._host, (address, port.number))
        return Hop(self._host, (LOCALHOST, port.number), OTHER_USER_ADDRESS)

    def _route_to_internet(self, port: Port, client: Endpoint, local: Endpoint) -> Hop:
        server = self._gateway.original_destination(port, client)
        if server[0] in (ANY, gateway.ADDRESS) or is_loopback(server[0]):
            raise ConnectionRefusedError
        return Hop(self._host, server)
