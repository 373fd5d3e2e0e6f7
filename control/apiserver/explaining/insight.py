"""Answers the questions of people who want to understand a cluster: the rpcs of protos/knarr/insight.proto.

Both transports call these functions. Each checks what the caller may read, and shows no more. The explanations are
imported when somebody asks for the first time, since they bring much of the scheduler and the controllers.
"""

from typing import TYPE_CHECKING, Any

from control.api import errors
from control.api.kind import Kind
from control.api.kinds import UnknownKind, stored_kind
from control.apiserver.auth.authorization import Attributes, authorize, is_allowed
from control.apiserver.explaining import history
from control.apiserver.objects.reading import FRESH_S
from control.apiserver.objects.registry import Registry
from control.apiserver.store.identity import AUTHENTICATED, User
from knarr.offload import compute
from protos.knarr import insight_pb2 as pb

if TYPE_CHECKING:
    from control.insight.world import World


async def moment(registry: Registry, user: User, request: pb.MomentRequest) -> pb.Moment:
    """The version that the store had at a moment."""
    return await history.moment(registry, request)


async def versions(registry: Registry, user: User, request: pb.HistoryRequest) -> pb.HistoryResponse:
    """The versions of one object."""
    kind = _readable(registry, user, request.object)
    return await history.history(registry, kind, request)


async def writes(registry: Registry, user: User, request: pb.ChangesRequest) -> pb.ChangesResponse:
    """The last writes of all objects."""

    def sees(kind: Kind, namespace: str) -> bool:
        return is_allowed(user, Attributes.of("list", kind, namespace), registry.feed)

    return await history.writes(registry, request, sees)


async def why(registry: Registry, user: User, request: pb.WhyRequest) -> pb.WhyResponse:
    """Why an object is as it is, or why a user may not do something."""
    if request.verb:
        return _access(registry, user, request)
    from control.apiserver.explaining import view
    from control.apiserver.explaining.observing import observed
    from control.insight.gone import why_gone
    from control.insight.why import why as explain

    namespace, name = request.object.namespace, request.object.name
    if not name:
        return await _problems(registry, user, request.object)
    kind = _readable(registry, user, request.object)
    await registry.feed.reach(await registry.revision(), FRESH_S)
    try:
        obj = await registry.get(kind, namespace, name)
    except errors.NotFound:
        past = await history.history(registry, kind, pb.HistoryRequest(object=request.object, with_objects=True))
        last = kind.message.FromString(past.versions[0].content.value)
        return await compute(lambda: why_gone(last, past.versions, view.present(registry, user)))
    then = await _when_placed(registry, user, obj) if kind.native == "Pod" and obj.spec.nodeName else None
    namespaced = [each.resource for each in registry.feed.kinds.stored() if each.namespaced]
    return await observed(registry, user, lambda world: explain(obj, world, then, namespaced))


async def _problems(registry: Registry, user: User, wanted: pb.ObjectRef) -> pb.WhyResponse:
    """All problems of a namespace, for those who may list its pods; or all of one kind."""
    from control.apiserver.explaining.observing import observed
    from control.apiserver.objects.pods import PODS
    from control.insight.overview import overview

    kind = _kind(registry, wanted) if wanted.kind else PODS
    namespace, plural = wanted.namespace if kind.namespaced else "", kind.resource if wanted.kind else ""
    authorize(user, Attributes.of("list", kind, namespace), registry.feed)
    if stored_kind(kind) not in registry.feed.kinds.stored():
        raise errors.BadRequest(f"{kind.resource} are not stored, so they have no problems to list")
    await registry.feed.reach(await registry.revision(), FRESH_S)
    return await observed(registry, user, lambda world: overview(world, namespace, plural))


async def _when_placed(registry: Registry, user: User, pod: Any) -> "World | None":
    """The world in which the scheduler chose the pod's node."""
    from control.apiserver.explaining import view
    from control.apiserver.objects.pods import PODS

    past, oldest = await registry.past(PODS, pod.metadata.namespace, pod.metadata.name)
    placed = next((at for at, each in enumerate(past) if each.stored and each.stored.obj.spec.nodeName), 0)
    if placed == 0 or past[placed].revision <= oldest:
        return None
    return await view.past(registry, user, past[placed].revision - 1, pod.metadata.creationTimestamp.seconds)


def _access(registry: Registry, user: User, request: pb.WhyRequest) -> pb.WhyResponse:
    from control.apiserver.auth.access import why_access

    feed, wanted, asker = registry.feed, request.object, user.asker or user
    if request.user:
        authorize(user, Attributes("create", "subjectaccessreviews", "authorization.k8s.io", "", ""), feed)
        user = User(request.user, (*request.groups, AUTHENTICATED))
    kind = _kind(registry, wanted)
    asked = Attributes.of(request.verb, kind, wanted.namespace, wanted.name, request.subresource)
    sees = is_allowed(asker, Attributes("list", "clusterroles", "rbac.authorization.k8s.io", ""), feed)
    return why_access(user, asked, feed, sees)


async def tree(registry: Registry, user: User, request: pb.TreeRequest) -> pb.TreeResponse:
    """The objects that an object owns or leads to."""
    from control.apiserver.explaining import view
    from control.insight.tree import tree as grow

    kind = _readable(registry, user, request.object)
    await registry.feed.reach(await registry.revision(), FRESH_S)
    obj = await registry.get(kind, request.object.namespace, request.object.name)
    kinds = [each.resource for each in registry.feed.kinds.stored() if each.native not in ("Event", "Lease")]
    return await compute(lambda: pb.TreeResponse(root=grow(obj, view.present(registry, user), kinds)))


async def trace(registry: Registry, user: User, request: pb.TraceRequest) -> pb.TraceResponse:
    """The spans of all services for a pod, or for the newest pod of a workload."""
    from control.apiserver.explaining.trace import pod_of, trace_pod

    kind, wanted = _readable(registry, user, request.object), request.object
    if kind.native != "Pod":
        wanted = pod_of(registry, user, await registry.get(kind, wanted.namespace, wanted.name))
        _readable(registry, user, wanted)
    return await trace_pod(registry, user, wanted)


def _kind(registry: Registry, wanted: pb.ObjectRef) -> Kind:
    """The kind of an object. Without an api_version, any name of the kind will do."""
    kinds = registry.feed.kinds
    try:
        return kinds.by_kind(wanted.api_version, wanted.kind) if wanted.api_version else kinds.by_name(wanted.kind)
    except UnknownKind as err:
        raise errors.NotFound(str(err)) from err


def _readable(registry: Registry, user: User, wanted: pb.ObjectRef) -> Kind:
    """The kind of an object that the caller may read."""
    kind = _kind(registry, wanted)
    authorize(user, Attributes.of("get", kind, wanted.namespace, wanted.name), registry.feed)
    return kind
