"""Helpers that read a pod's status. Whether a pod is ready or failing is decided in ``control/insight/health``."""

import time
from collections.abc import Sequence

from knarr.control.api import meta
from knarr.control.insight.health.pods import RESTARTED, all_statuses, judge_pod
from knarr.control.insight.health.states import CRASH_LOOP, CRASHED, State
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
    """Return whether a pod is ready or has completed, and none of its containers was restarted a moment ago."""
    now = time.time()
    restarted = [status for status in pod.status.containerStatuses if status.restartCount]
    is_stable = all(now - status.state.running.startedAt.seconds >= STABLE_S for status in restarted)
    return is_stable and judge_pod(pod, now).is_good


def is_crashing(pod: Pod) -> bool:
    """Return whether a container has crashed, and has not recovered yet."""
    return judge_pod(pod, time.time()).reason in (CRASHED, CRASH_LOOP, RESTARTED)


def last_crash(status: ContainerStatus) -> ContainerStateTerminated | None:
    """Return how a container's previous run ended, unless it succeeded or was stopped from outside."""
    end = status.lastState.terminated
    is_stop = end.exitCode in (0, 137, 143) or end.reason.endswith("Unknown")
    return None if is_stop and end.reason != "OOMKilled" else end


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
    """Return whether a pod has failed, or is failing because one of its containers is down."""
    health = judge_pod(pod, time.time())
    down = [status.name for status in all_statuses(pod) if not status.state.HasField("running")]
    return health.state is State.FAILING and (meta.pod_is_finished(pod) or health.part in down)


def running_ids(pod: Pod) -> dict[str, str]:
    """Map the name of each running container to its ID. Init containers are not included."""
    statuses = pod.status.containerStatuses
    return {status.name: status.containerID for status in statuses if status.state.HasField("running")}


def runs_of(pod: Pod) -> list[tuple[str, bool]]:
    """Return (container ID, whether it is running) for each of a pod's containers.

    Whole statuses cannot be compared, because Kubernetes' API server includes empty fields in some encodings and omits
    them in others.
    """
    statuses = pod.status.containerStatuses
    return [(status.containerID, status.state.HasField("running")) for status in statuses]
