"""Create a cluster's initial objects: namespaces, roles, classes, and the services of the API and of DNS."""

import logging
from collections.abc import Iterable
from typing import Any

from knarr.concurrency.tasks import gather
from knarr.control.api import errors
from knarr.control.api.cluster import default_objects
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import by_message
from knarr.control.api.meta import ApiObject, same_content
from knarr.control.api.pods import priorities
from knarr.control.apiserver.admission.admission import PERMANENT
from knarr.control.apiserver.auth import default_roles
from knarr.control.apiserver.auth.rbac import CLUSTER_ROLES
from knarr.control.apiserver.objects.allocation import SERVICES
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.objects.writes import WriteOptions
from knarr.control.apiserver.requests import default_flows
from knarr.control.apiserver.store.storage import key_of
from knarr.protos.k8s.core_v1_pb2 import Namespace, Service
from knarr.protos.k8s.flowcontrol_v1_pb2 import FlowSchema, PriorityLevelConfiguration
from knarr.protos.k8s.meta_v1_pb2 import ObjectMeta
from knarr.protos.k8s.scheduling_v1_pb2 import PriorityClass

log = logging.getLogger(__name__)

SECURE_PORT = 443
DNS_NUMBER = 10
"""The position of the cluster DNS address in the Service IP range. By convention, it is the tenth address."""


async def bootstrap(
    registry: Registry, port: int, for_pods: tuple[str, int] | None = None, is_standalone: bool = False
) -> None:
    """Create any missing initial objects. It is safe to call this repeatedly. Raises ApiError.

    ``port`` is this server's gRPC port. ``for_pods`` is the host and port at which pods can reach the HTTP API, if any.
    A standalone server omits the objects that only work with nodes.
    """
    await _ensure_all(registry, [Namespace(metadata=ObjectMeta(name=name)) for name in PERMANENT])
    classes: list[ApiObject] = [
        PriorityClass(metadata=ObjectMeta(name=name), value=value) for name, value in priorities.SYSTEM.items()
    ]
    if not is_standalone:
        classes += [default_objects.storage_class(), default_objects.ingress_class()]
    await _ensure_all(registry, [*classes, *default_roles.built_in()])
    for name in default_roles.ROLES:
        await _reconcile_role(registry, name)
    for kind in (PriorityLevelConfiguration, FlowSchema):  # a schema's status reports whether its level exists
        await _ensure_all(registry, [flow for flow in default_flows.built_in() if isinstance(flow, kind)])
    await registry.feed.reach(await registry.revision(), timeout_s=5.0)
    await _ensure(registry, _kubernetes(registry.allocator.first, port))
    if for_pods is not None:
        target = [{"op": "replace", "path": "/spec/ports/0/targetPort", "value": for_pods[1]}]
        await registry.patch(SERVICES, "default", "kubernetes", "json", target)
    if not is_standalone and registry.allocator.network.num_addresses > DNS_NUMBER + 1:
        try:
            await _ensure(registry, default_objects.dns_service(str(registry.allocator.network[DNS_NUMBER])))
        except errors.Invalid as err:  # an older cluster, where another service may have the address
            log.warning("cannot create the service of the cluster DNS", extra={"cause": err.message})


async def _ensure_all(registry: Registry, objects: Iterable[ApiObject]) -> None:
    """Create the missing objects concurrently, so that the store can save them with a single disk sync."""
    await gather([_ensure(registry, obj) for obj in objects])


async def _ensure(registry: Registry, obj: ApiObject) -> None:
    if _cached(registry, by_message(obj), obj.metadata.namespace, obj.metadata.name) is not None:
        return
    try:
        await registry.create(obj)
    except errors.AlreadyExists:
        return


async def _reconcile_role(registry: Registry, name: str) -> None:
    role = _cached(registry, CLUSTER_ROLES, "", name)
    if role is not None and same_content(role, default_roles.reconcile_role(role)):
        return
    await registry.change(CLUSTER_ROLES, "", name, default_roles.reconcile_role, WriteOptions())


def _cached(registry: Registry, kind: Kind, namespace: str, name: str) -> Any | None:
    """Return an object from the watch cache, or None. Checking the cache avoids needless writes after a restart."""
    stored = registry.feed.stored(kind, key_of(kind, namespace, name))
    return stored.obj if stored else None


def _kubernetes(ip: str, port: int) -> Service:
    """The service through which pods find the API. It has no selector, because its endpoints are the apiservers."""
    service = Service()
    service.metadata.name, service.metadata.namespace = "kubernetes", "default"
    service.metadata.labels.update({"component": "apiserver", "provider": "kubernetes"})
    service.spec.clusterIP = ip
    entry = service.spec.ports.add(name="https", port=SECURE_PORT, protocol="TCP")
    entry.targetPort.intVal = port
    return service
