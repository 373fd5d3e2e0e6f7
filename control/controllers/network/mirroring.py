"""The mirroring controller: copies user-managed Endpoints into EndpointSlices, where clients look up backends.

Only services without a selector have such Endpoints; ``endpoints.py`` manages those of the others.
``desired_slices`` and ``plan`` are pure.
"""

from collections.abc import Iterable, Iterator, Sequence

from knarr.control.api import meta
from knarr.control.controllers.controller import Controller, Environment
from knarr.control.controllers.network.endpointslices import MANAGED_BY, SERVICE_NAME, Plan, execute
from knarr.control.controllers.network.subsets import repack
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import discovery_v1_pb2 as discovery

MIRROR = "endpointslicemirroring-controller.k8s.io"
SKIP = "endpointslice.kubernetes.io/skip-mirror"
LEADER = "control-plane.alpha.kubernetes.io/leader"
"""The annotation on Endpoints objects that older programs use as leader election locks."""
NOT_COPIED = ("endpoints.kubernetes.io/last-change-trigger-time", "kubectl.kubernetes.io/last-applied-configuration")
ENDPOINTS_MAX = 1000
"""The maximum number of endpoints in a slice."""


def is_mirrored(service: core.Service | None, endpoints: core.Endpoints | None) -> bool:
    """Return whether a Service's Endpoints should be mirrored to EndpointSlices."""
    if service is None or endpoints is None or service.spec.selector:
        return False
    return endpoints.metadata.labels.get(SKIP) != "true" and LEADER not in endpoints.metadata.annotations


def desired_slices(endpoints: core.Endpoints) -> list[discovery.EndpointSlice]:
    """The slices for user-managed Endpoints: one for each address family and set of ports."""
    slices: dict[tuple[str, bytes], discovery.EndpointSlice] = {}
    for subset in repack(endpoints.subsets):
        for endpoint in _endpoints_in(subset):
            family = "IPv6" if ":" in endpoint.addresses[0] else "IPv4"
            new_slice = _slice(endpoints, family, subset.ports)
            group_slice = slices.setdefault(_group(new_slice), new_slice)
            if len(group_slice.endpoints) < ENDPOINTS_MAX:
                group_slice.endpoints.append(endpoint)
    return list(slices.values())


def _endpoints_in(subset: core.EndpointSubset) -> Iterator[discovery.Endpoint]:
    for ready, addresses in ((True, subset.addresses), (False, subset.notReadyAddresses)):
        for address in addresses:
            endpoint = discovery.Endpoint(addresses=[address.ip], conditions={"ready": ready})
            if address.nodeName:
                endpoint.nodeName = address.nodeName
            if address.hostname:
                endpoint.hostname = address.hostname
            if address.HasField("targetRef"):
                endpoint.targetRef.CopyFrom(address.targetRef)
            yield endpoint


def _slice(endpoints: core.Endpoints, family: str, ports: Iterable[core.EndpointPort]) -> discovery.EndpointSlice:
    metadata = endpoints.metadata
    endpoint_slice = discovery.EndpointSlice(addressType=family)
    endpoint_slice.metadata.generateName = f"{metadata.name}-"
    endpoint_slice.metadata.namespace = metadata.namespace
    endpoint_slice.metadata.ownerReferences.append(meta.owner_reference(endpoints))
    endpoint_slice.metadata.labels.update({**metadata.labels, SERVICE_NAME: metadata.name, MANAGED_BY: MIRROR})
    endpoint_slice.metadata.annotations.update(
        {name: value for name, value in metadata.annotations.items() if name not in NOT_COPIED}
    )
    for port in ports:
        copy = endpoint_slice.ports.add(name=port.name, protocol=port.protocol or "TCP", port=port.port)
        if port.appProtocol:
            copy.appProtocol = port.appProtocol
    return endpoint_slice


def _group(item: discovery.EndpointSlice) -> tuple[str, bytes]:
    """The address type and ports that the endpoints of a slice have in common."""
    return item.addressType, b"".join(sorted(port.SerializeToString(deterministic=True) for port in item.ports))


def plan(desired: Iterable[discovery.EndpointSlice], current: Sequence[discovery.EndpointSlice]) -> Plan:
    """Plan the writes that turn the ``current`` slices into the ``desired`` ones."""
    left = list(current)
    result = Plan()
    for item in desired:
        existing = next((candidate for candidate in left if _group(candidate) == _group(item)), None)
        if existing is None:
            result.create.append(item)
            continue
        left.remove(existing)
        updated = meta.copy_of(item)
        updated.metadata.CopyFrom(existing.metadata)
        for name in ("labels", "annotations"):
            getattr(updated.metadata, name).clear()
            getattr(updated.metadata, name).update(getattr(item.metadata, name))
        if updated != existing:
            result.update.append(updated)
    result.delete.extend(left)
    return result


class MirroringController(Controller):
    """Mirrors Endpoints to EndpointSlices for each Service that has no selector."""

    name = "endpointslicemirroring"

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self.services = env.informer(core.Service)
        self.endpoints = env.informer(core.Endpoints)
        self.slices = env.informer(discovery.EndpointSlice)
        self.slices.add_index("mirrored", _source)
        self.services.add_handler(self.enqueue_object)
        self.endpoints.add_handler(self.enqueue_object)
        self.slices.add_handler(self._slice_changed)

    def _slice_changed(self, old: discovery.EndpointSlice | None, new: discovery.EndpointSlice | None) -> None:
        for key in {key for item in (old, new) if item is not None for key in _source(item)}:
            self.queue.add(key)

    async def sync(self, key: str) -> None:
        """Update the EndpointSlices that mirror the Endpoints object ``key``."""
        endpoints = self.endpoints.get(key)
        should_mirror = is_mirrored(self.services.get(key), endpoints)
        desired = desired_slices(endpoints) if should_mirror and endpoints is not None else []
        await execute(self, plan(desired, self.slices.by_index("mirrored", key)))


def _source(item: discovery.EndpointSlice) -> list[str]:
    """The key of the Endpoints that a slice is a copy of."""
    is_copy = item.metadata.labels.get(MANAGED_BY) == MIRROR
    return [f"{item.metadata.namespace}/{item.metadata.labels.get(SERVICE_NAME, '')}"] if is_copy else []
