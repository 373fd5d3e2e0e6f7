"""Watches Services and their endpoints, and updates the userspace proxy and the kernel's rules to match.

A watch event only marks a Service as changed, and the main loop then recomputes all its listeners. While the API server
is unavailable, the last known state stays in effect.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from knarr.concurrency import progress
from knarr.concurrency.clock import until_tick
from knarr.concurrency.tasks import TaskGroup
from knarr.containers.leniencies import Leniency
from knarr.control.api import meta
from knarr.control.api.cluster.events import REFUSED
from knarr.control.api.gateway.names import is_gateway_service
from knarr.control.api.networking.builtin_peers import CONTROLLER, DNS, DNS_PORT
from knarr.control.api.networking.dev_names import ANNOTATION
from knarr.control.api.networking.hostnames import most_specific
from knarr.control.client import Client, Informer
from knarr.control.client.events import EventRecorder
from knarr.linux import host_access
from knarr.linux.redirects import Endpoint
from knarr.network.ranges import Ranges
from knarr.protos.k8s.core_v1_pb2 import Endpoints, Service
from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice
from knarr.proxy import forwarded
from knarr.proxy.dns.handover import Handover
from knarr.proxy.dns.records import addresses_of_name
from knarr.proxy.executors import Executors
from knarr.proxy.first_connection import FirstConnections
from knarr.proxy.hosts import routes
from knarr.proxy.hosts.lan import LanAddresses
from knarr.proxy.ingress.addresses import Addresses
from knarr.proxy.ingress.dev_names import DevNames, ports_left_by
from knarr.proxy.ingress.plan import INGRESS_SERVICE, is_http_service
from knarr.proxy.ingress.watch import IngressWatch
from knarr.proxy.isolation import Isolation
from knarr.proxy.localhost import LOCALHOST, LocalhostPorts
from knarr.proxy.planning.multinode import LocalNode, count_ready_by_node, plan_local_listeners, plan_node_ports
from knarr.proxy.planning.node_networks import OWNER as PUBLISHED
from knarr.proxy.planning.node_networks import NodeNetworks
from knarr.proxy.planning.services import (
    ANY_IPV4,
    Listener,
    backends_of,
    is_for_others,
    plan_listeners,
    plan_outside,
    service_of,
    without_silent,
)
from knarr.proxy.policy.enforcer import BuiltinPort, Enforcer
from knarr.proxy.portability import PortabilityEvents
from knarr.proxy.userspace.conflicts import Conflicts
from knarr.proxy.userspace.dataplane import DataPlane
from knarr.proxy.userspace.health_ports import HealthPorts
from knarr.proxy.userspace.redirects import PROTOCOLS

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

log = logging.getLogger(__name__)

RETRY_S = 5.0
"""The delay before policies that the kernel rejected are tried again, in seconds."""

BATCH_SIZE = 100
"""The number of Services to process before yielding to other asyncio tasks."""


class ServiceWatch:
    """Keeps the proxy in sync with the API server, and looks up Services for the DNS server and the ingress.

    ``dns`` is the cluster DNS address if this node serves it, and ``zone`` is the cluster domain. ``addresses`` manages
    the Service addresses on the LAN. ``serve`` in serve.py documents the other options.
    """

    def __init__(
        self,
        client: Client,
        plane: DataPlane,
        enforcer: Enforcer,
        node: str,
        dns: str = "",
        *,
        isolation: Isolation,
        executors: Executors,
        addresses: LanAddresses,
        zone: str = "cluster.local",
        host_ports: bool = False,
        localhost: str | None = None,
        local_ca: Path | None = None,
        dev_ports: Sequence[int] = (),
        engine_socket: str = "",
        node_networks: NodeNetworks | None = None,
        borrowed_ports: Mapping[int, int] | None = None,
    ) -> None:
        self._isolation = isolation
        self._borrowed_ports = borrowed_ports or {}
        self._dev_ports = dev_ports
        self._engine_socket = engine_socket
        self._zone = zone
        self._has_host_ports = host_ports
        self.silent: Collection[str] = ()
        self.host_addresses: list[str] = []
        self._plane = plane
        self._localhost = None if localhost is None else LocalhostPorts(plane, localhost)
        self._node_networks = node_networks
        self._enforcer = enforcer
        self._executors = executors
        self._addresses = addresses
        self._sites = [LocalNode(node)]
        self._placed = asyncio.Event()
        self._node = node
        self._dns = dns
        self.dns_handover = Handover()
        self._services = Informer(client, Service)
        self._slices = Informer(client, EndpointSlice)
        self._endpoints = Informer(client, Endpoints)
        self._services.add_index("namespace", lambda service: [service.metadata.namespace])
        self._services.add_index("address", lambda service: service.spec.clusterIPs or [service.spec.clusterIP])
        self._services.add_index("type", lambda service: [service.spec.type])
        self._services.add_index("named", lambda service: [""] if ANNOTATION in service.metadata.annotations else [])
        self._slices.add_index("service", lambda slice_: [service_of(slice_)])
        self._slices.add_index("address", lambda slice_: {ip for end in slice_.endpoints for ip in end.addresses})
        self._first_connections = FirstConnections(client, node, self.slices_at)
        self._events = EventRecorder(client, "proxy", node)
        plane.on_first = self._first_connections.note
        plane.on_refusal = self._report_refusal
        self._portability = PortabilityEvents(self._events)
        plane.on_retry = self._report_retry
        self._conflicts = Conflicts(self._events, self.service)
        plane.on_conflict = report = self._conflicts.report
        is_on_loopback = node_networks is not None and node_networks.on_loopback
        self._health_ports = HealthPorts(report, LOCALHOST if is_on_loopback else ANY_IPV4)
        self._http_addresses = Addresses(plane.redirects, report, self._node_port_addresses)
        plane.other_failures = self._http_addresses.failures
        self._ingresses = IngressWatch(
            client,
            self,
            self._http_addresses,
            self._first_connections.note,
            str(local_ca or ""),
            self._dev_names,
            self._guard_http_ports,
        )
        self._dirty: set[str] = set()
        self._wake = asyncio.Event()

    async def run(self, ready: asyncio.Event) -> None:
        """Run until canceled. Set ``ready`` when every existing service has its listeners."""
        informers = (self._services, self._slices, self._endpoints)
        self._services.add_handler(lambda old, new: self._mark(old, new, meta.key))
        self._slices.add_handler(lambda old, new: self._mark(old, new, service_of))
        self._endpoints.add_handler(lambda old, new: self._mark(old, new, meta.key))
        async with aclosing(self._health_ports), TaskGroup() as tasks:
            policies_known = asyncio.Event()
            tasks.create_task(self._enforcer.run(policies_known, self._wake.set), name="policies")
            tasks.create_task(self._enforcer.report(self._node), name="policies' obstacle")
            for informer in informers:
                tasks.create_task(informer.run(), name="informer")
            for informer in informers:
                await informer.synced()
            self._first_connections.begin(self._slices.list())
            tasks.create_task(self._first_connections.run(), name="first connections")
            tasks.create_task(self._events.run(), name="events")
            tasks.create_task(self._conflicts.run(), name="port conflicts")
            await policies_known.wait()
            await self._placed.wait()
            tasks.create_task(self._ingresses.run(), name="ingresses")
            tasks.create_task(self._follow_sysctls(), name="sysctls")
            self.renew_addresses()
            while True:
                self._wake.clear()
                self._dirty |= self._enforcer.refresh(self._executors.kernel.clients, self._service_keys)
                with progress.Step("the Service loop"):
                    await self._sync_changed_services()
                self._keep_published()
                self._keep_localhost()
                self._executors.keep()
                self._guard_dns_ports()
                is_done = self._enforcer.enforce()
                self._enforcer.admit(self._executors.kernel.clients)
                self._ingresses.wake()
                ready.set()
                with suppress(TimeoutError):
                    async with asyncio.timeout(None if is_done else RETRY_S):
                        await self._wake.wait()

    def _guard_dns_ports(self) -> None:
        """Apply the egress rules of pods to the built-in DNS server."""
        protocols = PROTOCOLS if self._dns and self.dns_handover.is_owned else ()
        self._enforcer.set_builtin_ports(
            DNS, (BuiltinPort(DNS, name, self._dns, DNS_PORT, DNS_PORT) for name in protocols)
        )

    def _guard_http_ports(self) -> None:
        """Apply the egress rules of pods to the HTTP server, including the ports that it binds for redirects."""
        ports = (
            BuiltinPort(CONTROLLER, "TCP", address, number, int(router.rpartition(":")[2]))
            for (router, address, port), bound in self._http_addresses.bound_ports().items()
            for number in {port, bound}
        )
        if self._enforcer.set_builtin_ports(CONTROLLER, ports) and not self._enforcer.enforce():
            self._wake.set()  # the main loop tries again

    async def follow_forwarder(self, report: Path) -> None:
        """Record events for the ports that the forwarder of a rootless cluster cannot open, until canceled."""
        await forwarded.follow(report, self._services.list, self._conflicts.report)

    def _report_refusal(self, listener: Listener, client: str) -> None:
        if (service := self._services.get(f"{listener.namespace}/{listener.service}")) is not None:
            self._events.warning(
                service, REFUSED, f"No pod accepted a connection from {client} to port {listener.port}"
            )

    def _report_retry(self, listener: Listener) -> None:
        if (service := self._services.get(f"{listener.namespace}/{listener.service}")) is not None:
            self._portability.report(service, Leniency.CONNECTION_RETRY, f"port {listener.port}")

    def report_name(self, name: str) -> None:
        """Record a portability event on the DNS Service, because a pod resolved a name that only knarr defines."""
        for service in self.services_at(self._dns):
            self._portability.report(service, Leniency.DNS_NAME, name)

    def place(self, sites: Sequence[LocalNode], others: Collection[str]) -> None:
        """Set this host's nodes and the other hosts' pod CIDRs. The proxy serves nothing until this is called."""
        before, self._sites = self._sites, sorted(sites, key=lambda site: site.node) or [LocalNode(self._node)]
        self._isolation.add_nodes([site.address for site in sites if site.address])
        self._executors.place([site.pods for site in sites if site.pods], others)
        self._wake.set()
        if self._sites != before:
            self._plan_all()
        self._placed.set()

    def avoid(self, silent: Collection[str]) -> None:
        """Steer new connections away from unresponsive hosts. ``silent`` holds their addresses and node names."""
        self.silent = silent
        self._plan_all()

    async def _follow_sysctls(self) -> None:
        """Restore or adapt to the kernel's settings when another program changes them, as ``sysctl --system`` does."""
        while True:
            await asyncio.sleep(until_tick(routes.POLL_S))
            self._executors.kernel.keep_forwarding()
            self._enforcer.filter_bridges(self._executors.kernel.clients)
            self._keep_localhost()
            if self._executors.kernel.is_stale:
                self._wake.set()

    def _dev_names(self) -> DevNames:
        services = self._services.by_index("named", "")
        ports = self._left_by_load_balancers(self._dev_ports) if services else self._dev_ports
        return DevNames(services, ports, self._dns, self._engine_socket)

    def _left_by_load_balancers(self, ports: Sequence[int]) -> Sequence[int]:
        """Return the ports in ``ports`` that no load balancer is using on 127.0.0.1."""
        left = ports_left_by(self._services.by_index("type", "LoadBalancer"), ports)
        is_contested = len(left) < len(ports)
        return left if is_contested and (self._localhost is not None or self._isolation.is_forwarded()) else ports

    def _keep_localhost(self) -> None:
        ports = self._left_by_load_balancers(list(self._borrowed_ports))
        targets = {Endpoint(PROTOCOLS["TCP"], LOCALHOST, port): self._borrowed_ports[port] for port in ports}
        self._plane.redirects.borrow_for_others(targets)
        if self._localhost is not None:
            self._localhost.keep(self._services.list())

    def _node_port_addresses(self, port: int) -> list[str]:
        if self._node_networks is None:
            return [ANY_IPV4]
        return self._node_networks.addresses_for("TCP", port, self._sites)

    def _keep_published(self) -> None:
        if self._node_networks is not None and self._node_networks.published:
            self._plane.replace(PUBLISHED, self._node_networks.plan_published(self._services.list(), INGRESS_SERVICE))

    def renew_addresses(self) -> None:
        """Reread the host's own addresses."""
        if self._has_host_ports:
            self.host_addresses = routes.own_addresses()
            self._ingresses.wake()

    def _service_keys(self) -> list[str]:
        return [meta.key(service) for service in self._services.list()]

    def _plan_all(self) -> None:
        self._dirty.update(self._service_keys())
        self._wake.set()

    def renew_policies(self) -> None:
        """Write the table of network policies again, after another program flushed it."""
        if self._enforcer.forget():
            self._enforcer.filter_bridges(self._executors.kernel.clients)
            self._wake.set()

    def _mark[ObjectT: ApiObject](
        self, old: ObjectT | None, new: ObjectT | None, key_of: Callable[[ObjectT], str]
    ) -> None:
        self._dirty.update(key_of(obj) for obj in (old, new) if obj is not None)
        self._wake.set()

    async def _sync_changed_services(self) -> None:
        dirty = sorted(self._dirty)
        self._dirty = set()
        for count, key in enumerate(dirty, 1):
            service = self._services.get(key)
            listeners = []
            slices = self._slices.by_index("service", key)
            endpoints = self._endpoints.get(key)
            is_dns = service is not None and service.spec.clusterIP == (self._dns or None)
            if is_dns and service is not None:
                await self.dns_handover.give(not _has_pods(service, slices, endpoints))
            is_builtin_dns = is_dns and self.dns_handover.is_owned
            is_builtin = service is not None and (is_builtin_dns or is_http_service(service))
            held = plan_listeners(service, ()) if service is not None and is_builtin else []
            self._plane.hold(key, [listener.endpoint for listener in held])
            if service is not None and is_gateway_service(service):
                self._ingresses.watch_gateways()
            if service is not None and (is_builtin or is_for_others(service)):
                service = None  # another component serves it
            if service is not None:
                listeners = plan_local_listeners(service, slices, endpoints, self._sites)
            if self.silent:
                listeners = [
                    replace(listener, backends=without_silent(listener.backends, self.silent)) for listener in listeners
                ]
            outside = self._plan_outside(key, service, slices, endpoints)
            listeners = [*self._enforcer.close(key, listeners), *outside]
            if self._node_networks is not None:
                listeners = list(self._node_networks.confine(listeners, self._sites))
            self._executors.replace(key, listeners)
            if count % BATCH_SIZE == 0:
                await asyncio.sleep(0)

    def _plan_outside(
        self, key: str, service: Service | None, slices: Sequence[EndpointSlice], endpoints: Endpoints | None
    ) -> list[Listener]:
        """Return a Service's listeners for ``externalTrafficPolicy: Local``.

        Also update its ``healthCheckNodePort`` and ARP announcements, so that external clients go to the hosts that run
        its pods.
        """
        service = service or Service()
        nodes = {self._node, *(site.node for site in self._sites)}
        listeners = plan_outside(service, slices, endpoints, nodes)
        port = service.spec.healthCheckNodePort
        self._health_ports.replace(
            key, port, count_ready_by_node(service, slices, endpoints, self._sites) if port else {}
        )
        holders: dict[str, set[str]] = {}
        silent = self._addresses.silent
        if listeners or silent:
            for listener in plan_listeners(service, slices, endpoints):
                backend_nodes = {backend.node for backend in listener.backends}
                # This host cannot serve it, but another host may.
                is_out_of_reach = bool(backend_nodes) and backend_nodes <= silent
                if listener.role != "ClusterIP" and (listeners or is_out_of_reach):
                    holders.setdefault(listener.address, set()).update(backend_nodes)
        self._addresses.confine(key, holders)
        listeners = plan_node_ports(listeners, service, slices, endpoints, self._sites)
        # A port without a backend on any host must refuse connections, but the kernel's rules would drop them.
        ports = service.spec.ports if listeners else ()
        served = {port.name for port in ports if backends_of(service, port, slices, endpoints)}
        return [listener for listener in listeners if listener.port_name in served]

    # -- the directory -------------------------------------------------------------------------------------------

    def service(self, key: str) -> Service | None:
        """Return the Service ``namespace/name``, or None if it does not exist."""
        return self._services.get(key)

    def slices(self, key: str) -> list[EndpointSlice]:
        """Return the EndpointSlices of a Service."""
        return self._slices.by_index("service", key)

    def endpoints(self, key: str) -> Endpoints | None:
        """Return a Service's Endpoints object, which is used if it has no EndpointSlices."""
        return self._endpoints.get(key)

    def resolve(self, name: str) -> list[str]:
        """Resolve a cluster DNS name to its IPv4 addresses. An external name is returned unresolved."""
        return addresses_of_name(name, self._zone, self)

    def denied_clients(self, address: str, port: int) -> Ranges:
        """Return the client IP ranges that network policies block from this pod address and TCP port."""
        return self._enforcer.denied_clients(address, port)

    def has_namespace(self, namespace: str) -> bool:
        """Whether the namespace has any services."""
        return bool(self._services.by_index("namespace", namespace))

    def host_address(self, name: str) -> str:
        """Return the IPv4 address at which local pods reach the host under ``name``, or "" if it is not known yet."""
        if address := host_access.lima_host_address(name):
            return address
        pods = next((site.pods for site in self._sites if site.pods), "")
        return self._isolation.host_address(pods) if pods and ":" not in pods else host_access.host_address("")

    def node_address(self, name: str) -> str:
        """Return a local node's IP address if each node has its own network. Otherwise return ""."""
        if self._node_networks is None or self._node_networks.on_loopback:
            return ""
        return next((site.address for site in self._sites if site.node == name), "")

    def route_address(self, name: str) -> str:
        """Return the cluster IP of the Ingress or Gateway that serves this hostname, or "" if there is none."""
        return most_specific(self._ingresses.hostnames, name) or ""

    def services_at(self, address: str) -> list[Service]:
        """The services with this cluster IP."""
        return self._services.by_index("address", address)

    def slices_at(self, address: str) -> list[EndpointSlice]:
        """The slices that have an endpoint with this address."""
        return self._slices.by_index("address", address)


def _has_pods(service: Service, slices: Sequence[EndpointSlice], endpoints: Endpoints | None) -> bool:
    """Whether a service has a selector and pods that serve it."""
    return bool(service.spec.selector) and any(
        backends_of(service, port, slices, endpoints) for port in service.spec.ports
    )
