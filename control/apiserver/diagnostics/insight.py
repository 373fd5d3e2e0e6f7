"""The diagnostic RPCs of protos/knarr/insight.proto, shared by the gRPC and HTTP APIs.

Responses contain only objects that the caller may read. The code for explanations is imported on first use, because it
imports much of the scheduler and the controllers.
"""

from typing import TYPE_CHECKING

from knarr.concurrency.offload import compute
from knarr.control.api import errors
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import UnknownKind, stored_kind
from knarr.control.apiserver.auth.authorization import authorize, is_allowed
from knarr.control.apiserver.diagnostics import history
from knarr.control.apiserver.identity import AUTHENTICATED, User
from knarr.control.apiserver.objects.reader import FRESH_S
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.requests.request import Attributes
from knarr.protos.k8s.core_v1_pb2 import Pod
from knarr.protos.knarr import insight_pb2 as pb
lazy from knarr.control.apiserver.auth.explain_access import why_access
lazy from knarr.control.apiserver.diagnostics import snapshots
lazy from knarr.control.apiserver.diagnostics.node_queries import explain_with_node_data
lazy from knarr.control.apiserver.diagnostics.trace import pod_of, trace_pod
lazy from knarr.control.apiserver.objects.pods import PODS
lazy from knarr.control.insight.deleted import why_deleted
lazy from knarr.control.insight.overview import overview
lazy from knarr.control.insight.tree import tree as grow
lazy from knarr.control.insight.why import why as explain

if TYPE_CHECKING:
    from knarr.control.insight.cluster_view import ClusterView


async def moment(registry: Registry, user: User, request: pb.MomentRequest) -> pb.Moment:
    """The store's revision at a point in time."""
    return await history.moment(registry, request)


async def versions(registry: Registry, user: User, request: pb.HistoryRequest) -> pb.HistoryResponse:
    """The versions of one object."""
    kind = _require_readable(registry, user, request.object)
    return await history.history(registry, kind, request)


async def writes(registry: Registry, user: User, request: pb.ChangesRequest) -> pb.ChangesResponse:
    """The most recent writes of all objects."""

    def can_read(kind: Kind, namespace: str) -> bool:
        return is_allowed(user, Attributes.of("list", kind, namespace), registry.feed)

    return await history.writes(registry, request, can_read)


async def why(registry: Registry, user: User, request: pb.WhyRequest) -> pb.WhyResponse:
    """Explain the state of an object, or why a user may not do something."""
    if request.verb:
        return _access(registry, user, request)
    namespace, name = request.object.namespace, request.object.name
    if not name:
        return await _problems(registry, user, request)
    kind = _require_readable(registry, user, request.object)
    await registry.feed.reach(await registry.revision(), FRESH_S)
    try:
        obj = await registry.get(kind, namespace, name)
    except errors.NotFound:
        past = await history.history(registry, kind, pb.HistoryRequest(object=request.object, with_objects=True))
        last = kind.message.FromString(past.versions[0].content.value)
        return await compute(lambda: why_deleted(last, past.versions, snapshots.current_snapshot(registry, user)))
    at_scheduling = (
        await _state_at_scheduling(registry, user, obj) if kind.native == "Pod" and obj.spec.nodeName else None
    )
    namespaced = [stored.resource for stored in registry.feed.kinds.stored() if stored.namespaced]
    return await explain_with_node_data(
        registry, user, lambda cluster: explain(obj, cluster, at_scheduling, namespaced), request.passive
    )


async def _problems(registry: Registry, user: User, request: pb.WhyRequest) -> pb.WhyResponse:
    """List the problems in a namespace. If the request specifies a kind, list only the problems of that kind."""
    ref = request.object
    kind = _kind(registry, ref) if ref.kind else PODS
    namespace = ref.namespace if kind.namespaced else ""
    plural = kind.resource if ref.kind else ""
    authorize(user, Attributes.of("list", kind, namespace), registry.feed)
    if stored_kind(kind) not in registry.feed.kinds.stored():
        raise errors.BadRequest(f"{kind.resource} are not stored, so they have no problems to list")
    await registry.feed.reach(await registry.revision(), FRESH_S)
    return await explain_with_node_data(
        registry,
        user,
        lambda cluster: overview(cluster, namespace, plural, request.with_other_namespaces),
        request.passive,
    )


async def _state_at_scheduling(registry: Registry, user: User, pod: Pod) -> ClusterView | None:
    """The cluster state at the time when the scheduler chose the pod's node."""
    past, oldest = await registry.past(PODS, pod.metadata.namespace, pod.metadata.name)
    placed = next((at for at, entry in enumerate(past) if entry.stored and entry.stored.obj.spec.nodeName), 0)
    if placed == 0 or past[placed].revision <= oldest:
        return None
    return await snapshots.past_snapshot(
        registry, user, past[placed].revision - 1, pod.metadata.creationTimestamp.seconds, pod.metadata.namespace
    )


def _access(registry: Registry, user: User, request: pb.WhyRequest) -> pb.WhyResponse:
    feed = registry.feed
    ref = request.object
    caller = user.asker or user
    if request.user:
        authorize(user, Attributes("create", "subjectaccessreviews", "authorization.k8s.io", "", ""), feed)
        user = User(request.user, (*request.groups, AUTHENTICATED))
    kind = _kind(registry, ref)
    attributes = Attributes.of(request.verb, kind, ref.namespace, ref.name, request.subresource)
    can_read_roles = is_allowed(caller, Attributes("list", "clusterroles", "rbac.authorization.k8s.io", ""), feed)
    return why_access(user, attributes, feed, can_read_roles)


async def tree(registry: Registry, user: User, request: pb.TreeRequest) -> pb.TreeResponse:
    """Return the tree of owned and related objects for ``ctl tree``."""
    kind = _require_readable(registry, user, request.object)
    await registry.feed.reach(await registry.revision(), FRESH_S)
    obj = await registry.get(kind, request.object.namespace, request.object.name)
    kinds = [stored.resource for stored in registry.feed.kinds.stored() if stored.native not in ("Event", "Lease")]
    return await compute(lambda: pb.TreeResponse(root=grow(obj, snapshots.current_snapshot(registry, user), kinds)))


async def trace(registry: Registry, user: User, request: pb.TraceRequest) -> pb.TraceResponse:
    """Return the trace of a pod, or of a workload's newest pod."""
    kind = _require_readable(registry, user, request.object)
    ref = request.object
    if kind.native != "Pod":
        ref = pod_of(registry, user, await registry.get(kind, ref.namespace, ref.name))
        _require_readable(registry, user, ref)
    return await trace_pod(registry, user, ref)


def _kind(registry: Registry, ref: pb.ObjectRef) -> Kind:
    """Look up the kind in an object reference. Plural and short names are accepted if there is no API version."""
    kinds = registry.feed.kinds
    try:
        return kinds.by_kind(ref.api_version, ref.kind) if ref.api_version else kinds.by_name(ref.kind)
    except UnknownKind as err:
        raise errors.NotFound(str(err)) from err


def _require_readable(registry: Registry, user: User, ref: pb.ObjectRef) -> Kind:
    """Return the kind of an object, after checking that the caller may read it."""
    kind = _kind(registry, ref)
    authorize(user, Attributes.of("get", kind, ref.namespace, ref.name), registry.feed)
    return kind
