"""The proxy's main coroutine, which sets up routes, starts the worker processes and watches Services."""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from grpc_health.v1 import health_pb2

from knarr.concurrency.tasks import TaskGroup
from knarr.control.client import Client
from knarr.control.client.informer import current_refusal
from knarr.dns.upstream import Upstream
from knarr.protos.knarr import proxy_pb2_grpc
from knarr.proxy.dns.kind_names import KindUpstream
from knarr.proxy.dns.server import Resolver
from knarr.proxy.dns.server import serve as serve_dns
from knarr.proxy.executors import Executors
from knarr.proxy.firewall import ServiceFilter
from knarr.proxy.hosts.lan import LanAddresses
from knarr.proxy.hosts.nodes import NodeRoutes, is_local
from knarr.proxy.hosts.offline import OfflineAddress
from knarr.proxy.hosts.wireguard import Key
from knarr.proxy.isolation import Isolation
from knarr.proxy.planning import manifests
from knarr.proxy.planning.node_networks import NodeNetworks
from knarr.proxy.planning.services import Listener
from knarr.proxy.policy.admission import Admissions
from knarr.proxy.policy.enforcer import Enforcer
from knarr.proxy.status_api import SERVICE, Proxy, describe
from knarr.proxy.userspace import dataplane
from knarr.proxy.userspace.dataplane import DataPlane
from knarr.proxy.watch import ServiceWatch
from knarr.rpc.metrics_server import metrics_server
from knarr.rpc.serving import TLS
from knarr.rpc.serving import running as running_server

log = logging.getLogger(__name__)

DRAIN_S = 5.0
"""How many seconds open connections get to finish when the proxy stops."""


@dataclass(frozen=True)
class ClusterDNS:
    """The cluster DNS settings: its IP address, the cluster domain, and the resolv.conf for upstream servers."""

    address: str
    zone: str = "cluster.local"
    resolv_conf: Path = Path("/etc/resolv.conf")
    named_cluster: Path | None = None
    """The cluster's state directory, if it was created by ``ctl kind``."""

    def upstream(self) -> Upstream:
        """Return the resolver for the names outside the cluster."""
        if self.named_cluster is None:
            return Upstream(self.resolv_conf, exclude=[self.address])
        return KindUpstream(self.resolv_conf, [self.address], self.named_cluster)


Plans = dict[str, list[Listener]]


async def serve(
    listen: str,
    node: str,
    isolation: Isolation,
    server: str = "",
    services: Path | None = None,
    tls: TLS | None = None,
    drain_s: float = DRAIN_S,
    dns: ClusterDNS | None = None,
    lan: str = "",
    more_servers: Path | None = None,
    key: Key | None = None,
    kernel_path: bool = False,
    pods: Sequence[str] = (),
    near: Sequence[str] = (),
    kubeconfig: Path | None = None,
    host_ports: bool = False,
    forwarded_ports: Path | None = None,
    localhost: str | None = None,
    local_ca: Path | None = None,
    dev_ports: Sequence[int] = (),
    engine_socket: str = "",
    node_networks: NodeNetworks | None = None,
    borrowed_ports: Mapping[int, int] | None = None,
    policy_holders: Path | None = None,
) -> None:
    """Run the node's proxy until canceled; then stop accepting, drain, and remove the routes.

    Args:
        listen: address of the gRPC server. Its health is SERVING once every known service has its listeners.
        node: this node's name, for the ``Local`` traffic policies.
        isolation: creates the parts that depend on the node's isolation, and has the CIDRs of service addresses.
        server: the address of the API server to watch.
        services: a manifest file to serve instead of watching an API server.
        tls: the proxy's identity for the apiserver; None for plaintext.
        kubeconfig: a kubeconfig file for any Kubernetes cluster. It overrides ``server`` and ``tls``.
        drain_s: how long connections may continue after cancellation, seconds.
        lan: the CIDR of service addresses on the hosts' LAN; one host announces each.
        near: if given, masquerade what this host's pods send to networks other than these.
        key: the WireGuard key for encrypting traffic to the pods on other hosts.
        more_servers: a file with the addresses of additional apiservers.
        dns: the cluster DNS to serve; None if another program serves it. Needs ``server``.
        kernel_path: let the kernel balance the connections of this host's pods.
        pods: with ``services``, the ranges of this host's pods. Otherwise they come from the apiserver.
        host_ports: also serve ingresses at the host's own addresses, where their ports are free.
        forwarded_ports: the report of a rootless cluster's port forwarder, whose problems become events.
        localhost: None disables publishing on 127.0.0.1. Any string publishes load balancers there, if their ports
            are free. A non-empty string is also the directory in which ``ctl`` requests ports for cluster IPs.
        local_ca: the directory of the CA for ``.localhost`` and ``.test`` names. It is created when it is needed.
        dev_ports: the ports of 127.0.0.1 for the HTTPS names of ``ctl dev``, where they are free. Needs ``local_ca``.
        engine_socket: the socket of the Docker engine, whose containers those names may lead to.
        node_networks: the published ports, if every node has its own network.
        borrowed_ports: maps ports of 127.0.0.1 to the ports to redirect them to, while no program binds them.
        policy_holders: the directory in which to record, for kubelets, whose addresses network policies use.
    Raises:
        RouteError, AddressInUse, manifests.ManifestError: if the proxy cannot start. Nothing is left behind.
    """
    try:
        selected = Client.from_config(kubeconfig) if kubeconfig else None
    except (ValueError, OSError) as err:
        raise SystemExit(f"error: --kubeconfig: {err}") from err
    first = manifests.read_listeners(services, node) if services is not None else {}
    networks = isolation.networks
    kernel = isolation.kernel_table(kernel_path, near)
    kernel.keep_forwarding()  # before the first pod: its CNI plugin would enable forwarding without a guard
    redirects = isolation.redirects(lan)
    with isolation.local_routes() as routes, isolation.service_filter() as firewall, redirects:
        addresses = LanAddresses(lan, routes, is_local, ",".join(networks))
        async with dataplane.running(drain_s, addresses.cover, redirects=redirects) as plane:
            plane.kernel_counts = kernel.counts
            executors = isolation.executors(plane, kernel)
            firewall.others[kernel.name] = executors.renew
            status_server = metrics_server(partial(describe, plane))
            admissions = Admissions()
            proxy_pb2_grpc.add_ProxyServicer_to_server(Proxy(plane, admissions), status_server)
            async with running_server(status_server, [listen], services=[SERVICE]) as health:
                for name in ("", SERVICE):
                    await health.set(name, health_pb2.HealthCheckResponse.NOT_SERVING)
                ready = asyncio.Event()
                health.refusal = lambda: "" if ready.is_set() else current_refusal()
                if services is not None:
                    executors.place(pods, ())
                    source = _watch_file(services, node, executors, first, ready)
                else:
                    client = selected or Client(server, tls=tls, field_manager="kube-proxy", more_servers=more_servers)
                    source = _watch_apiserver(
                        client, node, plane, ready, dns, isolation, firewall, addresses, key, executors, host_ports,
                        OfflineAddress(routes), forwarded_ports, localhost, local_ca, dev_ports, node_networks,
                        borrowed_ports, engine_socket, admissions, policy_holders,
                    )  # fmt: skip
                try:
                    async with TaskGroup() as tasks:
                        tasks.create_task(source, name="services")
                        await ready.wait()
                        tasks.create_task(redirects.keep(), name="redirects")
                        tasks.create_task(firewall.keep(), name="packet filters")
                        tasks.create_task(isolation.follow_routes(routes.renew), name="routes of services")
                        tasks.create_task(kernel.listen(plane), name="kernel's log")
                        are_ports_open = asyncio.Event()
                        tasks.create_task(isolation.forward_ports(are_ports_open.set), name="ports on the host")
                        await are_ports_open.wait()
                        await plane.status()  # responses come in order: each listener is open or has failed
                        if not plane.workers.is_working:
                            raise SystemExit("error: the data plane has exited during its start; its output is above")
                        for name in ("", SERVICE):
                            await health.set(name, health_pb2.HealthCheckResponse.SERVING)
                        log.info("proxy is up", extra={"listen": listen, "services": len(plane.services())})
                finally:
                    kernel.close()
                    plane.workers.stop(drain_s)  # at once: the gRPC server may wait for running calls


async def _watch_apiserver(
    client: Client,
    node: str,
    plane: DataPlane,
    ready: asyncio.Event,
    dns: ClusterDNS | None,
    isolation: Isolation,
    firewall: ServiceFilter,
    addresses: LanAddresses,
    key: Key | None,
    executors: Executors,
    host_ports: bool,
    offline: OfflineAddress,
    forwarded_ports: Path | None,
    localhost: str | None,
    local_ca: Path | None,
    dev_ports: Sequence[int],
    node_networks: NodeNetworks | None,
    borrowed_ports: Mapping[int, int] | None,
    engine_socket: str,
    admissions: Admissions,
    policy_holders: Path | None,
) -> None:
    async with client, TaskGroup() as tasks:
        packet_filter = isolation.packet_filter()
        enforcer = Enforcer(client, isolation.networks, packet_filter, plane.workers.deny, admissions, policy_holders)
        names = dns or ClusterDNS("")
        watch = ServiceWatch(
            client,
            plane,
            enforcer,
            node,
            names.address,
            isolation=isolation,
            executors=executors,
            addresses=addresses,
            zone=names.zone,
            host_ports=host_ports,
            localhost=localhost,
            local_ca=local_ca,
            dev_ports=dev_ports,
            engine_socket=engine_socket,
            node_networks=node_networks,
            borrowed_ports=borrowed_ports,
        )
        addresses.on_silent = watch.avoid
        firewall.others[enforcer.table] = watch.renew_policies
        tasks.create_task(watch.run(ready), name="watch")
        machines = NodeRoutes(client, isolation.pod_routes(key), addresses, watch.place, node, offline)
        tasks.create_task(isolation.follow_routes(machines.renew, watch.renew_addresses), name="routes and addresses")
        tasks.create_task(machines.run(), name="machines")
        tasks.create_task(_announce_addresses(addresses, ready), name="addresses")
        if forwarded_ports is not None:
            tasks.create_task(watch.follow_forwarder(forwarded_ports), name="forwarded ports")
        if dns is not None:
            await ready.wait()  # before the Services are loaded, every lookup would fail
            resolver = Resolver(dns.zone, watch, dns.upstream())
            resolver.on_extra_name = watch.report_name
            resolver.is_internal = enforcer.is_internal
            await watch.dns_handover.keep(lambda: serve_dns(resolver, dns.address, plane.redirects))


async def _announce_addresses(addresses: LanAddresses, ready: asyncio.Event) -> None:
    """Start announcing Service addresses on the LAN once the proxy is ready."""
    await ready.wait()
    await addresses.run()


async def _watch_file(path: Path, node: str, executors: Executors, first: Plans, ready: asyncio.Event) -> None:
    listeners = first
    known = set[str]()
    async with manifests.changes(path) as changed:
        while True:
            for key in (*(known - listeners.keys()), *listeners):
                executors.replace(key, listeners.get(key, []))
            known = set(listeners)
            executors.keep()
            ready.set()
            await changed.wait()
            changed.clear()
            try:
                listeners = manifests.read_listeners(path, node)
            except manifests.ManifestError as err:
                log.error("manifests are invalid: the last valid ones stay in force", extra={"cause": str(err)})
