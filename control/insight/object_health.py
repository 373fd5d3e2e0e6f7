"""Looks up the pods, nodes and events that the package ``health`` needs to judge an object of a cluster.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Sequence
from typing import Any

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api import meta
from knarr.control.api.meta import ApiObject
from knarr.control.insight import progress
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.endpoints import ready_pods, selected_pods
from knarr.control.insight.formatting import builtin_kind, kind_name
from knarr.control.insight.health.other_kinds import judge_object
from knarr.control.insight.health.pods import all_statuses, judge_pod
from knarr.control.insight.health.services import NO_ENDPOINTS, judge_service
from knarr.control.insight.health.states import Health, State
from knarr.control.insight.health.workloads import JudgedPods, desired_pods, judge_cronjob, judge_job, judge_workload
from knarr.control.insight.remedies import OWNERS
from knarr.protos.k8s import core_v1_pb2 as core

REPLICATED_KINDS = ("Deployment", "ReplicaSet", "ReplicationController", "StatefulSet", "DaemonSet")


def health_of(obj: Any, cluster: ClusterView) -> Health:
    """Return the health of an object of any kind, using only API objects and no data from the kubelets."""
    check_budget(3)
    kind = builtin_kind(obj)
    if kind == "Pod":
        node = cluster.peek("nodes", obj.spec.nodeName) if obj.spec.nodeName else None
        health = judge_pod(obj, cluster.now, node, _backed_off_at(obj, cluster))
        return health._replace(state=State.STOPPED) if is_superseded(obj, cluster) else health
    if kind == "Service" and obj.spec.selector and not meta.is_deleting(obj):
        return _health_of_service(obj, cluster)
    if meta.is_deleting(obj) or kind not in (*REPLICATED_KINDS, "Job", "CronJob"):
        return judge_object(obj, cluster.now)
    if kind == "CronJob":
        jobs = [(job, health_of(job, cluster)) for job in cluster.of(obj, "jobs")]
        rejection = cluster.last_event(obj, "FailedCreate")
        return judge_cronjob(obj, jobs, rejection.message if rejection is not None else "")
    pods = with_health(pods_of(obj, cluster), cluster)
    error = _creation_error(obj, cluster)
    if kind == "Job":
        health = judge_job(obj, pods, progress.announced_wait(obj), error)
        return health._replace(state=State.STOPPED) if is_superseded(obj, cluster) else health
    return judge_workload(obj, None if hides_pods(obj, cluster) else pods, progress.awaited_by(obj, cluster), error)


def is_superseded(obj: Any, cluster: ClusterView) -> bool:
    """Whether an object is a failed pod or Job that no longer matters, because its workload has recovered."""
    kind = builtin_kind(obj)
    is_failed_job = kind == "Job" and meta.condition_is(obj.status.conditions, "Failed")
    has_failed = is_failed_job or (kind == "Pod" and obj.status.phase == "Failed")
    reference = meta.controller_of(obj) if has_failed and not meta.is_deleting(obj) else None
    if reference is None or reference.kind not in OWNERS:
        return False
    owner = cluster.peek(OWNERS[reference.kind], f"{obj.metadata.namespace}/{reference.name}")
    if owner is None:
        return False
    if reference.kind == "CronJob":
        return bool(owner.status.lastSuccessfulTime.seconds > obj.metadata.creationTimestamp.seconds)
    if reference.kind == "Job":
        is_complete = meta.condition_is(owner.status.conditions, "Complete")
        return is_complete or (kind == "Pod" and is_superseded(owner, cluster))
    return sum(map(_is_active, cluster.of(owner, "pods"))) >= desired_pods(owner)


def _is_active(pod: core.Pod) -> bool:
    return not meta.is_deleting(pod) and not meta.pod_is_finished(pod)


def with_health(pods: Iterable[core.Pod], cluster: ClusterView) -> JudgedPods:
    """Pair each pod with its health."""
    return [(pod, health_of(pod, cluster)) for pod in pods]


def hides_pods(owner: ApiObject, cluster: ClusterView) -> bool:
    """Whether the user lacks a permission that is needed to find a workload's pods."""
    plurals = ("pods", "replicasets") if kind_name(owner) == "Deployment" else ("pods",)
    return any(cluster.visible(plural, owner.metadata.namespace) is None for plural in plurals)


def pods_of(owner: ApiObject, cluster: ClusterView) -> list[core.Pod]:
    """The pods of a workload, including those of its ReplicaSets or Jobs."""
    between = {"Deployment": "replicasets", "CronJob": "jobs"}.get(kind_name(owner))
    if between is None:
        return list(cluster.of(owner, "pods"))
    return [pod for middle in cluster.of(owner, between) for pod in cluster.of(middle, "pods")]


def _health_of_service(service: core.Service, cluster: ClusterView) -> Health:
    # Reading the endpoints is much faster than matching the selector against every pod.
    endpoints = [endpoint for part in cluster.of(service, "endpointslices") for endpoint in part.endpoints]
    if ready := sum(endpoint.conditions.ready for endpoint in endpoints):
        return judge_service(service, ready, pods=())
    if hides_pods(service, cluster):
        return Health(State.UNKNOWN)
    check_budget(len(cluster.visible("pods", service.metadata.namespace) or ()))
    pods = with_health(selected_pods(service, cluster), cluster)
    owner = None if any(_is_active(pod) for pod, _ in pods) else progress.owner_behind(service, cluster)
    if owner is not None:
        state = health_of(owner, cluster).state
        if state in (State.STOPPED, State.COMPLETED) or (kind_name(owner), state) == ("CronJob", State.READY):
            return Health(State.STOPPED, NO_ENDPOINTS, "its pods are not meant to run now")
    awaits_pods = progress.is_new(service, cluster, progress.APPLY_S) or progress.expects_endpoints(service, cluster)
    return judge_service(service, len(ready_pods(service, cluster)), pods, awaits_pods)


def _backed_off_at(pod: core.Pod, cluster: ClusterView) -> float | None:
    has_restarted = any(status.restartCount for status in all_statuses(pod))
    if not has_restarted or cluster.visible("events", pod.metadata.namespace) is None:
        return None
    event = cluster.last_event(pod, "BackOff")
    return event.lastTimestamp.seconds if event is not None else 0


def _creation_error(owner: ApiObject, cluster: ClusterView) -> str:
    """Return the error with which the API server rejects a workload's pods, or "" if there is no error."""
    controllers: Sequence[Any] = cluster.of(owner, "replicasets") if kind_name(owner) == "Deployment" else [owner]
    for controller in controllers:
        event = cluster.last_event(controller, "FailedCreate", "SuccessfulCreate")
        message = event.message if event is not None and event.reason == "FailedCreate" else ""
        if failure := meta.find_condition(controller.status.conditions, "ReplicaFailure"):
            return (message or str(failure.message)).removeprefix("Error creating: ")
        unfinished = sum(not meta.pod_is_finished(pod) for pod in cluster.of(controller, "pods"))
        is_short = unfinished < desired_pods(controller)
        lacks_condition = kind_name(controller) in ("Job", "StatefulSet", "DaemonSet")
        if message and is_short and lacks_condition:
            return message.removeprefix("Error creating: ")
    return ""
