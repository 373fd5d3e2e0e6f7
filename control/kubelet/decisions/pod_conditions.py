"""The conditions that the kubelet reports for a pod, by the rules of the Kubernetes API.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable

from knarr.control.api.pods.annotations import NETWORK, NO_NETWORK
from knarr.control.api.pods.restarts import can_restart_all
from knarr.control.kubelet.decisions.restart import is_sidecar
from knarr.control.kubelet.decisions.status_inputs import Observed, time_of
from knarr.protos.k8s import core_v1_pb2 as core

OWNED_CONDITIONS = (
    "PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled", "PodResizePending",
    "PodResizeInProgress", "AllContainersRestarting",
)  # fmt: skip
"""The pod conditions that the kubelet writes. All other conditions are left unchanged."""


def set_conditions(observed: Observed, status: core.PodStatus) -> None:
    """Add the conditions to ``status``, which must already have its phase and its container statuses."""
    scheduled = core.PodCondition(type="PodScheduled", status="True")
    network = _sandbox_condition(observed)
    initialized = _initialized_condition(observed, status)
    ready = _containers_ready(observed, status)
    pod_ready = core.PodCondition()
    pod_ready.CopyFrom(ready)
    pod_ready.type = "Ready"
    _apply_readiness_gates(observed, pod_ready)
    for condition in (network, initialized, pod_ready, ready, scheduled):
        status.conditions.append(_stamp(observed, condition))
    if (resize := _resize_condition(observed)) is not None:
        status.conditions.append(_stamp(observed, resize))
    if can_restart_all(observed.pod.spec):
        status.conditions.append(_stamp(observed, _restarting_condition(observed, status)))
    others = [c for c in observed.old.conditions if c.type not in OWNED_CONDITIONS]
    if observed.view.eviction is not None and observed.view.eviction.is_disruption:
        target = core.PodCondition(type="DisruptionTarget", status="True", reason="TerminationByKubelet")
        target.message = observed.view.eviction.message
        others = [c for c in others if c.type != target.type]
        others.append(_stamp(observed, target))
    status.conditions.extend(others)


def _stamp(observed: Observed, condition: core.PodCondition) -> core.PodCondition:
    if observed.pod.metadata.HasField("generation"):
        condition.observedGeneration = observed.pod.metadata.generation
    return with_transition_time(condition, observed.old.conditions, observed.now)


def _sandbox_condition(observed: Observed) -> core.PodCondition:
    condition = core.PodCondition(type="PodReadyToStartContainers", status="False", reason="PodSandboxNotReady")
    sandbox = observed.runtime.sandbox
    needs_address = not observed.pod.spec.hostNetwork and observed.pod.metadata.annotations.get(NETWORK) != NO_NETWORK
    if not observed.runtime.sandboxes:
        condition.message = "no pod sandbox exists"
    elif sandbox is None:
        condition.message = "pod sandbox is not ready"
    elif needs_address and not sandbox.ips:
        condition.message = "pod sandbox has no IP address"
    else:
        return core.PodCondition(type=condition.type, status="True")
    return condition


def _restarting_condition(observed: Observed, status: core.PodStatus) -> core.PodCondition:
    condition = core.PodCondition(type="AllContainersRestarting", status="False")
    if status.phase in ("Succeeded", "Failed"):
        condition.reason = "PodCompleted" if status.phase == "Succeeded" else "PodFailed"
    elif (trigger := observed.restarts.trigger) is not None:
        condition.status = "True"
        condition.reason = "RestartAllContainersStarted"
        condition.message = (
            f"container {trigger.name} exited with code {trigger.exit_code}, which matches a restart rule"
        )
    return condition


def _resize_condition(observed: Observed) -> core.PodCondition | None:
    """Return the condition PodResizePending or PodResizeInProgress, or None if no resize is under way."""
    if (refusal := observed.view.refusal) is not None:
        return core.PodCondition(type="PodResizePending", status="True", reason=refusal.reason, message=refusal.message)
    if not observed.is_resizing():
        return None
    condition = core.PodCondition(type="PodResizeInProgress", status="True")
    if observed.view.resize_error:
        condition.reason = "Error"
        condition.message = observed.view.resize_error
    return condition


def _initialized_condition(observed: Observed, status: core.PodStatus) -> core.PodCondition:
    done = core.PodCondition(type="Initialized", status="True")
    if status.phase == "Succeeded":
        done.reason = "PodCompleted"
        return done
    sidecars = {spec.name for spec in observed.pod.spec.initContainers if is_sidecar(spec)}
    missing = [c.name for c in status.initContainerStatuses if not (c.started if c.name in sidecars else c.ready)]
    has_begun = any(observed.runtime.newest(spec.name) for spec in observed.pod.spec.containers)
    if observed.is_ending:  # its sidecars are stopped, and its containers removed
        has_begun = has_begun or observed.was_initialized()
    if missing and not has_begun:
        done.status = "False"
        done.reason = "ContainersNotInitialized"
        done.message = f"containers with incomplete status: [{' '.join(missing)}]"
    return done


def _containers_ready(observed: Observed, status: core.PodStatus) -> core.PodCondition:
    condition = core.PodCondition(type="ContainersReady", status="True")
    ready = {entry.name for entry in (*status.initContainerStatuses, *status.containerStatuses) if entry.ready}
    names = [
        spec.name for spec in (*filter(is_sidecar, observed.pod.spec.initContainers), *observed.pod.spec.containers)
    ]
    unready = [name for name in names if name not in ready]
    if status.phase in ("Succeeded", "Failed"):
        condition.status = "False"
        condition.reason = "PodCompleted" if status.phase == "Succeeded" else "PodFailed"
    elif unready:
        condition.status = "False"
        condition.reason = "ContainersNotReady"
        condition.message = f"containers with unready status: [{' '.join(unready)}]"
    return condition


def _apply_readiness_gates(observed: Observed, ready: core.PodCondition) -> None:
    statuses = {condition.type: condition.status for condition in observed.old.conditions}
    open_gates = [
        gate.conditionType for gate in observed.pod.spec.readinessGates if statuses.get(gate.conditionType) != "True"
    ]
    if ready.status == "True" and open_gates:
        ready.status = "False"
        ready.reason = "ReadinessGatesNotReady"
        ready.message = ", ".join(
            f'the status of pod readiness gate "{gate}" is not "True", but {statuses[gate]}'
            if gate in statuses
            else f'corresponding condition of pod readiness gate "{gate}" does not exist.'
            for gate in open_gates
        )


def with_transition_time(
    condition: core.PodCondition, old: Iterable[core.PodCondition], now: float
) -> core.PodCondition:
    """Set a condition's lastTransitionTime and return the condition.

    The old time is kept if the status is unchanged.
    """
    before = next((entry for entry in old if entry.type == condition.type), None)
    if before is not None and before.status == condition.status and before.HasField("lastTransitionTime"):
        condition.lastTransitionTime.CopyFrom(before.lastTransitionTime)
    else:
        condition.lastTransitionTime.CopyFrom(time_of(now))
    return condition
