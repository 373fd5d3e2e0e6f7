"""``ctl why``: selects the explanation for an object and follows the chain of causes."""

from collections.abc import Callable, Iterable
from typing import Any

from knarr.control.api import meta
from knarr.control.api.meta import ApiObject
from knarr.control.insight import gateways, generic, ingresses, routes, selectors, services, workloads
from knarr.control.insight.checklist import describe_checks
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import because, builtin_kind
from knarr.control.insight.gatewayapi import gateway_kind
from knarr.control.insight.object_health import REPLICATED_KINDS, is_superseded
from knarr.control.insight.one_shots import why_completed
from knarr.control.insight.pods import why_pod
from knarr.control.insight.real_kind import add_differences
from knarr.control.insight.scheduling import Placement
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import insight_pb2 as pb

EXPLAINERS: dict[str, Callable[[Any, ClusterView], pb.WhyResponse]] = {
    **dict.fromkeys(REPLICATED_KINDS, workloads.why_workload),
    "Job": workloads.why_job,
    "CronJob": workloads.why_cronjob,
    "HorizontalPodAutoscaler": workloads.why_autoscaler,
    "Service": services.why_service,
    "Ingress": ingresses.why_ingress,
    "NetworkPolicy": selectors.why_policy,
    "PodDisruptionBudget": selectors.why_budget,
    "PersistentVolumeClaim": generic.why_claim,
    "Node": generic.why_node,
}
GATEWAY_API: dict[str, Callable[[Any, ClusterView], pb.WhyResponse]] = {
    "GatewayClass": gateways.why_class,
    "Gateway": gateways.why_gateway,
    **dict.fromkeys(("HTTPRoute", "GRPCRoute"), routes.why_route),
}


def why(
    obj: Any, cluster: ClusterView, then: ClusterView | None = None, namespaced: Iterable[str] = ()
) -> pb.WhyResponse:
    """Explain the state of an object.

    Args:
        obj: the object.
        cluster: the objects that the caller may read.
        then: for a scheduled pod, the cluster state at the time of scheduling, if it is still available.
        namespaced: the plurals of the namespaced kinds.
    """
    response = explain_with_causes(obj, cluster, then, namespaced)
    if is_superseded(obj, cluster):
        response.reasons.append(because("It needs no attention, because its workload has recovered."))
    if builtin_kind(obj) == "Service":
        response.reasons.extend(services.recent_connections(obj, cluster))
    elif gateway_kind(obj) == "Gateway":
        routes.add_routes(response, obj, cluster)
    add_differences(response, obj, cluster)
    response.reasons.extend(describe_checks(response))
    return response


def explain_with_causes(
    obj: ApiObject, cluster: ClusterView, then: ClusterView | None = None, namespaced: Iterable[str] = ()
) -> pb.WhyResponse:
    """Explain an object, and follow the chain of causes through other objects.

    Fixes for the root cause are listed first.
    """
    chain = [_explain_object(obj, cluster, then, namespaced)]
    while chain[-1].HasField("cause") and all(link.object != chain[-1].cause for link in chain):
        chain.append(_explain_object(cluster.resolve(chain[-1].cause), cluster, None, ()))
    if is_superseded(obj, cluster):
        for link in chain:
            link.is_problem = False
    if len(chain) == 1:
        return chain[0]
    first, *between, last = chain
    reasons = [*first.reasons, *(because(link.summary) for link in between), *last.reasons]
    return pb.WhyResponse(
        object=first.object,
        summary=f"{first.summary} {last.summary}",
        reasons={reason.text: reason for reason in reasons}.values(),
        next={step.command: step for link in reversed(chain) for step in link.next}.values(),
        nodes=first.nodes,
        # A Job whose pod is merely starting is healthy.
        is_problem=last.is_problem or (first.is_problem and builtin_kind(obj) != "Job"),
        is_progressing=last.is_progressing and builtin_kind(obj) == "Job",
        cause=last.object,
        brief=last.brief,
        error_line=last.error_line,
        last_line=last.last_line,
        log_lines=last.log_lines,
        checked=dict.fromkeys(check for link in chain for check in link.checked),
        not_checked=dict.fromkeys(check for link in chain for check in link.not_checked),
    )


def _explain_object(
    obj: Any, cluster: ClusterView, then: ClusterView | None, namespaced: Iterable[str]
) -> pb.WhyResponse:
    kind = builtin_kind(obj)
    if not meta.is_deleting(obj) and (completed := why_completed(obj, cluster)):
        return completed
    if kind == "Pod":
        response = why_pod(obj, cluster, _placement(obj, cluster, then))
        if response.is_problem and not response.brief:
            response.brief = response.summary.removeprefix(f"Pod {obj.metadata.name} ")
        return response
    if kind == "Namespace":
        return generic.why_namespace(obj, cluster, namespaced)
    explain = EXPLAINERS.get(kind) or GATEWAY_API.get(gateway_kind(obj))
    if explain is not None and not meta.is_deleting(obj):
        return explain(obj, cluster)
    return generic.why_generic(obj, cluster)


def _placement(pod: core.Pod, cluster: ClusterView, then: ClusterView | None) -> Placement | None:
    """Recompute the scheduler's decision for a pod.

    Return None if the decision is irrelevant or the data is unavailable.
    """
    state = then if pod.spec.nodeName else cluster
    if state is None or meta.is_deleting(pod) or meta.pod_is_finished(pod):
        return None
    placement = Placement(pod, state)
    return None if state.hidden & {"nodes", "pods"} else placement
