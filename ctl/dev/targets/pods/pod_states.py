"""Judges a pod by its status. Pure, except for the clock."""

import time
from collections.abc import Sequence

from knarr.control.api import meta
from knarr.control.api.pods import crash_loops
from knarr.control.api.pods.waiting import start_failure
from knarr.ctl.dev.targets.status import STABLE_S
from knarr.protos.k8s.core_v1_pb2 import ContainerPort, ContainerStatus, Pod


def is_initializing(pod: Pod) -> bool:
    """Whether one of its init containers is running."""
    return pod.status.phase == "Pending" and any(
        status.state.HasField("running") for status in pod.status.initContainerStatuses
    )


def probe_delay_s(pods: Sequence[Pod]) -> int:
    """How long running pods are expected to stay unready, because their readiness probes have not begun."""
    running = (pod for pod in pods if pod.status.phase == "Running")
    return max((item.readinessProbe.initialDelaySeconds for pod in running for item in pod.spec.containers), default=0)


def is_ready(pod: Pod) -> bool:
    """A container without a readiness probe is ready during each short run of a crash loop, which does not count."""
    if pod.status.phase == "Succeeded":
        return True
    return meta.condition_is(pod.status.conditions, "Ready") and not is_crashing(pod)


def is_crashing(pod: Pod) -> bool:
    """Whether one of its containers is down after a crash, or has not yet outlived its last run."""
    return any(_may_crash(pod, status, time.time()) for status in pod.status.containerStatuses)


def _may_crash(pod: Pod, status: ContainerStatus, now: float) -> bool:
    if not status.restartCount or not status.state.HasField("running"):
        return status.state.waiting.reason == "CrashLoopBackOff" or bool(status.state.terminated.exitCode)
    if now - status.state.running.startedAt.seconds < STABLE_S:
        return True
    is_failing = crash_loops.is_crash_looping if has_probe(pod) else crash_loops.is_failing
    return is_failing(pod, status, now)


def has_probe(pod: Pod) -> bool:
    """Whether the kubelet checks anything before it calls the pod ready."""
    return any(item.HasField("readinessProbe") or item.HasField("startupProbe") for item in pod.spec.containers)


def tcp_ports(pod: Pod) -> list[ContainerPort]:
    """The TCP ports that its containers declare."""
    return [port for container in pod.spec.containers for port in container.ports if port.protocol == "TCP"]


def has_completed(pod: Pod) -> bool:
    """Whether the pod's first container has exited with the code 0."""
    first = [container.name for container in pod.spec.containers[:1]]
    states = (status.state for status in pod.status.containerStatuses if status.name in first)
    return any(state.HasField("terminated") and state.terminated.exitCode == 0 for state in states)


def has_failed(pod: Pod) -> bool:
    """Whether one of its containers has exited with an error, or cannot start."""
    return pod.status.phase == "Failed" or any(
        status.state.terminated.exitCode or start_failure(status.state.waiting)
        for status in (*pod.status.initContainerStatuses, *pod.status.containerStatuses)
    )


def runs_of(pod: Pod) -> list[tuple[str, bool]]:
    """The ID of each container, and whether it runs. Whole statuses cannot be compared, because Kubernetes' API server
    includes empty fields in some encodings and omits them in others."""
    return [(status.containerID, status.state.HasField("running")) for status in pod.status.containerStatuses]
