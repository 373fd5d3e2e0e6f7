"""The table row of a pod. The rules for the STATUS column are those of kubectl, because users know its values."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from knarr.control.api.printers.common import NONE, age

if TYPE_CHECKING:
    from knarr.protos.k8s import core_v1_pb2 as core

NODE_UNREACHABLE = "NodeLost"


def cells(pod: core.Pod, now_s: float) -> dict[str, str]:
    """Compute the READY, STATUS, RESTARTS and READINESS GATES columns for a pod."""
    sidecars = sidecar_names(pod)
    statuses = [*pod.status.containerStatuses, *(s for s in pod.status.initContainerStatuses if s.name in sidecars)]
    ready = sum(status.ready and status.state.HasField("running") for status in statuses)
    return {
        "READY": f"{ready}/{len(pod.spec.containers) + len(sidecars)}",
        "STATUS": status_of(pod),
        "RESTARTS": restarts(pod, now_s),
        "READINESS GATES": readiness_gates(pod),
    }


def sidecar_names(pod: core.Pod) -> set[str]:
    """Return the names of the pod's sidecars, which are init containers with restartPolicy Always."""
    return {container.name for container in pod.spec.initContainers if container.restartPolicy == "Always"}


def readiness_gates(pod: core.Pod) -> str:
    """Format how many of a pod's readiness gates are true, such as ``1/2``."""
    gates = [gate.conditionType for gate in pod.spec.readinessGates]
    true = {condition.type for condition in pod.status.conditions if condition.status == "True"}
    return f"{sum(gate in true for gate in gates)}/{len(gates)}" if gates else NONE


def restarts(pod: core.Pod, now_s: float) -> str:
    """Format a pod's restart count and the time of the last restart, such as ``3 (2m ago)``."""
    relevant = [*pod.status.containerStatuses]
    if pod.status.initContainerStatuses and (_init_status(pod) or sidecar_names(pod)):
        relevant += pod.status.initContainerStatuses
    count = sum(status.restartCount for status in relevant)
    last = [s.lastState.terminated.finishedAt for s in relevant if s.lastState.HasField("terminated")]
    newest = max(last, key=lambda instant: instant.seconds, default=None)
    return f"{count} ({age(newest, now_s)} ago)" if count and newest is not None and newest.seconds else str(count)


def status_of(pod: core.Pod) -> str:
    """Return the text for a pod's STATUS column, such as ``Running`` or ``CrashLoopBackOff``."""
    reasons = [_init_status(pod), _from_containers(pod)]
    if _is_true(pod.status.conditions, "Initialized"):
        reasons.reverse()  # after initialization the containers matter more than a sidecar
    reason = next(filter(None, [*reasons, pod.status.reason, pod.status.phase]), "Unknown")
    if pod.metadata.HasField("deletionTimestamp"):
        if pod.status.reason == NODE_UNREACHABLE:
            return "Unknown"
        return reason if pod.status.phase in ("Succeeded", "Failed") else "Terminating"
    return str(reason)


def _init_status(pod: core.Pod) -> str:
    """Return a status such as ``Init:1/2`` or ``Init:Error``, or "" if the pod is not initializing."""
    if not pod.status.initContainerStatuses:
        return ""
    sidecars = sidecar_names(pod)
    total = len(pod.spec.initContainers)
    for done, status in enumerate(pod.status.initContainerStatuses):
        state = status.state
        if state.HasField("terminated") and state.terminated.exitCode == 0:
            continue
        if status.name in sidecars and status.started:
            continue
        return f"Init:{_failure_reason(state) or f'{done}/{total}'}"
    return ""


def _failure_reason(state: core.ContainerState) -> str:
    if state.HasField("terminated"):
        return state.terminated.reason or _exit_reason(state.terminated)
    waiting = state.waiting.reason if state.HasField("waiting") else ""
    return "" if waiting == "PodInitializing" else waiting


def _exit_reason(terminated: core.ContainerStateTerminated) -> str:
    return f"Signal:{terminated.signal}" if terminated.signal else f"ExitCode:{terminated.exitCode}"


def _from_containers(pod: core.Pod) -> str:
    """Return the status reason of the first waiting or terminated container, or "".

    If that container has completed while another container is still running, return Running or NotReady instead.
    """
    reason = ""
    any_running = False
    for status in reversed(pod.status.containerStatuses):
        state = status.state
        if state.HasField("waiting") and state.waiting.reason:
            reason = state.waiting.reason
        elif state.HasField("terminated"):
            reason = state.terminated.reason or _exit_reason(state.terminated)
        elif status.ready and state.HasField("running"):
            any_running = True
    if reason == "Completed" and any_running:
        return "Running" if _is_true(pod.status.conditions, "Ready") else "NotReady"
    if not reason and any(c.type == "PodScheduled" and c.reason == "SchedulingGated" for c in pod.status.conditions):
        return "SchedulingGated"
    return reason


def _is_true(conditions: Sequence[core.PodCondition], type_: str) -> bool:
    return any(condition.type == type_ and condition.status == "True" for condition in conditions)
