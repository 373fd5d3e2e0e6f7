"""Distinguishes failures from the normal stages of a start, rollout or deletion.

An object in a normal stage is reported as progressing. Each stage has a time limit, after which the same state counts
as a problem. There is no limit while ``ctl dev`` deliberately holds an object back. This module is pure (it does no
I/O).
"""

from collections.abc import Iterable, Iterator
from typing import Any

from knarr.control.api import meta
from knarr.control.api.formats.selectors import Selector, from_labels
from knarr.control.api.meta import ApiObject
from knarr.control.insight import remedies
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.endpoints import selected_pods
from knarr.control.insight.formatting import Step, build_response, kind_name, namespace_flag, sentence
from knarr.control.insight.health.pods import REACTION_S, is_stopping, judge_pod
from knarr.control.insight.health.states import State
from knarr.control.insight.health.workloads import desired_pods
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import insight_pb2 as pb

WAITING = "knarr.dev/waiting"
"""The annotation that says why ``ctl dev`` is holding an object back, such as "waiting for db to be healthy"."""
APPLY_S = 3
"""The seconds after an object's creation in which related objects, such as a Service's pods, may still be missing."""


def report(
    obj: ApiObject, text: str, reasons: Iterable[str | pb.Reason] = (), steps: Iterable[Step] = ()
) -> pb.WhyResponse:
    """Build the explanation for an object that is still progressing.

    ``text`` is a phrase such as "is being deleted".
    """
    summary = sentence(f"{kind_name(obj)} {obj.metadata.name} {text}")
    response = build_response(obj, summary, reasons, steps, is_problem=False)
    response.is_progressing = True
    return response


def is_new(obj: ApiObject, cluster: ClusterView, limit_s: float = REACTION_S) -> bool:
    """Whether an object was created less than ``limit_s`` seconds ago."""
    return bool(abs(cluster.now - obj.metadata.creationTimestamp.seconds) < limit_s)


def announced_wait(obj: Any) -> str:
    """Return the reason why ``ctl dev`` is holding an object back, or "" if the object is not held back."""
    field = {"Deployment": "paused", "Job": "suspend"}.get(kind_name(obj))
    return str(obj.metadata.annotations.get(WAITING, "")) if field is None or getattr(obj.spec, field) else ""


def why_held(obj: ApiObject) -> pb.WhyResponse:
    """Explain that ``ctl dev`` is holding an object back."""
    note = "'ctl dev' holds it back, and starts it when the wait is over. If 'ctl dev' has stopped, run it again."
    step = f"ctl why{namespace_flag(obj)}", "check whether what it waits for has a problem"
    return report(obj, f"is {announced_wait(obj)}", [note], [step])


def awaited_by(owner: Any, cluster: ClusterView) -> str:
    """Describe what a workload with missing pods is waiting for. Return "" if there is no normal reason to wait."""
    if wait := announced_wait(owner):
        return wait
    replica_sets = cluster.of(owner, "replicasets") if kind_name(owner) == "Deployment" else ()
    is_paused = getattr(owner.spec, "paused", False)
    is_scaled_to_zero = hasattr(owner.spec, "replicas") and not owner.spec.replicas
    if is_paused or is_scaled_to_zero or kind_name(owner) == "CronJob":
        return ""
    controllers = [owner, *replica_sets]
    for controller in controllers:
        for pod in cluster.of(controller, "pods"):
            if is_stopping(pod, cluster.now):
                return f"waiting for its old pod {pod.metadata.name} to stop"
    # The removal of an old pod leaves no timestamp. It may be a whole grace period after the last change.
    changes = [entry.time.seconds for controller in controllers for entry in controller.metadata.managedFields]
    limit_s = REACTION_S
    if owner.metadata.generation > 1:  # the first generation has no old pods
        limit_s += owner.spec.template.spec.terminationGracePeriodSeconds
    is_recent = is_new(owner, cluster) or cluster.now - max(changes, default=0) < limit_s
    return "waiting for its pods to be created" if is_recent else ""


def has_just_started(pod: core.Pod, cluster: ClusterView) -> bool:
    """Return whether a pod became ready within the last few seconds and has never restarted."""
    ready = meta.find_condition(pod.status.conditions, "Ready")
    has_restarted = any(status.restartCount for status in pod.status.containerStatuses)
    return ready is not None and not has_restarted and cluster.now - ready.lastTransitionTime.seconds < REACTION_S


def may_open_port(pod: core.Pod, cluster: ClusterView) -> bool:
    """Whether a pod has just started, and listens on no port yet."""
    sockets = cluster.sockets(pod) if has_just_started(pod, cluster) else None
    return sockets is not None and not sockets


def workloads_matching(selector: Selector, namespace: str, cluster: ClusterView) -> Iterator[Any]:
    """Yield the top-level workloads whose pod template matches a selector."""
    for plural in remedies.OWNERS.values():
        for owner in cluster.visible(plural, namespace) or ():
            spec = owner.spec.jobTemplate.spec if plural == "cronjobs" else owner.spec
            if selector.matches(spec.template.metadata.labels) and remedies.top_owner(owner, cluster) is owner:
                yield owner


def owner_behind(service: core.Service, cluster: ClusterView) -> Any | None:
    """Return a workload whose pod template matches a Service's selector, preferably one that should have pods."""
    owners = workloads_matching(from_labels(service.spec.selector), service.metadata.namespace, cluster)
    return min(owners, key=lambda owner: kind_name(owner).endswith("Job") or not desired_pods(owner), default=None)


def expects_endpoints(service: core.Service, cluster: ClusterView) -> bool:
    """Return whether a Service's pods are still being created or started."""
    if pods := [pod for pod in selected_pods(service, cluster) if not meta.is_deleting(pod)]:
        return all(_is_starting(pod, cluster) for pod in pods)
    owner = owner_behind(service, cluster)
    return bool(announced_wait(service) or (owner is not None and awaited_by(owner, cluster)))


def _is_starting(pod: core.Pod, cluster: ClusterView) -> bool:
    if meta.pod_is_ready(pod):
        return may_open_port(pod, cluster)
    return judge_pod(pod, cluster.now).state is State.STARTING
