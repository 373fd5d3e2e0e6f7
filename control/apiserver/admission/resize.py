"""Admission hooks that refuse to resize a pod in a way that its node can never carry out."""

from knarr.control.api.errors import Cause, forbidden
from knarr.control.api.kinds import by_name
from knarr.control.api.pods.resources import amounts, pod_requests
from knarr.control.apiserver.requests.request import Request
from knarr.control.apiserver.store.feed import Feed
from knarr.protos.k8s.core_v1_pb2 import Node, Pod

NODES = by_name("nodes")


def _resizes_bound_pod(request: Request) -> bool:
    return request.subresource == "resize" and bool(request.obj.spec.nodeName) and request.obj.spec != request.old.spec


def _node_of(request: Request, feed: Feed) -> Node:
    name = request.obj.spec.nodeName
    node: Node | None = feed.cache(NODES).get(NODES.registry_prefix + name)
    if node is None:
        raise forbidden(request.kind, request.name, f'node "{name}" not found')
    return node


def check_node_capacity(request: Request, feed: Feed) -> None:
    """Reject a pod resize that exceeds the node's allocatable resources, or whose node does not run Linux."""
    if not _resizes_bound_pod(request):
        return
    node = _node_of(request, feed)
    if (system := node.metadata.labels.get("kubernetes.io/os", "linux")) != "linux":
        reason = f'pod resize is only supported on linux nodes, node "{node.metadata.name}" is "{system}"'
        raise forbidden(request.kind, request.name, reason, [Cause("UnsupportedPlatform", "")])
    requested = pod_requests(Pod(spec=request.obj.spec))
    allocatable = amounts(node.status.allocatable)
    shortages = [
        f"{name}, requested: {requested[name]}, allocatable: {allocatable.get(name, 0)}"
        for name in ("cpu", "memory")
        if requested.get(name, 0) > allocatable.get(name, 0)
    ]
    if shortages:
        reason = f"node didn't have enough allocatable resources: {'; '.join(shortages)}"
        raise forbidden(request.kind, request.name, reason, [Cause("NodeCapacity", "")])


def check_node_features(request: Request, feed: Feed) -> None:
    """Refuse a resize that needs a feature which is not in the node's ``status.declaredFeatures``."""
    if not _resizes_bound_pod(request):
        return
    old = request.old.spec
    new = request.obj.spec
    needed = []
    if old.resources != new.resources:
        needed.append("InPlacePodLevelResourcesVerticalScaling")
    pairs = zip(old.initContainers, new.initContainers, strict=False)
    if any(before.restartPolicy != "Always" and before.resources != after.resources for before, after in pairs):
        needed.append("InPlacePodVerticalScalingInitContainers")
    if missing := [name for name in needed if name not in _node_of(request, feed).status.declaredFeatures]:
        reason = f'pod update requires features {", ".join(missing)} which are not available on node "{new.nodeName}"'
        raise forbidden(request.kind, request.name, reason)
