"""Helpers that interpret a pod's status."""

import time
from collections.abc import Sequence

from knarr.control.api import meta
from knarr.control.api.pods import crash_loops
from knarr.control.api.pods.waiting import CRASHED, start_failure
from knarr.ctl.dev.targets.status import STABLE_S
from knarr.protos.k8s.core_v1_pb2 import ContainerPort, ContainerStateTerminated, ContainerStatus, Pod


def is_initializing(pod: Pod) -> bool:
    """Return whether a pending pod has a running init container."""
    if pod.status.phase != "Pending":
        return False
    return any(status.state.HasField("running") for status in pod.status.initContainerStatuses)


def probe_delay_s(pods: Sequence[Pod]) -> int:
    """Return the longest initial delay among the readiness probes of the running pods."""
    containers = [container for pod in pods if pod.status.phase == "Running" for container in pod.spec.containers]
    return max((container.readinessProbe.initialDelaySeconds for container in containers), default=0)


def is_ready(pod: Pod) -> bool:
    """Return whether a pod has succeeded, or is ready and not crash-looping.

    Without a readiness probe, Kubernetes reports a crash-looping pod as ready after each restart.
    """
    if pod.status.phase == "Succeeded":
        return True
    return meta.pod_is_ready(pod) and not is_crashing(pod)


def is_crashing(pod: Pod) -> bool:
    """Return whether a container has crashed, or restarted too recently to be considered stable."""
    return any(_may_crash(pod, status, time.time()) for status in pod.status.containerStatuses)


def _may_crash(pod: Pod, status: ContainerStatus, now: float) -> bool:
    state = status.state
    if not status.restartCount or not state.HasField("running"):
        return state.waiting.reason in CRASHED or bool(state.terminated.exitCode)
    if now - state.running.startedAt.seconds < STABLE_S:
        return True
    if has_probe(pod):
        return crash_loops.is_crash_looping(pod, status, now)
    return crash_loops.is_failing(pod, status, now)


def last_crash(status: ContainerStatus) -> ContainerStateTerminated | None:
    """Return how a container's previous run ended, unless it succeeded or was stopped from outside."""
    end = status.lastState.terminated
    is_stop = end.exitCode in (0, 137, 143) or end.reason.endswith("Unknown")
    return None if is_stop and end.reason != "OOMKilled" else end


def has_probe(pod: Pod) -> bool:
    """Return whether any container has a readiness or startup probe."""
    return any(item.HasField("readinessProbe") or item.HasField("startupProbe") for item in pod.spec.containers)


def tcp_ports(pod: Pod) -> list[ContainerPort]:
    """Return the TCP ports that a pod's containers declare."""
    return [port for container in pod.spec.containers for port in container.ports if port.protocol == "TCP"]


def has_completed(pod: Pod) -> bool:
    """Whether the pod's first container has exited with the code 0."""
    if not pod.spec.containers:
        return False
    name = pod.spec.containers[0].name
    states = [status.state for status in pod.status.containerStatuses if status.name == name]
    return any(state.HasField("terminated") and state.terminated.exitCode == 0 for state in states)


def has_failed(pod: Pod) -> bool:
    """Return whether the pod has failed, or a container has exited with an error or cannot start."""
    if pod.status.phase == "Failed":
        return True
    states = [status.state for status in all_statuses(pod)]
    return any(state.terminated.exitCode or start_failure(state.waiting) for state in states)


def all_statuses(pod: Pod) -> list[ContainerStatus]:
    """Return the statuses of a pod's init containers and regular containers."""
    return [*pod.status.initContainerStatuses, *pod.status.containerStatuses]


def running_ids(pod: Pod) -> dict[str, str]:
    """Map the name of each running container to its ID. Init containers are not included."""
    statuses = pod.status.containerStatuses
    return {status.name: status.containerID for status in statuses if status.state.HasField("running")}


def runs_of(pod: Pod) -> list[tuple[str, bool]]:
    """The ID of each container, and whether it runs.

    Whole statuses cannot be compared, because Kubernetes' API server includes empty fields in some
    encodings and omits them in others.
    """
    statuses = pod.status.containerStatuses
    return [(status.containerID, status.state.HasField("running")) for status in statuses]
