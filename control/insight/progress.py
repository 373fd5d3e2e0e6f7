"""Tells the normal steps of a start, a rollout and a deletion from failures. Pure.

An object in such a step is reported as progressing: neither healthy nor a problem. Each step has a time limit, after
which the same state is a problem. Only a wait that ``ctl dev`` has announced has none.
"""

from collections.abc import Iterable
from typing import Any

from knarr.control.api import meta
from knarr.control.api.formats.selectors import from_labels
from knarr.control.api.meta import ApiObject
from knarr.control.api.pods.waiting import start_failure
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.endpoints import selected_pods
from knarr.control.insight.formatting import Step, build_response, kind_name, namespace_flag, sentence
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import insight_pb2 as pb

WAITING = "knarr.dev/waiting"
"""The annotation with which ``ctl dev`` says why it holds an object back: "waiting for db to be healthy"."""
APPLY_S = 3
"""How long a client may take to create objects that belong together."""
REACTION_S = 10
"""How long a controller may take to act on a change, and a program without a probe to open its port."""
START_S = 60
"""How long a pod may take to start its containers, and the most that a readiness probe is given after its delay."""


def report(
    obj: ApiObject, text: str, reasons: Iterable[str | pb.Reason] = (), steps: Iterable[Step] = ()
) -> pb.WhyResponse:
    """The explanation of an object that is progressing. ``text`` follows its name."""
    summary = sentence(f"{kind_name(obj)} {obj.metadata.name} {text}")
    response = build_response(obj, summary, reasons, steps, is_problem=False)
    response.is_progressing = True
    return response


def is_new(obj: ApiObject, cluster: ClusterView, limit_s: float = REACTION_S) -> bool:
    """Whether an object was created only a moment ago."""
    return bool(abs(cluster.now - obj.metadata.creationTimestamp.seconds) < limit_s)


def is_stopping(obj: ApiObject, cluster: ClusterView) -> bool:
    """Whether an object is being deleted, and is not overdue. A pod's deletionTimestamp includes its grace period."""
    return meta.is_deleting(obj) and cluster.now - obj.metadata.deletionTimestamp.seconds < REACTION_S


def announced_wait(obj: Any) -> str:
    """Why ``ctl dev`` holds an object back; "" if it does not, or if a user has resumed it."""
    field = {"Deployment": "paused", "Job": "suspend"}.get(kind_name(obj))
    return str(obj.metadata.annotations.get(WAITING, "")) if field is None or getattr(obj.spec, field) else ""


def why_held(obj: ApiObject) -> pb.WhyResponse:
    """The explanation of an object with an announced wait."""
    note = "'ctl dev' holds it back, and starts it when the wait is over. If 'ctl dev' has stopped, run it again."
    step = f"ctl why{namespace_flag(obj)}", "check whether what it waits for has a problem"
    return report(obj, f"is {announced_wait(obj)}", [note], [step])


def awaited_by(owner: Any, cluster: ClusterView) -> str:
    """What a workload that lacks pods is waiting for, as the words after "is"; "" if it should have them by now."""
    if wait := announced_wait(owner):
        return wait
    replica_sets = cluster.of(owner, "replicasets") if kind_name(owner) == "Deployment" else ()
    is_paused = getattr(owner.spec, "paused", False)
    is_scaled_to_zero = hasattr(owner.spec, "replicas") and not owner.spec.replicas
    if is_paused or is_scaled_to_zero:
        return ""
    controllers = [owner, *replica_sets]
    for controller in controllers:
        for pod in cluster.of(controller, "pods"):
            if is_stopping(pod, cluster):
                return f"waiting for its old pod {pod.metadata.name} to stop"
    # The removal of an old pod leaves no timestamp. It may be a whole grace period after the last change.
    changes = [entry.time.seconds for controller in controllers for entry in controller.metadata.managedFields]
    limit_s = REACTION_S
    if owner.metadata.generation > 1:  # the first generation has no old pods
        limit_s += owner.spec.template.spec.terminationGracePeriodSeconds
    is_recent = is_new(owner, cluster) or cluster.now - max(changes, default=0) < limit_s
    return "waiting for its pods to be created" if is_recent else ""


def is_warming_up(spec: core.Container, status: core.ContainerStatus, cluster: ClusterView) -> bool:
    """Whether a container is in its first run, and within the time that its probes allow it to become ready."""
    limit_s = REACTION_S
    for probe, most_s in ((spec.startupProbe, None), (spec.readinessProbe, START_S)):
        attempts_s = probe.periodSeconds * probe.failureThreshold
        limit_s += probe.initialDelaySeconds + min(attempts_s, most_s or attempts_s)
    return not status.restartCount and abs(cluster.now - status.state.running.startedAt.seconds) < limit_s


def has_just_started(pod: core.Pod, cluster: ClusterView) -> bool:
    """Whether a pod became ready only a moment ago, in its first run. Without a probe, that is when it starts."""
    ready = meta.find_condition(pod.status.conditions, "Ready")
    has_restarted = any(status.restartCount for status in pod.status.containerStatuses)
    return ready is not None and not has_restarted and cluster.now - ready.lastTransitionTime.seconds < REACTION_S


def may_open_port(pod: core.Pod, cluster: ClusterView) -> bool:
    """Whether a pod has just started, and listens on no port yet."""
    sockets = cluster.sockets(pod) if has_just_started(pod, cluster) else None
    return sockets is not None and not sockets


def owner_behind(service: core.Service, cluster: ClusterView) -> Any | None:
    """The workload whose pods a Service would select."""
    selector = from_labels(service.spec.selector)
    for plural in ("deployments", "statefulsets", "daemonsets", "replicationcontrollers"):
        for owner in cluster.visible(plural, service.metadata.namespace) or ():
            if selector.matches(owner.spec.template.metadata.labels):
                return owner
    return None


def expects_endpoints(service: core.Service, cluster: ClusterView) -> bool:
    """Whether the pods of a Service are on their way, judging by the objects alone."""
    if pods := [pod for pod in selected_pods(service, cluster) if not meta.is_deleting(pod)]:
        return all(_is_starting(pod, cluster) for pod in pods)
    owner = owner_behind(service, cluster)
    return bool(announced_wait(service) or (owner is not None and awaited_by(owner, cluster)))


def _is_starting(pod: core.Pod, cluster: ClusterView) -> bool:
    if meta.pod_is_ready(pod):
        return may_open_port(pod, cluster)
    statuses = (*pod.status.initContainerStatuses, *pod.status.containerStatuses)
    has_failed = any(item.restartCount or start_failure(item.state.waiting) for item in statuses)
    return is_new(pod, cluster, START_S if pod.spec.nodeName else REACTION_S) and not has_failed
