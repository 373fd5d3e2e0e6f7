"""``ctl tree``: what an object owns, or the path of a request from a Gateway, Ingress or Service to pods."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Any

from knarr.control.api import meta
from knarr.control.api.gateway import names
from knarr.control.api.gateway.references import Reference
from knarr.control.api.meta import ApiObject
from knarr.control.api.printers.pods import status_of
from knarr.control.insight import gatewayapi, gateways, routes
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.endpoints import exclusion_reason, selected_pods
from knarr.control.insight.formatting import builtin_kind, reference
from knarr.control.insight.gatewayapi import gateway_kind
from knarr.control.insight.generic import why_claim
from knarr.control.insight.health.custom import NO_STATUS
from knarr.control.insight.health.states import Health, State
from knarr.control.insight.health.workloads import desired_pods, reported_ready
from knarr.control.insight.ingresses import targets
from knarr.control.insight.object_health import REPLICATED_KINDS, health_of, hides_pods, pods_of
from knarr.control.insight.workloads import count_ready
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.networking_v1_pb2 import Ingress
from knarr.protos.knarr import insight_pb2 as pb

DEPTH_MAX = 12
"""The maximum depth of the tree. Owner references may form a cycle."""
REFERENCED = {
    "Service": "services",
    "Secret": "secrets",
    **{f"{kind}.{names.GROUP}": resource for kind, resource in gatewayapi.RESOURCES.items()},
}
"""Maps each ``Kind.group`` that a Gateway API object can refer to, to the resource name used for the lookup."""

Owned = dict[str, list[ApiObject]]
"""A mapping from an owner's UID to the objects that it owns."""


def tree(obj: Any, cluster: ClusterView, kinds: Iterable[str]) -> pb.Branch:
    """Build the tree of an object's owners and dependents, or of the request path for networking objects.

    ``kinds`` lists the resources to search for owned objects.
    """
    kind = builtin_kind(obj)
    if kind == "Ingress":
        return _branch(obj, "", cluster, _routes(obj, cluster))
    if kind == "Service":
        return _branch(obj, "", cluster, [*_endpoint_branches(obj, cluster), *_served_gateway(obj, cluster)])
    if gateway_kind(obj) == "GatewayClass":
        return _branch(
            obj, "", cluster, (_gateway(item, "has", cluster) for item in gateways.gateways_of(obj, cluster))
        )
    if gateway_kind(obj) == "Gateway":
        return _gateway(obj, "", cluster)
    if gateway_kind(obj):
        return _branch(obj, "", cluster, [*_parents(obj, cluster), *_backends(obj, cluster)])
    owned = defaultdict[str, list[ApiObject]](list)
    by_uid = dict[str, ApiObject]()
    for plural in kinds:
        for item in cluster.list(plural, obj.metadata.namespace):
            by_uid[item.metadata.uid] = item
            for owner in item.metadata.ownerReferences:
                owned[owner.uid].append(item)
    branch = _branch(obj, "", cluster, _owned_branches(obj, owned, cluster, DEPTH_MAX))
    above = obj
    for _ in range(DEPTH_MAX):  # start at the top-level owner, and include only the path to the object
        owner = next((by_uid[o.uid] for o in above.metadata.ownerReferences if o.uid in by_uid), None)
        if owner is None:
            break
        branch.relation = "owns"
        branch = _branch(owner, "", cluster, [branch])
        above = owner
    return branch


def _owned_branches(obj: ApiObject, owned: Owned, cluster: ClusterView, depth: int) -> Iterator[pb.Branch]:
    if depth:
        for dependent in owned.get(obj.metadata.uid, ()):
            yield _branch(dependent, "owns", cluster, _owned_branches(dependent, owned, cluster, depth - 1))


def _routes(ingress: Ingress, cluster: ClusterView) -> Iterator[pb.Branch]:
    for route, name, service in targets(ingress, cluster):
        if service is None:
            ref = pb.ObjectRef(api_version="v1", kind="Service", namespace=ingress.metadata.namespace, name=name)
            yield pb.Branch(object=ref, relation=f"routes {route} to", state="does not exist", is_problem=True)
        else:
            yield _branch(service, f"routes {route} to", cluster, _endpoint_branches(service, cluster))


def _served_gateway(service: core.Service, cluster: ClusterView) -> Iterator[pb.Branch]:
    if service.spec.selector:
        return
    for gateway in cluster.visible(names.GATEWAYS, service.metadata.namespace) or ():
        if meta.is_controlled_by(service, gateway):
            yield _gateway(gateway, "has the addresses of", cluster)


def _gateway(gateway: ApiObject, relation: str, cluster: ClusterView) -> pb.Branch:
    children = []
    if relation != "has":
        target = Reference(names.GROUP, "GatewayClass", "", gatewayapi.spec_of(gateway).get("gatewayClassName", ""))
        children.append(_reference_branch(gateway, target, names.CLASSES, "belongs to", cluster))
    for listener in gatewayapi.listeners_of(gateway):
        for target in listener.certificates:
            branch = _reference_branch(gateway, target, "secrets", f"secures listener {listener.name} with", cluster)
            failure = listener.status.failure("ResolvedRefs")
            if target.key in failure and not branch.is_problem:  # only the controller has found a problem
                branch.state = failure
                branch.is_problem = True
            children.append(branch)
    for route in routes.routes_of(gateway, cluster):
        parents = [parent for parent in gatewayapi.parents_of(route) if gatewayapi.is_parent(gateway, parent)]
        accepted = [parent for parent in parents if parent.status.is_true("Accepted")]
        attached = []
        for parent in accepted:
            attached += [listener.name for listener in gatewayapi.candidate_listeners(route, parent, gateway)]
        if attached:
            text = f"on listener {', '.join(dict.fromkeys(attached))} has"
            branch = _branch(route, text, cluster, _backends(route, cluster))
        else:  # it gets no requests, so its backends do not matter
            branch = _branch(route, "is named by", cluster, children=())
        branch.state, branch.is_problem = _route_state(parents)
        children.append(_with_namespace(branch, gateway.metadata.namespace))
    branch = _branch(gateway, relation, cluster, children)
    return _with_namespace(branch, "") if relation == "has" else branch


def _parents(route: ApiObject, cluster: ClusterView) -> Iterator[pb.Branch]:
    for parent in gatewayapi.parents_of(route):
        relation = "is attached to" if parent.status.is_true("Accepted") else "refers to"
        relation += f" listener {parent.section} of" if parent.section else ""
        yield _reference_branch(route, parent.target, names.GATEWAYS, relation, cluster)


def _backends(route: ApiObject, cluster: ClusterView) -> Iterator[pb.Branch]:
    for rule in gatewayapi.rules_of(route):
        for backend in rule.backends:
            relation = f"routes {gatewayapi.describe_requests(route, rule, backend)} to"
            yield _reference_branch(route, backend.target, "services", relation, cluster)


def _reference_branch(
    source: ApiObject, target: Reference, plural: str, relation: str, cluster: ClusterView
) -> pb.Branch:
    """Build the tree node for a referenced object. A reference to an unexpected kind is marked as "not checked"."""
    version = f"{target.group}/v1".removeprefix("/")
    ref = pb.ObjectRef(api_version=version, kind=target.kind, namespace=target.namespace, name=target.name)
    branch = pb.Branch(object=ref, relation=relation, state="not checked")
    if REFERENCED.get(target.full_kind) == plural and cluster.visible(plural, target.namespace) is not None:
        if (obj := cluster.peek(plural, target.key.removeprefix("/"))) is None:
            branch.state = "does not exist"
            branch.is_problem = True
        else:
            branch = _branch(obj, relation, cluster, _endpoint_branches(obj, cluster) if plural == "services" else ())
    return _with_namespace(branch, source.metadata.namespace)


def _with_namespace(branch: pb.Branch, above: str) -> pb.Branch:
    """Add the namespace to a tree node's text if it differs from the parent node's namespace."""
    if branch.object.namespace not in ("", above):
        branch.state = f"{branch.state} (namespace {branch.object.namespace})".lstrip()
    return branch


def _route_state(parents: list[gatewayapi.Parent]) -> tuple[str, bool]:
    for status in (parent.status for parent in parents):
        if not status.is_reported or status.outdated:
            return "has an outdated status" if status.outdated else "has no status", True
        if not status.is_true("Accepted"):
            return f"is not accepted: {status.reason('Accepted')}", True
        if status.failure("ResolvedRefs"):
            return f"has an invalid reference: {status.reason('ResolvedRefs')}", True
    return ("accepted", False) if parents else ("has no parentRefs", True)


def _gateway_api_state(obj: ApiObject, cluster: ClusterView) -> tuple[str, bool]:
    if gateway_kind(obj) in names.ROUTES:
        return _route_state(gatewayapi.parents_of(obj))
    if gateway_kind(obj) == "GatewayClass":
        issue = next(iter(gateways.class_issues(obj)), None)
        state = "accepted"
    else:
        listeners = gatewayapi.listeners_of(obj)
        issue = next(gateways.gateway_issues(obj, listeners, cluster), None)
        ports = ",".join(dict.fromkeys(str(listener.port) for listener in listeners))
        state = f"{next(iter(gatewayapi.addresses_of(obj)), '')}:{ports}"
    return (state, False) if issue is None else (issue.text, True)


def _endpoint_branches(service: core.Service, cluster: ClusterView) -> Iterator[pb.Branch]:
    for pod in selected_pods(service, cluster):
        reason = exclusion_reason(service, pod)
        branch = _branch(pod, "sends no requests to" if reason else "sends requests to", cluster, ())
        if reason:
            branch.state = branch.state if reason == "it is not ready" else f"{branch.state}; {reason}"
            # A pod that is starting, stopping or finished is not expected to get requests.
            branch.is_problem |= health_of(pod, cluster).state is State.READY
        yield branch


def _branch(obj: ApiObject, relation: str, cluster: ClusterView, children: Iterable[pb.Branch]) -> pb.Branch:
    state, is_problem = state_of(obj, cluster)
    return pb.Branch(
        object=reference(obj), relation=relation, state=state, is_problem=is_problem, children=list(children)
    )


def state_of(obj: Any, cluster: ClusterView) -> tuple[str, bool]:
    """A short description of the state of an object, and whether that state is a problem."""
    if gateway_kind(obj) and not meta.is_deleting(obj):
        return _gateway_api_state(obj, cluster)
    health = health_of(obj, cluster)
    if builtin_kind(obj) == "PersistentVolumeClaim" and health.state is State.UNKNOWN:
        return obj.status.phase, why_claim(obj, cluster).is_problem
    return _describe(obj, health, cluster), health.is_problem


def _describe(obj: Any, health: Health, cluster: ClusterView) -> str:
    kind = builtin_kind(obj)
    if kind == "Pod":
        word = status_of(obj)
        if health.is_good or word != "Running":
            return word
        return f"Running, but {health.message}" if meta.pod_is_ready(obj) else "Running, not ready"
    if meta.is_deleting(obj):
        return "is being deleted"
    if kind in REPLICATED_KINDS:
        ready_count = reported_ready(obj) if hides_pods(obj, cluster) else count_ready(pods_of(obj, cluster))
        desired = desired_pods(obj)
        return f"{ready_count}/{desired} ready" if desired or ready_count else "no pods"
    if kind == "Service":
        address = next(
            (ingress.ip or ingress.hostname for ingress in obj.status.loadBalancer.ingress), obj.spec.clusterIP
        )
        ports = ",".join(str(port.port) for port in obj.spec.ports)
        return f"{address}:{ports}" if ports else address
    if kind == "Job":
        return f"{obj.status.succeeded} succeeded, {obj.status.active} active"
    if kind in ("PersistentVolumeClaim", "Namespace"):
        return str(obj.status.phase)
    is_quiet = health.reason == NO_STATUS or (kind and not health.is_problem)
    return "" if is_quiet else health.reason or "health unknown"
