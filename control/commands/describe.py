"""Builds the output of ``describe``: an object, its related objects and its events."""

import time
from typing import TYPE_CHECKING, Any

from knarr.control.api import errors
from knarr.control.api.describers.ingress import backends_of
from knarr.control.api.formats.selectors import selector_of
from knarr.control.api.kind import Kind, load
from knarr.control.api.kinds import by_name
from knarr.control.api.storage.claims import used_by
from knarr.control.commands.events import events_about
from knarr.control.commands.listing import list_all, run_inline
from knarr.protos.k8s import coordination_v1_pb2 as coordination
from knarr.protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from knarr.control.api.describers.common import Lines
    from knarr.control.api.meta import ApiObject
    from knarr.control.client import Client
    from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice
    from knarr.protos.k8s.networking_v1_pb2 import Ingress

NODE_LEASES = "kube-node-lease"


async def describe_object(
    client: Client, kind: Kind, obj: ApiObject, with_events: bool, run: Callable[..., Awaitable[Any]] = run_inline
) -> Lines:
    """Fetch an object's events and related objects, and return the lines that ``ctl describe`` prints."""
    events = await events_about(client, obj, kind.kind) if with_events else None
    related = await _RELATED[kind.resource](client, obj) if kind.resource in _RELATED else ()
    lines: Lines = await run(load(kind.description), obj, *related, events, time.time())
    return lines


async def _slices(client: Client, service: str, namespace: str) -> list[EndpointSlice]:
    return await list_all(client, by_name("endpointslices"), namespace, f"kubernetes.io/service-name={service}")


async def _of_service(client: Client, obj: core.Service) -> Sequence[object]:
    return [await _slices(client, obj.metadata.name, obj.metadata.namespace)]


async def _of_ingress(client: Client, obj: Ingress) -> Sequence[object]:
    namespace = obj.metadata.namespace
    backends: dict[str, tuple[Any, Sequence[Any]] | None] = {}
    for name in {backend.service.name for backend in backends_of(obj) if backend.HasField("service")}:
        service = await _get_or_none(client, core.Service, name, namespace)
        backends[name] = (service, await _slices(client, name, namespace)) if service else None
    return [backends]


async def _of_node(client: Client, obj: core.Node) -> Sequence[object]:
    lease = await _get_or_none(client, coordination.Lease, obj.metadata.name, NODE_LEASES)
    pods = await list_all(client, by_name("pods"), "", field_selector=f"spec.nodeName={obj.metadata.name}")
    return [lease, [pod for pod in pods if pod.status.phase not in ("Succeeded", "Failed")]]


async def _of_namespace(client: Client, obj: core.Namespace) -> Sequence[object]:
    return [await list_all(client, by_name(kind), obj.metadata.name) for kind in ("resourcequotas", "limitranges")]


async def _owned_pods(client: Client, obj: ApiObject) -> Sequence[object]:
    return [await _list_owned(client, obj, "pods")]


async def _owned_replica_sets(client: Client, obj: ApiObject) -> Sequence[object]:
    return [await _list_owned(client, obj, "replicasets")]


async def _list_owned(client: Client, obj: ApiObject, plural: str) -> list[Any]:
    objects = await list_all(client, by_name(plural), obj.metadata.namespace, selector_of(obj) or "")
    return [child for child in objects if any(o.uid == obj.metadata.uid for o in child.metadata.ownerReferences)]


async def _of_claim(client: Client, obj: core.PersistentVolumeClaim) -> Sequence[object]:
    pods = await list_all(client, by_name("pods"), obj.metadata.namespace)
    return [[pod for pod in pods if obj.metadata.name in used_by(pod)]]


async def _get_or_none[RelatedT: (core.Service, coordination.Lease)](
    client: Client, message: type[RelatedT], name: str, namespace: str
) -> RelatedT | None:
    try:
        return await client.get(message, name, namespace=namespace)
    except errors.NotFound:
        return None


_RELATED: dict[str, Callable[[Client, Any], Awaitable[Sequence[Any]]]] = {
    "services": _of_service,
    "ingresses.networking.k8s.io": _of_ingress,
    "nodes": _of_node,
    "namespaces": _of_namespace,
    "replicationcontrollers": _owned_pods,
    "replicasets.apps": _owned_pods,
    "deployments.apps": _owned_replica_sets,
    "statefulsets.apps": _owned_pods,
    "daemonsets.apps": _owned_pods,
    "persistentvolumeclaims": _of_claim,
}
"""Maps a resource to the function that fetches the related objects shown by ``ctl describe``."""
