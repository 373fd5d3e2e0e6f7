"""Lists all objects that need attention, for ``ctl why`` without arguments."""

from collections.abc import Iterator
from typing import Any

from knarr.control.api import meta
from knarr.control.api.gateway import names as gateway_api
from knarr.control.insight import remedies, workloads
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import because, count, is_noteworthy, join_names, kind_name
from knarr.control.insight.object_health import REPLICATED_KINDS, pods_of
from knarr.control.insight.tree import state_of
from knarr.control.insight.why import explain_with_causes
from knarr.protos.knarr import insight_pb2 as pb

PLURALS = (
    *("nodes", *remedies.OWNERS.values(), "pods"),
    *("services", "ingresses", "persistentvolumeclaims", "horizontalpodautoscalers"),
    *(gateway_api.GATEWAYS, *gateway_api.ROUTES.values()),
)
EXPLAINED_MAX = 200
"""The maximum number of objects to check. Each may cost a scheduler run or requests to a node."""


def overview(cluster: ClusterView, namespace: str, plural: str = "") -> pb.WhyResponse:
    """List the problems in a namespace ("" for all), optionally for one resource.

    Pods are reported through their workloads.
    """

    def is_ready(obj: meta.ApiObject) -> bool:
        _, is_problem = state_of(obj, cluster)
        return not is_problem

    # Only so many objects are explained, so those that are not ready come first.
    objects = sorted(_objects(cluster, namespace, plural), key=is_ready)
    results = [(obj, explain_with_causes(obj, cluster)) for obj in objects[:EXPLAINED_MAX]]
    problems = [(obj, result) for obj, result in results if result.is_problem]
    problems.sort(key=lambda pair: _rank(pair[0], cluster))

    where = f"in namespace {namespace}" if namespace else "in the cluster"
    progressing = 0
    if problems:
        verb = "needs" if len(problems) == 1 else "need"
        text = f"{count(len(problems), 'object')} {where} {verb} attention."
    else:
        text = f"No problems found {where}."
        progressing = sum(result.is_progressing for _, result in results)
        if progressing:
            text += f" {count(progressing, 'object is', 'objects are')} still starting or stopping."

    response = pb.WhyResponse(summary=text, is_problem=bool(problems), is_progressing=bool(progressing))
    for _, problem in problems:  # the details are left to the explanation of that one object
        del problem.reasons[:], problem.nodes[:], problem.log_lines[:]
        response.problems.append(problem)
    response.reasons.extend(because(result.summary, about=obj) for obj, result in results if is_noteworthy(result))
    if len(objects) > EXPLAINED_MAX:
        response.reasons.append(because(f"Checked {EXPLAINED_MAX} of {len(objects)} objects, those not ready first."))
    requested = [plural] if plural else PLURALS
    if hidden := [resource for resource in requested if resource in cluster.hidden]:
        all_hidden = join_names(hidden, limit=len(hidden))
        response.reasons.append(because(f"You may not list {all_hidden}, so they were not checked."))
    return response


def _objects(cluster: ClusterView, namespace: str, plural: str) -> Iterator[Any]:
    if plural:
        yield from cluster.list(plural, namespace)
        return
    for resource in PLURALS:
        objects = cluster.list(resource, "" if resource == "nodes" else namespace)
        yield from (obj for obj in objects if remedies.top_owner(obj, cluster) is obj)
    if not namespace:  # in a namespace, a GatewayClass shows up as the cause for its Gateways
        yield from cluster.list(gateway_api.CLASSES)


def _rank(obj: Any, cluster: ClusterView) -> int:
    """Return a sort key that orders problems by severity, with unready nodes first and partial failures last."""
    kind = kind_name(obj)
    if kind == "Node":
        return 3 if meta.condition_is(obj.status.conditions, "Ready") else 0
    if kind in REPLICATED_KINDS:
        return 3 if workloads.count_ready(pods_of(obj, cluster)) else 1
    return 1 if kind in ("Pod", "Job", "CronJob") else 2
