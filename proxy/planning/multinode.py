"""Computes the Service listeners for a host that runs several nodes (``ctl up --nodes``).

One proxy serves all these nodes, although ``internalTrafficPolicy`` or ``trafficDistribution`` may select different
backends for each. In that case, each backend denies the pod CIDRs of the nodes that should not use it. Other processes
on the host may use the backends of any local node. With ``externalTrafficPolicy: Local``, each node's node ports lead
only to that node's pods. The clients on the host's other nodes count as external, like those on other computers.

This module is pure (it does no I/O).
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from ipaddress import ip_network

from knarr.network import ranges
from knarr.protos.k8s.core_v1_pb2 import Endpoints, Service
from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice
from knarr.proxy.planning.balancer import Backend
from knarr.proxy.planning.services import ANY_IPV4, Listener, Place, count_ready, plan_listeners, plan_outside


@dataclass(frozen=True, slots=True)
class LocalNode:
    """The name, zone, pod CIDR and InternalIP of a node on this host. All fields except the name may be empty."""

    node: str
    zone: str = ""
    pods: str = ""
    address: str = ""

    @property
    def gateway(self) -> str:
        """The address of the node's bridge, or "" if the node has no address of its own and shares the host's."""
        if not self.pods or self.address != str(ip_network(self.pods)[-2]):
            return ""
        return str(ip_network(self.pods)[1])


def plan_local_listeners(
    service: Service, slices: Sequence[EndpointSlice], endpoints: Endpoints | None, sites: Sequence[LocalNode]
) -> list[Listener]:
    """Return a Service's listeners for clients on this host. ``sites`` lists the host's nodes and is never empty."""
    groups = _groups(service, slices, endpoints, sites)
    plans = [_plan(service, slices, endpoints, group[0]) for group in groups]
    return [_merge(listeners, groups) for listeners in zip(*plans, strict=True)]


def plan_node_ports(
    outside: Sequence[Listener],
    service: Service,
    slices: Sequence[EndpointSlice],
    endpoints: Endpoints | None,
    sites: Sequence[LocalNode],
) -> list[Listener]:
    """Return ``outside``, the result of ``plan_outside`` for the whole host, with separate node ports for each node."""
    if len(sites) == 1 or not outside:
        return [*outside]

    def node_ports(nodes: Sequence[str]) -> list[Listener]:
        return [item for item in plan_outside(service, slices, endpoints, nodes) if item.role == "NodePort"]

    listeners = [listener for listener in outside if listener.role != "NodePort"]
    listeners += node_ports(_on_host_addresses(sites))
    counts = Counter(site.address for site in sites)
    for site in sites:
        if site.address and site.pods and counts[site.address] == 1 and ":" not in site.pods:
            own = [replace(listener, address=site.address) for listener in node_ports([site.node])]
            listeners += (replace(listener, node_pods=site.pods) for listener in own)
            listeners += own if site.gateway else ()
    return listeners


def count_ready_by_node(
    service: Service, slices: Sequence[EndpointSlice], endpoints: Endpoints | None, sites: Sequence[LocalNode]
) -> dict[str, int]:
    """Return the number of ready pods for each address at which a health check arrives, or for 0.0.0.0."""
    nodes = {site.gateway: [site.node] for site in sites if site.gateway} | {ANY_IPV4: _on_host_addresses(sites)}
    return {address: count_ready(service, slices, endpoints, names) for address, names in nodes.items()}


def _on_host_addresses(sites: Sequence[LocalNode]) -> list[str]:
    """Return the nodes that a client reaches at the host's own addresses."""
    return [site.node for site in sites if not site.gateway] or [site.node for site in sites]


def without_kernel(plan: Sequence[Listener]) -> list[Listener]:
    """Make the userspace listeners of a plan apply ``externalTrafficPolicy: Local``, for a host without nftables.

    Each node gets its own listener, in which the backends of the other nodes deny the clients from outside that node.
    """
    general = {listener.endpoint: listener for listener in plan if not (listener.from_outside or listener.pods_only)}
    limited = {}
    for local in (listener for listener in plan if listener.node_pods):
        gateway = LocalNode("", pods=local.node_pods, address=local.address).gateway
        address = gateway or ANY_IPV4
        endpoint = local.protocol, address, local.port
        if listener := general.get(endpoint) or general.get((local.protocol, ANY_IPV4, local.port)):
            insiders = [*ranges.network(local.node_pods), *(() if gateway else ranges.network("127.0.0.0/8"))]
            outsiders = ranges.without(ranges.EVERYWHERE, ranges.union(insiders))
            own = {backend[:2] for backend in local.backends}
            backends = tuple(item if item[:2] in own else _close(item, outsiders) for item in listener.backends)
            limited[endpoint] = replace(listener, address=address, backends=backends)
    return [*(general | limited).values()]


def _close(backend: Backend, clients: ranges.Ranges) -> Backend:
    return backend._replace(closed_to=ranges.union([*backend.closed_to, *clients]), denies_itself=True)


def _plan(
    service: Service, slices: Sequence[EndpointSlice], endpoints: Endpoints | None, site: LocalNode
) -> list[Listener]:
    place = Place(site.node, site.zone)
    return plan_listeners(service, slices, endpoints, site.node, outside=False, place=place)


def _groups(
    service: Service, slices: Sequence[EndpointSlice], endpoints: Endpoints | None, sites: Sequence[LocalNode]
) -> list[list[LocalNode]]:
    """Group the nodes whose pods get the same backends. This saves work on a host with many simulated nodes."""
    has_hints = any(endpoint.HasField("hints") for slice_ in slices for endpoint in slice_.endpoints)
    if len(sites) == 1 or not (has_hints or service.spec.internalTrafficPolicy == "Local"):
        return [[*sites]]
    backend_nodes = set(_endpoint_nodes(slices, endpoints))
    groups: dict[tuple[str, str], list[LocalNode]] = {}
    for site in sites:
        groups.setdefault((site.node if site.node in backend_nodes else "", site.zone), []).append(site)
    return [*groups.values()]


def _endpoint_nodes(slices: Sequence[EndpointSlice], endpoints: Endpoints | None) -> Iterator[str]:
    """Yield the node names that appear in the endpoints' ``nodeName`` fields and topology hints."""
    for endpoint in (endpoint for slice_ in slices for endpoint in slice_.endpoints):
        yield endpoint.nodeName
        yield from (hint.name for hint in endpoint.hints.forNodes)
    if endpoints is not None:
        for subset in endpoints.subsets:
            yield from (address.nodeName for address in (*subset.addresses, *subset.notReadyAddresses))


def _merge(listeners: Sequence[Listener], groups: Sequence[Sequence[LocalNode]]) -> Listener:
    """Merge one listener per node group into a single listener, in which each group can use only its own backends."""
    first = listeners[0]
    if all(listener.backends == first.backends for listener in listeners):
        return first
    backends = []
    for backend in sorted({backend for listener in listeners for backend in listener.backends}):
        others = (group for listener, group in zip(listeners, groups, strict=True) if backend not in listener.backends)
        pods = (site.pods for group in others for site in group if site.pods)
        closed_to = ranges.union(span for cidr in pods for span in ranges.network(cidr))
        backends.append(backend._replace(closed_to=closed_to if ":" not in first.address else ()))
    return replace(first, backends=tuple(backends), differs=True)
