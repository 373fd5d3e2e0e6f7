"""``ctl tree``: what an object owns, and for services and ingresses the way of a request to its pods. Pure."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Any

from control.api import meta
from control.api.printers.pods import status_of
from control.insight.serving import obstacle, selected, targets
from control.insight.words import native, reference
from control.insight.workloads import pods_of, ready, wanted
from control.insight.world import World
from protos.knarr import insight_pb2 as pb

COUNTED = ("Deployment", "ReplicaSet", "ReplicationController", "StatefulSet", "DaemonSet")
DEPTH = 12
"""How deep the tree goes. Owners may form a circle."""

Owned = dict[str, list[Any]]
"""The objects by the uid of each owner."""


def tree(obj: Any, world: World, kinds: Iterable[str]) -> pb.Branch:
    """The tree below an object, with its owners above. ``kinds``: the plurals in which owned objects are looked for."""
    kind = native(obj)
    if kind == "Ingress":
        return _branch(obj, "", world, _routes(obj, world))
    if kind == "Service":
        return _branch(obj, "", world, _reached(obj, world))
    owned, everything = defaultdict[str, list[Any]](list), dict[str, Any]()
    for plural in kinds:
        for each in world.list(plural, obj.metadata.namespace):
            everything[each.metadata.uid] = each
            for owner in each.metadata.ownerReferences:
                owned[owner.uid].append(each)
    branch = _branch(obj, "", world, _owned(obj, owned, world, DEPTH))
    above = obj
    for _ in range(DEPTH):  # begin with the topmost owner, and follow only the line that leads to the object
        owner = next((everything[o.uid] for o in above.metadata.ownerReferences if o.uid in everything), None)
        if owner is None:
            break
        branch.relation = "owns"
        branch, above = _branch(owner, "", world, [branch]), owner
    return branch


def _owned(obj: Any, owned: Owned, world: World, depth: int) -> Iterator[pb.Branch]:
    if depth:
        for each in owned.get(obj.metadata.uid, ()):
            yield _branch(each, "owns", world, _owned(each, owned, world, depth - 1))


def _routes(ingress: Any, world: World) -> Iterator[pb.Branch]:
    for route, name, service in targets(ingress, world):
        if service is None:
            ref = pb.ObjectRef(api_version="v1", kind="Service", namespace=ingress.metadata.namespace, name=name)
            yield pb.Branch(object=ref, relation=f"routes {route} to", state="does not exist", is_problem=True)
        else:
            yield _branch(service, f"routes {route} to", world, _reached(service, world))


def _reached(service: Any, world: World) -> Iterator[pb.Branch]:
    for pod in selected(service, world):
        why = obstacle(service, pod)
        branch = _branch(pod, "sends nothing to" if why else "sends requests to", world, ())
        if why:
            branch.state = branch.state if why == "it is not ready" else f"{branch.state}; {why}"
            branch.is_problem = True
        yield branch


def _branch(obj: Any, relation: str, world: World, children: Iterable[pb.Branch]) -> pb.Branch:
    state, is_problem = state_of(obj, world)
    return pb.Branch(
        object=reference(obj), relation=relation, state=state, is_problem=is_problem, children=list(children)
    )


def state_of(obj: Any, world: World) -> tuple[str, bool]:
    """The state of an object in few words, and whether it is a problem."""
    kind = native(obj)
    if kind == "Pod":
        word = status_of(obj)
        is_good = meta.pod_is_ready(obj) or obj.status.phase == "Succeeded"
        return (word if is_good or word != "Running" else "Running, not ready"), not is_good
    if meta.is_deleting(obj):
        return "is being deleted", True
    if kind in COUNTED:
        good, all_ = ready(pods_of(obj, world)), wanted(obj)
        return f"{good}/{all_} ready" if all_ or good else "no pods", good < all_
    if kind == "Service":
        address = next((each.ip or each.hostname for each in obj.status.loadBalancer.ingress), obj.spec.clusterIP)
        ports = ",".join(str(port.port) for port in obj.spec.ports)
        return f"{address}:{ports}" if ports else address, False
    if kind == "Job":
        return f"{obj.status.succeeded} succeeded, {obj.status.active} active", obj.status.failed > 0
    if kind in ("PersistentVolumeClaim", "Namespace"):
        return obj.status.phase, obj.status.phase not in ("Bound", "Active")
    return "", False
