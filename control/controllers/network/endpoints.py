"""The Endpoints controller: lists the addresses of the pods that back each service. ``desired_subsets`` is pure."""

import logging
from collections.abc import Iterable

from knarr.control.api import meta
from knarr.control.api.formats.selectors import from_labels
from knarr.control.client import errors
from knarr.control.controllers.controller import Controller, Environment
from knarr.control.controllers.indexers import list_selected
from knarr.control.controllers.network.subsets import repack
from knarr.control.controllers.network.target_ports import Ports, ports_of, serves
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)

HEADLESS = "service.kubernetes.io/headless"
MANAGED_BY, MANAGER = "endpoints.kubernetes.io/managed-by", "endpoint-controller"
"""The label key and value that mark Endpoints as created by this controller."""


def desired_subsets(service: core.Service, pods: Iterable[core.Pod]) -> list[core.EndpointSubset]:
    """Build a Service's endpoint subsets, in a deterministic order.

    Unless ``publishNotReadyAddresses`` is set, terminating pods are omitted and unready pods are listed as not ready.
    Pods that have none of the Service's target ports are omitted.
    """
    groups: dict[Ports, list[core.Pod]] = {}
    for pod in pods:
        is_listed = serves(pod) and (service.spec.publishNotReadyAddresses or not meta.is_deleting(pod))
        if is_listed and ((ports := ports_of(service, pod)) or not service.spec.ports):
            groups.setdefault(ports, []).append(pod)
    subsets = [_subset(service, ports, members) for ports, members in groups.items()]
    return repack(subsets) if len(subsets) > 1 else subsets


def _subset(service: core.Service, ports: Ports, pods: list[core.Pod]) -> core.EndpointSubset:
    subset = core.EndpointSubset()
    for pod in sorted(pods, key=lambda p: (p.status.podIP, p.metadata.uid)):
        ready = service.spec.publishNotReadyAddresses or meta.pod_is_ready(pod)
        address = (subset.addresses if ready else subset.notReadyAddresses).add(ip=pod.status.podIP)
        if pod.spec.nodeName:
            address.nodeName = pod.spec.nodeName
        if pod.spec.hostname and pod.spec.subdomain == service.metadata.name:
            address.hostname = pod.spec.hostname
        address.targetRef.kind = "Pod"
        address.targetRef.namespace = pod.metadata.namespace
        address.targetRef.name = pod.metadata.name
        address.targetRef.uid = pod.metadata.uid
    for name, protocol, number, app in ports:
        port = subset.ports.add(port=number, protocol=protocol)
        if name:
            port.name = name
        if app:
            port.appProtocol = app
    return subset


def desired_endpoints(service: core.Service, pods: Iterable[core.Pod]) -> core.Endpoints:
    """The Endpoints object of ``service``."""
    endpoints = core.Endpoints(subsets=desired_subsets(service, pods))
    endpoints.metadata.name, endpoints.metadata.namespace = service.metadata.name, service.metadata.namespace
    endpoints.metadata.labels.update(service.metadata.labels)
    if service.spec.clusterIP == "None":
        endpoints.metadata.labels[HEADLESS] = ""
    endpoints.metadata.labels[MANAGED_BY] = MANAGER
    return endpoints


class EndpointsController(Controller):
    """Maintains an Endpoints object for each Service that has a selector.

    When a Service is deleted, its Endpoints are deleted too, even if a user created them.
    """

    name = "endpoints"

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self.services = env.informer(core.Service)
        self.pods = env.informer(core.Pod)
        self.endpoints = env.informer(core.Endpoints)
        self._deleted: set[str] = set()
        """The keys of deleted services whose Endpoints still exist."""
        self.services.add_handler(self._service_changed)
        self.endpoints.add_handler(self.enqueue_object)
        self.pods.add_handler(env.services_of_pods(self.queue.add))

    def _service_changed(self, old: core.Service | None, new: core.Service | None) -> None:
        if old is not None and new is None:
            self._deleted.add(meta.key(old))
        self.enqueue_object(old, new)

    async def sync(self, key: str) -> None:
        """Bring the Endpoints of service ``key`` up to date."""
        service = self.services.get(key)
        current = self.endpoints.get(key)
        if service is None:
            if current is not None and (key in self._deleted or current.metadata.labels.get(MANAGED_BY) == MANAGER):
                await self._remove(key, current)
            self._deleted.discard(key)
        elif service.spec.selector and service.spec.type != "ExternalName":
            pods = list_selected(self.pods, service.metadata.namespace, from_labels(service.spec.selector))
            await self._write(desired_endpoints(service, pods), current)

    async def _write(self, desired: core.Endpoints, current: core.Endpoints | None) -> None:
        if current is None:
            await self.create(desired)
            return
        same = list(current.subsets) == list(desired.subsets) and current.metadata.labels == desired.metadata.labels
        if not same:
            updated = meta.copy_of(current)
            del updated.subsets[:]
            updated.subsets.extend(desired.subsets)
            updated.metadata.labels.clear()
            updated.metadata.labels.update(desired.metadata.labels)
            await self.client.update(updated)

    async def _remove(self, key: str, current: core.Endpoints) -> None:
        namespace, name = meta.split_key(key)
        try:
            await self.client.delete(core.Endpoints, name, namespace=namespace, uid=current.metadata.uid)
        except errors.NotFound, errors.Conflict:
            log.debug("endpoints already gone", extra={"endpoints": key})
