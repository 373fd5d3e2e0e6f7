"""Judges a pod by its status. Pure, except for the clock."""

import time
from collections.abc import Sequence

from knarr.control.api import meta
from knarr.ctl.dev.targets.status import STABLE_S
from knarr.protos.k8s.core_v1_pb2 import Pod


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
    has_just_restarted = any(
        status.restartCount and time.time() - status.state.running.startedAt.seconds < STABLE_S
        for status in pod.status.containerStatuses
    )
    return pod.status.phase == "Succeeded" or (
        meta.condition_is(pod.status.conditions, "Ready") and not has_just_restarted
    )


def has_completed(pod: Pod) -> bool:
    """Whether the pod's first container has exited with the code 0."""
    states = (status.state for status in pod.status.containerStatuses[:1])
    return any(state.HasField("terminated") and state.terminated.exitCode == 0 for state in states)


def has_failed(pod: Pod) -> bool:
    """Whether one of its containers has exited with an error, or cannot start."""
    return pod.status.phase == "Failed" or any(
        status.state.terminated.exitCode
        or status.state.waiting.reason not in ("", "ContainerCreating", "PodInitializing")
        for status in (*pod.status.initContainerStatuses, *pod.status.containerStatuses)
    )
