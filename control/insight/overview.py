"""``ctl why`` without a name: everything that is not as wanted, the worst first. Pure."""

from collections.abc import Iterator
from typing import Any

from control.api import meta
from control.api.gateway import names as gateway_api
from control.insight import remedies, workloads
from control.insight.tree import COUNTED, state_of
from control.insight.why import followed
from control.insight.words import because, count, kind_name, listed
from control.insight.world import World
from protos.knarr import insight_pb2 as pb

PLURALS = (
    *("nodes", *remedies.OWNERS.values(), "pods"),
    *("services", "ingresses", "persistentvolumeclaims", "horizontalpodautoscalers"),
    *(gateway_api.GATEWAYS, *gateway_api.ROUTES.values()),
)
EXPLAINED_MAX = 200
"""How many objects are examined. Each may cost a run of the scheduler, or questions to a node."""


def overview(world: World, namespace: str, plural: str = "") -> pb.WhyResponse:
    """The problems of a namespace ("" is all), or only those of one kind. A workload stands for its pods."""
    objects = sorted(_objects(world, namespace, plural), key=lambda obj: not state_of(obj, world)[1])
    answers = [(obj, followed(obj, world)) for obj in objects[:EXPLAINED_MAX]]
    problems = sorted(((obj, each) for obj, each in answers if each.is_problem), key=lambda it: _rank(it[0], world))
    where = f"in namespace {namespace}" if namespace else "in the cluster"
    text = f"{count(len(problems), 'object')} {where} {'is' if len(problems) == 1 else 'are'} not as wanted."
    whole = pb.WhyResponse(summary=text if problems else f"No problem shows {where}.", is_problem=bool(problems))
    for _, each in problems:
        del each.reasons[:], each.nodes[:]
        whole.problems.append(each)
    if len(objects) > EXPLAINED_MAX:
        whole.reasons.append(because(f"{EXPLAINED_MAX} of {len(objects)} objects were examined, the unready first."))
    if hidden := [each for each in ([plural] if plural else PLURALS) if each in world.hidden]:
        whole.reasons.append(because(f"You may not list {listed(hidden, len(hidden))}, so they are left out."))
    return whole


def _objects(world: World, namespace: str, plural: str) -> Iterator[Any]:
    if plural:
        yield from world.list(plural, namespace)
        return
    for each in PLURALS:
        objects = world.list(each, "" if each == "nodes" else namespace)
        yield from (obj for obj in objects if remedies.top_owner(obj, world) is obj)
    if not namespace:  # in a namespace, a GatewayClass shows up as the cause for its Gateways
        yield from world.list(gateway_api.CLASSES)


def _rank(obj: Any, world: World) -> int:
    """Lost nodes come first, then workloads without a ready pod, then what leads to pods, then what partly works."""
    kind = kind_name(obj)
    if kind == "Node":
        return 3 if meta.condition_is(obj.status.conditions, "Ready") else 0
    if kind in COUNTED:
        return 3 if workloads.ready(workloads.pods_of(obj, world)) else 1
    return 1 if kind in ("Pod", "Job", "CronJob") else 2
