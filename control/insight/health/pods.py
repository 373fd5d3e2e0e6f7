"""Judges the health of a pod. This module is pure (it does no I/O)."""

from knarr.control.api import meta
from knarr.control.api.pods import crash_loops, waiting
from knarr.control.api.pods.annotations import KEEP_COMPLETED
from knarr.control.api.pods.restarts import should_restart
from knarr.control.insight.health.states import CRASH_LOOP, CRASHED, NOT_READY, Health, State
from knarr.protos.k8s import core_v1_pb2 as core

REACTION_S = 10
"""The time allowed for a controller to react to a change, or for a new container to open its port."""
START_S = 60
"""The time allowed for a pod's containers to start. It also caps the time allowed for readiness probe attempts."""

RESTARTED = "Restarted"
"""The ``Health.reason`` for a container that was restarted after one early crash, and may not have recovered."""


def judge_pod(pod: core.Pod, now: float, node: core.Node | None = None, backed_off_at: float | None = None) -> Health:
    """Return a pod's health at the time ``now``.

    ``node`` is the pod's node, and ``backed_off_at`` is the time of the pod's last BackOff event, or 0 if it has none.
    Omit these two arguments if they are unknown.
    """
    if is_stopping(pod, now):
        return Health(State.TERMINATING)
    is_deleting = meta.is_deleting(pod)
    if not is_deleting and (finished := _judge_finished(pod)):
        return finished
    if node is not None and not meta.condition_is(node.status.conditions, "Ready"):
        return Health(State.UNREACHABLE, "NodeNotReady", f"node {node.metadata.name} is not ready")
    if is_deleting:
        return Health(State.FAILING, "Terminating", "its grace period has expired")

    containers = [judge_pod_container(pod, status, now, backed_off_at) for status in all_statuses(pod)]
    if failing := [health for health in containers if health.is_problem]:
        # A container that is down may be the reason why the others are not ready.
        return min(failing, key=lambda health: health.reason in (NOT_READY, RESTARTED))
    if meta.pod_is_ready(pod):
        return Health(State.READY)
    if not pod.spec.nodeName:
        return _judge_unscheduled(pod, now)
    return _judge_unready(pod, containers, now)


def judge_pod_container(
    pod: core.Pod, status: core.ContainerStatus, now: float, backed_off_at: float | None = None
) -> Health:
    """Return the health of one container of a pod. See ``judge_pod`` for the arguments."""
    name = status.name
    spec = _spec_of(pod, name)
    failure = waiting.start_failure(status.state.waiting)
    if failure not in ("", *waiting.CRASHED):
        return Health(State.FAILING, failure, status.state.waiting.message, name)

    has_backed_off = None if backed_off_at is None else backed_off_at >= status.lastState.terminated.finishedAt.seconds
    has_exited = status.state.HasField("terminated")
    if crash_loops.is_crash_looping(pod, status, now, has_backed_off):
        is_final = has_exited and not should_restart(spec, pod.spec, status.state.terminated.exitCode)
        return Health(State.FAILING, CRASHED if is_final else CRASH_LOOP, _describe_exit(status), name)
    if has_exited:
        return Health(State.COMPLETED, part=name)
    if not status.state.HasField("running"):
        return Health(State.STARTING, status.state.waiting.reason, part=name)

    # Without a probe, Kubernetes calls a container ready as soon as it is restarted.
    if crash_loops.has_crashed_early(status, now) and not (status.ready and has_probe(spec)):
        return Health(State.FAILING, RESTARTED, _describe_exit(status), name)
    if spec in pod.spec.initContainers and spec.restartPolicy != "Always":
        return Health(State.STARTING, "PodInitializing", f"init container {name} is running", name)
    if status.ready:
        return Health(State.READY, part=name)
    state = State.STARTING if is_warming_up(spec, status, now) else State.FAILING
    return Health(state, NOT_READY, f"container {name} has not passed its probe", name)


def all_statuses(pod: core.Pod) -> list[core.ContainerStatus]:
    """Return the statuses of a pod's init containers and regular containers."""
    return [*pod.status.initContainerStatuses, *pod.status.containerStatuses]


def has_probe(spec: core.Container) -> bool:
    """Whether a container must pass a probe to become ready."""
    return spec.HasField("readinessProbe") or spec.HasField("startupProbe")


def is_stopping(obj: meta.ApiObject, now: float) -> bool:
    """Whether an object is terminating, and is less than ``REACTION_S`` seconds past its deletionTimestamp.

    A pod's deletionTimestamp already includes its grace period.
    """
    return meta.is_deleting(obj) and now - obj.metadata.deletionTimestamp.seconds < REACTION_S


def is_warming_up(spec: core.Container, status: core.ContainerStatus, now: float) -> bool:
    """Whether a running container is within the time that its probes allow it to become ready."""
    limit_s = REACTION_S
    for probe, most_s in ((spec.startupProbe, None), (spec.readinessProbe, START_S)):
        attempts_s = probe.periodSeconds * probe.failureThreshold
        limit_s += probe.initialDelaySeconds + min(attempts_s, most_s or attempts_s)
    return abs(now - status.state.running.startedAt.seconds) < limit_s


def is_kept_completed(pod: core.Pod) -> bool:
    """Whether a pod's containers have completed, and ``ctl dev`` has asked the kubelet not to restart them."""
    states = [status.state for status in pod.status.containerStatuses]
    return (
        pod.metadata.annotations.get(KEEP_COMPLETED) == "true"
        and bool(states)
        and all(state.HasField("terminated") and not state.terminated.exitCode for state in states)
    )


def _judge_finished(pod: core.Pod) -> Health | None:
    if pod.status.phase == "Succeeded" or is_kept_completed(pod):
        return Health(State.COMPLETED)
    if pod.status.phase != "Failed":
        return None
    failed = next((status for status in all_statuses(pod) if status.state.terminated.exitCode), None)
    if failed is None or pod.status.reason:
        return Health(State.FAILING, pod.status.reason or "Failed", pod.status.message)
    return Health(State.FAILING, CRASHED, _describe_exit(failed), failed.name)


def _judge_unscheduled(pod: core.Pod, now: float) -> Health:
    if pod.spec.schedulingGates:
        return Health(State.STOPPED, "SchedulingGated")
    scheduled = meta.find_condition(pod.status.conditions, "PodScheduled")
    if scheduled is not None and scheduled.message:
        return Health(State.PENDING, scheduled.reason or "Pending", scheduled.message)
    is_new = abs(now - pod.metadata.creationTimestamp.seconds) < REACTION_S
    return Health(State.STARTING if is_new else State.PENDING, "Pending", "the scheduler has not processed it yet")


def _judge_unready(pod: core.Pod, containers: list[Health], now: float) -> Health:
    """Return the health of a scheduled pod that is not ready, although none of its containers is failing."""
    names = {spec.name for spec in pod.spec.containers}
    if names and names <= {health.part for health in containers if health.state is State.COMPLETED}:
        return Health(State.TERMINATING, "Completed", "its containers have completed")  # but not yet its sidecars
    starting = next((health for health in containers if health.state is State.STARTING), None)
    if starting is None and pod.status.phase == "Running":
        # A readiness gate is not met, or one container has exited while another keeps running.
        ready = meta.find_condition(pod.status.conditions, "Ready") or core.PodCondition()
        is_recent = abs(now - ready.lastTransitionTime.seconds) < REACTION_S
        return Health(State.STARTING if is_recent else State.FAILING, NOT_READY, ready.message)
    health = starting or Health(State.STARTING, "ContainerCreating")
    started_at = pod.status.startTime.seconds or pod.metadata.creationTimestamp.seconds
    if health.reason == NOT_READY or abs(now - started_at) < START_S:
        return health
    # The status does not show whether a pull, a mount or an init container is slow or stuck.
    return health._replace(state=State.UNKNOWN)


def _spec_of(pod: core.Pod, name: str) -> core.Container:
    specs = (*pod.spec.initContainers, *pod.spec.containers)
    return next((spec for spec in specs if spec.name == name), core.Container())


def _describe_exit(status: core.ContainerStatus) -> str:
    last = status.state if status.state.HasField("terminated") else status.lastState
    if not last.HasField("terminated"):
        return status.state.waiting.message
    end = last.terminated
    cause = "ran out of memory" if end.reason == "OOMKilled" else f"exited with code {end.exitCode}"
    restarts = f" (restarts: {status.restartCount})" if status.restartCount else ""
    return f"container {status.name} {cause}{restarts}"
