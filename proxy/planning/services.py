"""Computes the addresses to listen on for a Service, and the backends for each address.

The rules match kube-proxy's. They come from the Service and EndpointSlice APIs, KEP-1669 (terminating endpoints) and
KEP-2086 (traffic policies). This module is pure (it does no I/O).
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from ipaddress import ip_network
from typing import TYPE_CHECKING

from knarr.network.host_names import is_ip
from knarr.protos.k8s.core_v1_pb2 import Endpoints, Service, ServicePort
from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice
from knarr.proxy.planning.balancer import Backend, Policy

if TYPE_CHECKING:
    from knarr.protos.k8s.core_v1_pb2 import EndpointPort, ObjectReference
    from knarr.protos.k8s.discovery_v1_pb2 import EndpointPort as SliceEndpointPort

SERVICE_LABEL = "kubernetes.io/service-name"
"""The label that links an EndpointSlice to its Service."""

PROXY_LABEL = "service.kubernetes.io/service-proxy-name"
"""The label that assigns a Service to another proxy. This proxy ignores any Service that has it."""

HEADLESS_LABEL = "service.kubernetes.io/headless"
"""The label on the EndpointSlices of headless Services, which the proxy does not load balance."""

POLICY_ANNOTATION = "knarr.dev/balance"
"""The Service annotation that selects ``round-robin`` (the default), ``random`` or ``least-connections``."""

SOURCE_RANGES_ANNOTATION = "service.beta.kubernetes.io/load-balancer-source-ranges"
"""The legacy Service annotation for ``spec.loadBalancerSourceRanges``, with comma-separated CIDRs."""

AFFINITY_S_DEFAULT = 10_800
"""The default session affinity timeout in Kubernetes, in seconds."""

ANY_IPV4 = "0.0.0.0"
NO_SOURCES = ("0.0.0.0/32",)


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A candidate backend for a Service port, with its EndpointSlice conditions and topology hints."""

    backend: Backend
    ready: bool
    serving: bool
    terminating: bool
    for_nodes: frozenset[str] = frozenset()
    for_zones: frozenset[str] = frozenset()
    """The zones whose clients should prefer this endpoint (KEP-3015). It is empty if there are no hints."""


@dataclass(frozen=True, slots=True)
class Place:
    """The node and zone of a client, for matching topology hints."""

    node: str = ""
    zone: str = ""


UNKNOWN_PLACE = Place()


@dataclass(frozen=True, slots=True)
class Listener:
    """An address and port on which a Service accepts connections, with the backends to forward them to.

    If there are no backends, connections must be refused. The list of a Service's listeners is called its *plan*.
    ``executors.py`` lists the fields that the kernel supports.
    """

    namespace: str
    service: str
    port_name: str
    protocol: str
    address: str
    port: int
    role: str  # ClusterIP, NodePort, LoadBalancer or ExternalIP
    backends: tuple[Backend, ...] = ()
    policy: Policy = Policy.ROUND_ROBIN
    affinity_s: int = 0
    sources: tuple[str, ...] = ()  # CIDRs of the clients that may connect; empty: all
    differs: bool = False  # the nodes of this host have different backends (multinode.py)
    from_outside: bool = False  # for external clients, whose source addresses must be preserved
    node_pods: str = ""  # if set, the external clients are the pods of this host outside of this CIDR (multinode.py)
    pods_only: bool = False  # serves only this host's pods, through kernel forwarding and without a socket
    guard: int = 0  # the number under which the data plane finds the denied clients (policy/guards.py)
    by_kernel: bool = False  # the kernel executes it; only executors.py sets this

    @property
    def endpoint(self) -> tuple[str, str, int]:
        """The (protocol, address, port) tuple, which only one listener on a node can bind."""
        return (self.protocol, self.address, self.port)


def is_for_others(service: Service) -> bool:
    """Return whether the Service is labeled for another proxy implementation."""
    return PROXY_LABEL in service.metadata.labels


def service_of(slice_: EndpointSlice) -> str:
    """Return ``namespace/name`` of the Service that owns an EndpointSlice. The name is empty if there is none."""
    return f"{slice_.metadata.namespace}/{slice_.metadata.labels.get(SERVICE_LABEL, '')}"


def plan_listeners(
    service: Service,
    slices: Sequence[EndpointSlice],
    endpoints: Endpoints | None = None,
    node: str = "",
    outside: bool = True,
    place: Place = UNKNOWN_PLACE,
) -> list[Listener]:
    """Return the addresses that ``node`` must listen on for a Service, each with its backends.

    Headless and ExternalName Services have no listeners. ``endpoints`` is used only if there are no slices. If
    ``outside`` is false, the clients are local, so ``externalTrafficPolicy`` is ignored. Endpoints whose topology hints
    match ``place`` are preferred.
    """

    def nodes(role: str) -> Collection[str]:
        is_local = _is_local(service, role) and (outside or role == "ClusterIP")
        return (node,) if is_local and node else ()

    return list(_plan(service, slices, endpoints, nodes, place))


def plan_outside(
    service: Service, slices: Sequence[EndpointSlice], endpoints: Endpoints | None, nodes: Collection[str]
) -> list[Listener]:
    """Return the listeners for external clients of a Service with ``externalTrafficPolicy: Local``.

    Only pods on ``nodes`` become backends. For any other Service, the list is empty.
    """
    if service.spec.externalTrafficPolicy != "Local":
        return []
    listeners = _plan(service, slices, endpoints, lambda role: nodes)
    return [replace(listener, from_outside=True) for listener in listeners if listener.role != "ClusterIP"]


def _plan(
    service: Service,
    slices: Sequence[EndpointSlice],
    endpoints: Endpoints | None,
    nodes: Callable[[str], Collection[str]],
    place: Place = UNKNOWN_PLACE,
) -> Iterator[Listener]:
    spec = service.spec
    if spec.type == "ExternalName" or spec.clusterIP == "None" or is_for_others(service):
        return
    if slices:
        slices = [slice_ for slice_ in slices if HEADLESS_LABEL not in slice_.metadata.labels]
        endpoints = None
    for port in spec.ports:
        candidates = _candidates(service, port, slices, endpoints)
        for role, address, number in _addresses(service, port):
            usable = _usable(candidates, address, nodes(role), place)
            yield _listener(service, port, role, address, number, usable)


def backends_of(
    service: Service, port: ServicePort, slices: Sequence[EndpointSlice], endpoints: Endpoints | None = None
) -> tuple[Backend, ...]:
    """Return the IPv4 backends of a Service port. This also works for headless Services."""
    return _usable(_candidates(service, port, slices, endpoints), ANY_IPV4, ())


def without_silent(backends: tuple[Backend, ...], silent: Collection[str]) -> tuple[Backend, ...]:
    """Filter out the backends on unresponsive hosts, unless that would leave none.

    ``silent`` holds the node names and IP addresses of those hosts.
    """
    return (
        tuple(backend for backend in backends if backend.node not in silent and backend.address not in silent)
        or backends
    )


def count_ready(
    service: Service, slices: Sequence[EndpointSlice], endpoints: Endpoints | None, nodes: Collection[str]
) -> int:
    """Return the number of the Service's ready pods on ``nodes``."""
    candidates = (endpoint for port in service.spec.ports for endpoint in _candidates(service, port, slices, endpoints))
    return len(
        {endpoint.backend.address for endpoint in candidates if endpoint.ready and endpoint.backend.node in nodes}
    )


def _listener(
    service: Service, port: ServicePort, role: str, address: str, number: int, backends: tuple[Backend, ...]
) -> Listener:
    return Listener(
        namespace=service.metadata.namespace,
        service=service.metadata.name,
        port_name=port.name,
        protocol=port.protocol or "TCP",
        address=address,
        port=number,
        role=role,
        backends=backends,
        policy=policy_of(service),
        affinity_s=affinity_of(service),
        sources=_sources(_source_ranges(service)) if role == "LoadBalancer" else (),
    )


def _source_ranges(service: Service) -> Sequence[str]:
    annotation = service.metadata.annotations.get(SOURCE_RANGES_ANNOTATION, "").strip()
    return service.spec.loadBalancerSourceRanges or (annotation.split(",") if annotation else ())


def _sources(ranges: Iterable[str]) -> tuple[str, ...]:
    """Return the valid CIDRs. If all are invalid, allow no client, so that a typo cannot expose a Service."""
    written = [text.strip() for text in ranges]
    return tuple(text for text in written if is_network(text)) or (NO_SOURCES if written else ())


def _addresses(service: Service, port: ServicePort) -> list[tuple[str, str, int]]:
    """Return (role, address, port) for every address of one service port, each address once."""
    spec = service.spec
    entries = [("ClusterIP", ip, port.port) for ip in (spec.clusterIPs or [spec.clusterIP]) if ip]
    entries += [("ExternalIP", ip, port.port) for ip in spec.externalIPs]
    if spec.type == "LoadBalancer":
        ingress = service.status.loadBalancer.ingress
        entries += [("LoadBalancer", point.ip, port.port) for point in ingress if point.ip and point.ipMode != "Proxy"]
    if spec.type in ("NodePort", "LoadBalancer") and port.nodePort:
        entries.append(("NodePort", ANY_IPV4, port.nodePort))
    usable = [entry for entry in reversed(entries) if is_ip(entry[1]) and is_port(entry[2])]
    unique = {(address, number): (role, address, number) for role, address, number in usable}
    return list(reversed(unique.values()))


def is_port(number: int) -> bool:
    """Whether a TCP or UDP port may have this number."""
    return 0 < number < 1 << 16


def is_network(text: str) -> bool:
    """Whether ``text`` is a CIDR."""
    try:
        ip_network(text, strict=False)
    except ValueError:
        return False
    return True


def _is_local(service: Service, role: str) -> bool:
    """Return whether the traffic policy for this type of address is ``Local``."""
    spec = service.spec
    policy = spec.internalTrafficPolicy if role == "ClusterIP" else spec.externalTrafficPolicy
    return policy == "Local"


def _usable(
    endpoints: Iterable[Endpoint], address: str, nodes: Collection[str], place: Place = UNKNOWN_PLACE
) -> tuple[Backend, ...]:
    """Return the sorted backends that should receive new connections to ``address``.

    They must have the same IP family as ``address``. If ``nodes`` is given they must be on those nodes, and otherwise
    topology hints for ``place`` apply. If none is ready, terminating endpoints that are still serving are used
    (KEP-1669).
    """
    near = [e for e in endpoints if _same_family(e.backend.address, address) and (not nodes or e.backend.node in nodes)]
    ready = [e for e in near if e.ready]
    selected = ready if nodes else _filter_by_hints(place, ready)
    selected = selected or [e for e in near if e.serving and e.terminating]
    unique = {(e.backend.address, e.backend.port): e.backend for e in selected}
    return tuple(unique[key] for key in sorted(unique))


def _filter_by_hints(place: Place, ready: list[Endpoint]) -> list[Endpoint]:
    """Return the endpoints hinted for the client's node, falling back to its zone and then to all endpoints.

    Hints apply only if every endpoint has them.
    """
    for name, hints in (
        (place.node, [e.for_nodes for e in ready]),
        (place.zone, [e.for_zones for e in ready]),
    ):
        if all(hints) and (preferred := [e for e, names in zip(ready, hints, strict=True) if name in names]):
            return preferred
    return ready


def _same_family(one: str, other: str) -> bool:
    return (":" in one) == (":" in other)


def _candidates(
    service: Service, port: ServicePort, slices: Sequence[EndpointSlice], endpoints: Endpoints | None
) -> list[Endpoint]:
    if slices or endpoints is None:
        return [endpoint for slice_ in slices for endpoint in _from_slice(slice_, port)]
    return _from_endpoints(endpoints, port, service.spec.publishNotReadyAddresses)


def _from_slice(slice_: EndpointSlice, port: ServicePort) -> Iterable[Endpoint]:
    numbers = [slice_port.port for slice_port in slice_.ports if _serves(slice_port, port) and is_port(slice_port.port)]
    for endpoint in slice_.endpoints:
        if not endpoint.addresses or not is_ip(endpoint.addresses[0]):
            continue
        conditions = endpoint.conditions
        ready = not conditions.HasField("ready") or conditions.ready  # absent means ready (EndpointConditions)
        serving = not conditions.HasField("serving") or conditions.serving
        for_nodes = frozenset(hint.name for hint in endpoint.hints.forNodes)
        for_zones = frozenset(hint.name for hint in endpoint.hints.forZones)
        for number in numbers:
            # Addresses of one endpoint are interchangeable: consumers use the first (Endpoint.addresses).
            backend = Backend(endpoint.addresses[0], number, _pod(endpoint.targetRef), endpoint.nodeName)
            yield Endpoint(backend, ready, serving, conditions.terminating, for_nodes, for_zones)


def _from_endpoints(endpoints: Endpoints, port: ServicePort, include_unready: bool) -> list[Endpoint]:
    candidates = []
    for subset in endpoints.subsets:
        numbers = [
            subset_port.port for subset_port in subset.ports if _serves(subset_port, port) and is_port(subset_port.port)
        ]
        for ready, addresses in ((True, subset.addresses), (include_unready, subset.notReadyAddresses)):
            for address in filter(lambda entry: is_ip(entry.ip), addresses):
                pod = _pod(address.targetRef)
                node = address.nodeName
                candidates += [Endpoint(Backend(address.ip, n, pod, node), ready, ready, False) for n in numbers]
    return candidates


def _serves(endpoint_port: EndpointPort | SliceEndpointPort, port: ServicePort) -> bool:
    """Return whether an endpoint port has the same name and protocol as a Service port."""
    same_protocol = (endpoint_port.protocol or "TCP") == (port.protocol or "TCP")
    return same_protocol and endpoint_port.name == port.name


def _pod(reference: ObjectReference) -> str:
    return f"{reference.namespace}/{reference.name}" if reference.kind == "Pod" else ""


def policy_of(service: Service) -> Policy:
    """Return the load balancing policy that the Service requests. An unknown policy is ignored."""
    try:
        policy = Policy(service.metadata.annotations.get(POLICY_ANNOTATION, Policy.ROUND_ROBIN))
    except ValueError:
        return Policy.ROUND_ROBIN
    return Policy.ROUND_ROBIN if policy is Policy.IN_ORDER else policy  # the pods of a Service have no order


def affinity_of(service: Service) -> int:
    """Return the Service's session affinity timeout in seconds, or 0 if it has no session affinity."""
    if service.spec.sessionAffinity != "ClientIP":
        return 0
    return service.spec.sessionAffinityConfig.clientIP.timeoutSeconds or AFFINITY_S_DEFAULT
