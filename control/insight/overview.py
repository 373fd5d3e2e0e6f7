"""Lists all objects that need attention, for ``ctl why`` without arguments."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any

from knarr.control.api import meta
from knarr.control.api.gateway import names as gateway_api
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import KINDS
from knarr.control.insight import remedies, workloads
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import because, builtin_kind, count, is_noteworthy, join_names, object_arg
from knarr.control.insight.object_health import REPLICATED_KINDS, pods_of
from knarr.control.insight.tree import state_of
from knarr.control.insight.why import explain_with_causes
from knarr.protos.knarr import insight_pb2 as pb

PLURALS = (
    *("nodes", *remedies.OWNERS.values(), "pods"),
    *("services", "ingresses", "persistentvolumeclaims", "horizontalpodautoscalers", "poddisruptionbudgets"),
    "networkpolicies",
    *(gateway_api.GATEWAYS, *gateway_api.ROUTES.values()),
)
EXPLAINED_MAX = 200
"""The maximum number of objects to check. Each may cost a scheduler run or requests to a node."""
CUSTOM_MAX = 1000
"""The maximum number of custom resources to explain. They cost little, so this mainly limits the response's size."""
NAMESPACES_MAX = 5


def overview(
    cluster: ClusterView, namespace: str, plural: str = "", with_other_namespaces: bool = False
) -> pb.WhyResponse:
    """List the problems in a namespace ("" for all), optionally for one resource.

    Pods are reported through their workloads.
    """
    kinds = [kind for kind in _custom_kinds(cluster) if plural in ("", kind.resource)]
    built_in = [] if plural and kinds else list(_objects(cluster, namespace, plural))
    custom = [obj for kind in kinds for obj in cluster.list(kind.resource, namespace if kind.namespaced else "")]
    custom_results = _explain(custom, CUSTOM_MAX, cluster)
    results = [*_explain(built_in, EXPLAINED_MAX, cluster), *custom_results]

    further = [] if plural else _further_problems(results, namespace, cluster)
    response = _summarize([*results, *further], namespace, cluster)
    total = len(built_in) + len(custom)
    if total > len(results):
        response.reasons.append(because(f"Checked {len(results)} of {total} objects, those not ready first."))
    if unknown := [object_arg(obj) for obj, result in custom_results if result.not_checked]:
        _skip(response, f"The status of {join_names(unknown)} shows neither success nor failure.")
    if hidden := [resource for resource in ([plural] if plural else PLURALS) if resource in cluster.hidden]:
        _skip(response, f"You may not list {join_names(hidden, limit=len(hidden))}, so they were not checked.")
    if unlisted := [kind.resource for kind in kinds if kind.resource in cluster.hidden and not plural]:
        _skip(response, f"The custom resources {join_names(unlisted)} were not checked, because they cannot be listed.")
    if namespace and with_other_namespaces:
        _add_other_namespaces(response, namespace, cluster)
    return response


def _custom_kinds(cluster: ClusterView) -> list[Kind]:
    """Return the custom kinds, except for Gateway API kinds that are checked separately or have no status."""
    known = (*PLURALS, gateway_api.CLASSES, gateway_api.GRANTS)
    return [kind for kind in cluster.custom_kinds() if kind.resource not in known]


def _objects(cluster: ClusterView, namespace: str, plural: str) -> Iterator[Any]:
    if plural:
        yield from cluster.list(plural, namespace)
        return
    for resource in PLURALS:
        objects = cluster.list(resource, "" if resource == "nodes" else namespace)
        yield from (obj for obj in objects if remedies.top_owner(obj, cluster) is obj)
    if not namespace:  # in a namespace, a GatewayClass shows up as the cause for its Gateways
        yield from cluster.list(gateway_api.CLASSES)


def _further_problems(
    results: Sequence[tuple[Any, pb.WhyResponse]], namespace: str, cluster: ClusterView
) -> list[tuple[Any, pb.WhyResponse]]:
    """Find the problems that ``results`` do not cover, such as a ConfigMap or a replaced pod that cannot be deleted."""
    listed = {obj.metadata.uid for obj, result in results if result.is_problem}
    causes = [result.cause for _, result in results if result.is_problem]
    explained = {obj.metadata.uid for obj, _ in results}
    kinds = [kind for kind in (*KINDS, *cluster.custom_kinds()) if kind.native != "Event"]
    kinds.sort(key=lambda kind: kind.native == "Pod")  # a pod is reported through its owner
    namespaced = [kind.resource for kind in kinds if kind.namespaced]
    problems: list[tuple[Any, pb.WhyResponse]] = []
    for kind in kinds:
        if kind.custom and kind.resource not in (gateway_api.CLASSES, gateway_api.GRANTS):
            continue
        for obj in cluster.visible(kind.resource, namespace if kind.namespaced else "") or ():
            top = remedies.top_owner(obj, cluster)
            owner = meta.controller_of(obj)
            if obj.metadata.uid in explained or (top is not obj and owner and {top.metadata.uid, owner.uid} & listed):
                continue
            if kind.plural in PLURALS:  # a workload's own explanation has already examined its ready pods
                is_suspect = top is not obj and (
                    builtin_kind(top) not in REPLICATED_KINDS or _shows_problem(obj, cluster)
                )
            else:
                is_suspect = bool(kind.custom or hasattr(obj, "status") or meta.is_deleting(obj) or cluster.events(obj))
            if is_suspect and len(problems) < EXPLAINED_MAX:
                result = explain_with_causes(obj, cluster, namespaced=namespaced)
                if result.is_problem and result.object not in causes:
                    problems.append((obj, result))
                    listed.add(obj.metadata.uid)
    return problems


def _explain(objects: Sequence[Any], limit: int, cluster: ClusterView) -> list[tuple[Any, pb.WhyResponse]]:
    """Explain at most ``limit`` objects, starting with those whose status shows a problem."""
    ordered = sorted(objects, key=lambda obj: not _shows_problem(obj, cluster))
    return [(obj, explain_with_causes(obj, cluster)) for obj in ordered[:limit]]


def _shows_problem(obj: meta.ApiObject, cluster: ClusterView) -> bool:
    _, is_problem = state_of(obj, cluster)
    return is_problem


def _summarize(results: Sequence[tuple[Any, pb.WhyResponse]], namespace: str, cluster: ClusterView) -> pb.WhyResponse:
    problems = [(obj, result) for obj, result in results if result.is_problem]
    problems.sort(key=lambda pair: _rank(pair[0], cluster))
    where = f"in namespace {namespace}" if namespace else "in the cluster"
    progressing = 0
    if problems:
        verb = "needs" if len(problems) == 1 else "need"
        is_local = not namespace or all(obj.metadata.namespace for obj, _ in problems)
        text = f"{count(len(problems), 'object')} {where + ' ' if is_local else ''}{verb} attention."
    else:
        text = f"No problems found {where}."
        progressing = sum(result.is_progressing for _, result in results)
        if progressing:
            text += f" {count(progressing, 'object is', 'objects are')} still starting or stopping."

    response = pb.WhyResponse(summary=text, is_problem=bool(problems), is_progressing=bool(progressing))
    for _, problem in problems:  # the details are left to the explanation of that one object
        del problem.reasons[:], problem.nodes[:], problem.log_lines[:]
        response.problems.append(problem)
    mentioned = set[str]()  # a Service repeats the observations about its pods
    for obj, result in results:
        about_pods = {text for text in result.observations[:1] if text.startswith("in pod ")}
        if is_noteworthy(result) and (result.is_progressing or not about_pods & mentioned):
            response.reasons.append(because(result.summary, about=obj))
            mentioned |= about_pods
    return response


def _rank(obj: Any, cluster: ClusterView) -> int:
    """Return a sort key that orders problems by severity, with unready nodes first and partial failures last."""
    kind = builtin_kind(obj)
    if kind == "Node":
        return 3 if meta.condition_is(obj.status.conditions, "Ready") else 0
    if kind in REPLICATED_KINDS:
        return 3 if workloads.count_ready(pods_of(obj, cluster)) else 1
    return 1 if kind in ("Pod", "Job", "CronJob") else 2


def _skip(response: pb.WhyResponse, text: str) -> None:
    response.not_checked.append(text)
    response.reasons.append(because(text))


def _add_other_namespaces(response: pb.WhyResponse, namespace: str, cluster: ClusterView) -> None:
    """Add a note about objects in other namespaces whose status shows a problem, without querying any kubelet."""
    if cluster.visible("pods") is None:
        _skip(response, "Other namespaces were not checked, because you may not list pods in all of them.")
        return
    resources = [*PLURALS, *(kind.resource for kind in _custom_kinds(cluster))]
    objects = [obj for resource in resources for obj in cluster.visible(resource) or ()]
    failing = defaultdict[str, list[str]](list)
    for obj in objects:
        is_elsewhere = obj.metadata.namespace not in ("", namespace)
        if is_elsewhere and remedies.top_owner(obj, cluster) is obj and _shows_problem(obj, cluster):
            failing[obj.metadata.namespace].append(object_arg(obj))
    names = sorted(failing)
    for name in names[:NAMESPACES_MAX]:
        verb = "needs" if len(failing[name]) == 1 else "need"
        response.reasons.append(because(f"In namespace {name}, {join_names(failing[name])} {verb} attention."))
    if more := names[NAMESPACES_MAX:]:
        response.reasons.append(because(f"There are also problems in {count(len(more), 'more namespace')}."))
    if failing:
        response.summary += f" There are problems in {count(len(failing), 'other namespace')}."
        response.next.add(command="ctl why -A", purpose="explain the problems in all namespaces")
