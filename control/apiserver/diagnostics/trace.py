"""Builds the trace of a pod from the journal of writes and the kubelet's calls to the runtime."""

from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from typing import Any

from knarr.control.api import errors
from knarr.control.api.cluster.events import FIRST_CONNECTION
from knarr.control.api.kinds import UnknownKind, by_name
from knarr.control.api.meta import ApiObject
from knarr.control.apiserver.auth.authorization import is_allowed
from knarr.control.apiserver.diagnostics import snapshots
from knarr.control.apiserver.diagnostics.history import history
from knarr.control.apiserver.identity import User
from knarr.control.apiserver.objects.pods import PODS
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.requests.request import Attributes
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.endpoints import selected_pods
from knarr.control.insight.object_health import pods_of
from knarr.control.insight.timeline import seconds, text, timeline
from knarr.protos.k8s.core_v1_pb2 import Endpoints, Pod, Service
from knarr.protos.knarr import insight_pb2 as pb

ENDPOINTS = by_name("endpoints")
NODES = by_name("nodes")
CAUSE_S = 60.0
"""The maximum time, in seconds, between a write to an owner and a pod's creation for the write to count as the cause.
"""
SERVICES_MAX = 5


def pod_of(registry: Registry, user: User, obj: ApiObject) -> pb.ObjectRef:
    """The newest pod of a workload. Raises BadRequest."""
    cluster = snapshots.current_snapshot(registry, user)
    pods = pods_of(obj, cluster)
    if not pods:
        raise errors.BadRequest(f"{obj.metadata.name} has no pod to trace: specify a pod")
    newest = max(pods, key=lambda pod: pod.metadata.creationTimestamp.seconds)
    return pb.ObjectRef(api_version="v1", kind="Pod", namespace=newest.metadata.namespace, name=newest.metadata.name)


async def trace_pod(registry: Registry, user: User, ref: pb.ObjectRef) -> pb.TraceResponse:
    """Return the timeline of a pod, which may already be deleted. Raises NotFound."""
    past = await history(registry, PODS, pb.HistoryRequest(object=ref, with_objects=True))
    versions = past.versions[::-1]
    first = next((at for at in reversed(range(len(versions))) if versions[at].verb == "create"), 0)
    versions = versions[first:]  # not those of former pods of this name
    pod = PODS.message.FromString(versions[-1].content.value)
    response = pb.TraceResponse(trace_id=pod.metadata.uid.replace("-", ""))
    calls = await _calls(registry, pod, response)
    events = snapshots.current_snapshot(registry, user).events(pod)
    causes = await _causes(registry, user, pod, seconds(versions[0].time)) if versions[0].time else []
    served = [version async for version in _endpoint_writes(registry, user, pod, int(versions[0].resource_version))]
    response.spans.extend(timeline(causes, versions, calls, served, _first_connection(events)))
    if causes and causes[0].trace_id:
        response.trace_id = causes[0].trace_id
    return response


async def _calls(registry: Registry, pod: Pod, response: pb.TraceResponse) -> Sequence[pb.Span]:
    if not pod.spec.nodeName:
        return ()
    try:
        node = await registry.get(NODES, "", pod.spec.nodeName)
        return await registry.spans(node, pod.metadata.uid)
    except errors.ApiError as err:
        response.missing.append(f"kubelet of {pod.spec.nodeName}: {err.message}")
        return ()


def _first_connection(events: Iterable[Any]) -> Iterator[pb.Span]:
    """Yield a trace span for each event that reports a proxy's first connection to the pod."""
    for event in events:
        if event.reason == FIRST_CONNECTION:
            begin = text(event.eventTime.seconds + event.eventTime.nanos / 1e9)
            yield pb.Span(service="proxy", name="makes the first connection to it", begin=begin)


async def _causes(
    registry: Registry, user: User, obj: ApiObject, time_s: float, seen: tuple[str, ...] = ()
) -> list[pb.Version]:
    """Return each owner's last write before ``obj`` was created, starting with the top-level owner."""
    owner = next((owner for owner in obj.metadata.ownerReferences if owner.controller), None)
    if owner is None or owner.uid in seen:  # owner references can form a cycle
        return []
    try:
        kind = registry.feed.kinds.by_kind(owner.apiVersion, owner.kind)
    except UnknownKind:  # for example, the owner's CRD has been deleted
        return []
    namespace = obj.metadata.namespace
    if not is_allowed(user, Attributes.of("get", kind, namespace, owner.name), registry.feed):
        return []
    ref = pb.ObjectRef(api_version=owner.apiVersion, kind=owner.kind, namespace=namespace, name=owner.name)
    try:
        past = await history(registry, kind, pb.HistoryRequest(object=ref, with_objects=True))
    except errors.NotFound:
        return []
    before = [version for version in past.versions if version.time and seconds(version.time) <= time_s]
    cause = next(
        (version for version in before if any(not change.startswith("status") for change in version.changes)), None
    )
    if cause is None or time_s - seconds(cause.time) > CAUSE_S:
        return []
    owner_object = kind.message.FromString(cause.content.value)
    return [*await _causes(registry, user, owner_object, seconds(cause.time), (*seen, owner.uid)), cause]


async def _endpoint_writes(registry: Registry, user: User, pod: Pod, since: int) -> AsyncIterator[pb.Version]:
    """For each of a pod's Services, yield the first version of the Endpoints that contained the pod's address."""
    cluster = snapshots.current_snapshot(registry, user)
    services = [s for s in cluster.list("services", pod.metadata.namespace) if pod.metadata.name in _names(s, cluster)]
    for service in services[:SERVICES_MAX]:
        past, _ = await registry.past(ENDPOINTS, service.metadata.namespace, service.metadata.name)
        later = (entry for entry in past if entry.revision > since and entry.stored is not None)
        hit = next((entry.revision for entry in later if _has(entry.stored.obj, pod.metadata.uid)), 0)  # type: ignore[union-attr]
        if journal_entry := (await registry.journal.of([hit])).get(hit):
            ref = pb.ObjectRef(api_version="v1", kind="Service", name=service.metadata.name)
            yield pb.Version(object=ref, time=text(journal_entry.time_s))


def _names(service: Service, cluster: ClusterView) -> Iterator[str]:
    return (pod.metadata.name for pod in selected_pods(service, cluster))


def _has(endpoints: Endpoints, uid: str) -> bool:
    return any(address.targetRef.uid == uid for subset in endpoints.subsets for address in subset.addresses)
