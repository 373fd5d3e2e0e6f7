"""The EndpointSlice controller: lists the pods that back each service, at most a hundred per slice.

A changed pod rewrites one slice, not the whole list. ``plan_slices`` is pure. It leaves endpoints in the slices they
are in, so one pod's change costs one write (Kubernetes' EndpointSlice controller, KEP-752).
"""

import logging
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from knarr.control.api import meta
from knarr.control.api.formats.selectors import from_labels
from knarr.control.client import errors
from knarr.control.controllers.controller import Controller, Environment
from knarr.control.controllers.indexers import list_selected
from knarr.control.controllers.network.target_ports import Ports, ports_of, serves
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import discovery_v1_pb2 as discovery

log = logging.getLogger(__name__)

SERVICE_NAME = "kubernetes.io/service-name"
MANAGED_BY = "endpointslice.kubernetes.io/managed-by"
MANAGER = "endpointslice-controller.k8s.io"
HEADLESS = "service.kubernetes.io/headless"
ZONE = "topology.kubernetes.io/zone"
ENDPOINTS_MAX = 100
TOPOLOGY_AWARE = ("PreferClose", "PreferSameZone", "PreferSameNode")
"""The values of ``spec.trafficDistribution`` for which endpoints get topology hints."""


@dataclass
class Plan:
    """The EndpointSlices to create, update and delete."""

    create: list[discovery.EndpointSlice] = field(default_factory=list)
    update: list[discovery.EndpointSlice] = field(default_factory=list)
    delete: list[discovery.EndpointSlice] = field(default_factory=list)


def endpoint_of(service: core.Service, pod: core.Pod, zone: str = "") -> discovery.Endpoint:
    """The endpoint of one pod. Terminating pods stay listed, because they may serve until they are gone."""
    ready = meta.pod_is_ready(pod)
    terminating = meta.is_deleting(pod)
    endpoint = discovery.Endpoint(addresses=[pod.status.podIP])
    endpoint.conditions.serving = ready
    endpoint.conditions.terminating = terminating
    endpoint.conditions.ready = service.spec.publishNotReadyAddresses or (ready and not terminating)
    if pod.spec.nodeName:
        endpoint.nodeName = pod.spec.nodeName
    if zone:
        endpoint.zone = zone
    if endpoint.conditions.ready and (distribution := service.spec.trafficDistribution) in TOPOLOGY_AWARE:
        if zone:
            endpoint.hints.forZones.add(name=zone)
        if distribution == "PreferSameNode":
            endpoint.hints.forNodes.add(name=pod.spec.nodeName)
    if pod.spec.hostname and pod.spec.subdomain == service.metadata.name:
        endpoint.hostname = pod.spec.hostname
    endpoint.targetRef.kind = "Pod"
    endpoint.targetRef.namespace = pod.metadata.namespace
    endpoint.targetRef.name = pod.metadata.name
    endpoint.targetRef.uid = pod.metadata.uid
    return endpoint


def plan_slices(
    service: core.Service, pods: Iterable[core.Pod], slices: Sequence[discovery.EndpointSlice], zones: dict[str, str]
) -> Plan:
    """Plan the EndpointSlice writes for a Service's current pods. ``zones`` maps node names to zones."""
    desired: dict[tuple[str, Ports], dict[str, discovery.Endpoint]] = {}
    for pod in sorted((pod for pod in pods if serves(pod)), key=lambda p: p.metadata.name):
        family = "IPv6" if ":" in pod.status.podIP else "IPv4"
        group = desired.setdefault((family, ports_of(service, pod)), {})
        group[pod.metadata.uid] = endpoint_of(service, pod, zones.get(pod.spec.nodeName, ""))
    if not desired:  # clients that look for the service's slices find an empty one
        desired[_family(service), ()] = {}
    plan = Plan()
    existing: dict[tuple[str, Ports], list[discovery.EndpointSlice]] = {}
    for item in sorted(slices, key=lambda s: s.metadata.name):
        existing.setdefault((item.addressType, _ports_in(item)), []).append(item)
    for group_key in sorted({*desired, *existing}):
        _plan_group(service, group_key, desired.get(group_key), existing.get(group_key, []), plan)
    return _reuse(plan)


def _reuse(plan: Plan) -> Plan:
    """Merge pairs of slice deletions and creations into updates, so that clients see each replacement atomically."""
    for old in list(plan.delete):
        new = next((candidate for candidate in plan.create if candidate.addressType == old.addressType), None)
        if new is not None:
            plan.create.remove(new)
            plan.delete.remove(old)
            changed = discovery.EndpointSlice()
            changed.CopyFrom(new)
            changed.metadata.CopyFrom(old.metadata)
            changed.metadata.labels.clear()
            changed.metadata.labels.update(new.metadata.labels)
            plan.update.append(changed)
    return plan


def _family(service: core.Service) -> str:
    return service.spec.ipFamilies[0] if service.spec.ipFamilies else "IPv4"


def _plan_group(
    service: core.Service,
    group_key: tuple[str, Ports],
    desired: dict[str, discovery.Endpoint] | None,
    slices: list[discovery.EndpointSlice],
    plan: Plan,
) -> None:
    """Plan the slices for one address family and set of ports.

    Existing endpoints stay in their slices, and new endpoints fill free space before new slices are created. If
    ``desired`` is None, all slices are deleted. If it is empty, one empty slice remains.
    """
    unplaced = dict(desired or {})
    contents: list[list[discovery.Endpoint]] = []
    for item in slices:
        uids = [endpoint.targetRef.uid for endpoint in item.endpoints]
        contents.append([unplaced.pop(uid) for uid in uids if uid in unplaced])
    fresh = list(unplaced.values())
    for entries in contents:
        capacity = ENDPOINTS_MAX - len(entries)
        entries.extend(fresh[:capacity])
        fresh = fresh[capacity:]
    is_placeholder = desired is not None and not desired
    if is_placeholder and not slices:
        plan.create.append(_slice(service, group_key, [], None))
    for item, entries in zip(slices, contents, strict=True):
        if not entries and not (is_placeholder and item is slices[0]):
            plan.delete.append(item)
        else:
            updated = _slice(service, group_key, entries, item)
            if updated != item:
                plan.update.append(updated)
    for start in range(0, len(fresh), ENDPOINTS_MAX):
        plan.create.append(_slice(service, group_key, fresh[start : start + ENDPOINTS_MAX], None))


def _slice(
    service: core.Service,
    group_key: tuple[str, Ports],
    endpoints: list[discovery.Endpoint],
    current: discovery.EndpointSlice | None,
) -> discovery.EndpointSlice:
    family, ports = group_key
    result = discovery.EndpointSlice()
    if current is not None:
        result.metadata.CopyFrom(current.metadata)
        result.metadata.labels.clear()
    else:
        result.metadata.generateName = f"{service.metadata.name}-"
        result.metadata.namespace = service.metadata.namespace
        result.metadata.ownerReferences.append(meta.owner_reference(service))
    result.metadata.labels.update({**service.metadata.labels, SERVICE_NAME: service.metadata.name, MANAGED_BY: MANAGER})
    if service.spec.clusterIP == "None":
        result.metadata.labels[HEADLESS] = ""
    result.addressType = family
    result.endpoints.extend(endpoints)
    for name, protocol, number, app in ports:
        port = result.ports.add(name=name, protocol=protocol, port=number)
        if app:
            port.appProtocol = app
    return result


def _ports_in(item: discovery.EndpointSlice) -> Ports:
    return tuple(sorted((port.name, port.protocol, port.port, port.appProtocol) for port in item.ports))


class EndpointSliceController(Controller):
    """Manages the EndpointSlices of every Service that has a selector.

    The garbage collector removes the slices when their Service is deleted.
    """

    name = "endpointslices"

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self.services = env.informer(core.Service)
        self.slices = env.informer(discovery.EndpointSlice)
        self.nodes = env.informer(core.Node)
        self.pods = env.informer(core.Pod)
        self.slices.add_index("service", _service_key)
        self.services.add_handler(self.enqueue_object)
        self.slices.add_handler(self._slice_changed)
        self.pods.add_handler(env.services_of_pods(self.queue.add))

    def _slice_changed(self, old: discovery.EndpointSlice | None, new: discovery.EndpointSlice | None) -> None:
        for key in {key for item in (old, new) if item is not None for key in _service_key(item)}:
            self.queue.add(key)

    async def sync(self, key: str) -> None:
        """Bring the slices of service ``key`` up to date."""
        service = self.services.get(key)
        slices = self.slices.by_index("service", key)
        if service is None or meta.is_deleting(service):
            return
        if not service.spec.selector or service.spec.type == "ExternalName":
            return
        pods = list_selected(self.pods, service.metadata.namespace, from_labels(service.spec.selector))
        nodes = filter(None, map(self.nodes.get, {pod.spec.nodeName for pod in pods}))
        zones = {node.metadata.name: node.metadata.labels.get(ZONE, "") for node in nodes}
        owned = [item for item in slices if meta.is_controlled_by(item, service)]
        plan = plan_slices(service, pods, owned, zones)
        # The other slices were left by an earlier Service of the same name.
        plan.delete.extend(item for item in slices if not meta.is_controlled_by(item, service))
        await execute(self, plan)


async def execute(controller: Controller, plan: Plan) -> None:
    """Create, update and delete the slices in the plan. Raises ApiError."""
    for item in plan.create:
        await controller.create(item)
    for item in plan.update:
        await controller.client.update(item)
    for item in plan.delete:
        name = item.metadata.name
        namespace = item.metadata.namespace
        uid = item.metadata.uid
        try:
            await controller.client.delete(discovery.EndpointSlice, name, namespace=namespace, uid=uid)
        except errors.NotFound:
            log.debug("endpoint slice already gone", extra={"slice": meta.key(item)})


def _service_key(item: discovery.EndpointSlice) -> list[str]:
    name = item.metadata.labels.get(SERVICE_NAME, "")
    is_managed = item.metadata.labels.get(MANAGED_BY) == MANAGER
    return [f"{item.metadata.namespace}/{name}"] if name and is_managed else []
