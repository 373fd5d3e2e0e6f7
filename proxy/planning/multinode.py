"""Computes the Service listeners for a host that runs several nodes (``ctl up --nodes``).

One proxy serves all these nodes, although ``internalTrafficPolicy`` or ``trafficDistribution`` may select different
backends for each. In that case, each backend denies the pod CIDRs of the nodes that should not use it. Other processes
on the host may use the backends of any local node. With ``externalTrafficPolicy: Local``, a pod counts as an external
client of the other nodes' node ports.

This module is pure (it does no I/O).
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from knarr.network import ranges
from knarr.protos.k8s.core_v1_pb2 import Endpoints, Service
from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice
from knarr.proxy.planning.services import Listener, Place, plan_listeners, plan_outside


@dataclass(frozen=True, slots=True)
class LocalNode:
    """The name, zone, pod CIDR and InternalIP of a node on this host. All fields except the name may be empty."""

    node: str
    zone: str = ""
    pods: str = ""
    address: str = ""


def plan_local_listeners(
    service: Service, slices: Sequence[EndpointSlice], endpoints: Endpoints | None, sites: Sequence[LocalNode]
) -> list[Listener]:
    """Return a Service's listeners for clients on this host. ``sites`` lists the host's nodes and is never empty."""
    groups = _groups(service, slices, endpoints, sites)
    plans = [_plan(service, slices, endpoints, group[0]) for group in groups]
    return [_merge(listeners, groups) for listeners in zip(*plans, strict=True)]


def plan_node_ports(
    service: Service, slices: Sequence[EndpointSlice], endpoints: Endpoints | None, sites: Sequence[LocalNode]
) -> list[Listener]:
    """Return the per-node NodePort listeners that apply ``externalTrafficPolicy: Local`` between nodes on one host."""
    if len(sites) == 1 or service.spec.externalTrafficPolicy != "Local":
        return []
    counts = Counter(site.address for site in sites)
    return [
        replace(listener, address=site.address, node_pods=site.pods)
        for site in sites
        if site.address and site.pods and counts[site.address] == 1 and ":" not in site.pods
        for listener in plan_outside(service, slices, endpoints, [site.node])
        if listener.role == "NodePort"
    ]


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
