"""Detect crash-looping containers, for ``control/insight/health`` and ``ctl wait``.

Kubernetes shows CrashLoopBackOff only between runs, so a crashing container looks healthy during each short run. Here,
a container that has crashed repeatedly counts as crash-looping until it has run clearly longer than last time.

This module is pure (it does no I/O).
"""

from knarr.control.api.pods.restarts import should_restart
from knarr.control.api.pods.waiting import CRASHED
from knarr.protos.k8s import core_v1_pb2 as core

STABLE_S = 10
"""The extra seconds that a restarted container must keep running before it is considered stable."""
BACKOFF_RESET_S = 600
"""The run time in seconds after which a failure is not part of a crash loop.

It matches the kubelet's back-off reset.
"""
EARLY_CRASH_S = 60
"""A first crash within this many seconds of starting is treated as the likely start of a crash loop."""
SHUTDOWN_EXIT_CODES = (0, 137, 143, 255)
"""Exit codes that a node shutdown can cause, so they do not prove that a container crashed."""


def has_crashed(pod: core.Pod, status: core.ContainerStatus) -> bool:
    """Whether a container is down because it failed, or because it exited although it must keep running."""
    if not status.state.HasField("terminated"):
        return status.state.waiting.reason in CRASHED
    if status.state.terminated.exitCode != 0:
        return True
    return any(spec.name == status.name and should_restart(spec, pod.spec, 0) for spec in pod.spec.containers)


def may_crash_again(status: core.ContainerStatus, now: float, has_backed_off: bool | None = None) -> bool:
    """Return whether a running container failed quickly last time, and has not yet run clearly longer this time.

    ``has_backed_off`` says whether the kubelet reported a back-off after the last run. If it is None, a back-off is
    assumed for every restart except the first.
    """
    if not (status.state.HasField("running") and status.lastState.HasField("terminated")):
        return False
    last = status.lastState.terminated
    if last.reason.endswith("Unknown"):  # the node was restarted
        return False
    if has_backed_off is None:
        has_backed_off = status.restartCount > 1
    last_run_s = _last_run_s(status)
    uptime_s = now - status.state.running.startedAt.seconds
    if last.reason != "OOMKilled" and last.exitCode in SHUTDOWN_EXIT_CODES and not has_backed_off:
        return status.restartCount > 1 and max(last_run_s, uptime_s) < STABLE_S
    return last_run_s < BACKOFF_RESET_S and uptime_s < 1.5 * last_run_s + STABLE_S


def is_crash_looping(
    pod: core.Pod, status: core.ContainerStatus, now: float, has_backed_off: bool | None = None
) -> bool:
    """Whether a container is down after a crash, or is running between repeated crashes."""
    return has_crashed(pod, status) or (status.restartCount > 1 and may_crash_again(status, now, has_backed_off))


def has_crashed_early(status: core.ContainerStatus, now: float) -> bool:
    """Whether a container was just restarted after an early first crash, which is how every crash loop begins."""
    return status.restartCount == 1 and may_crash_again(status, now) and _last_run_s(status) < EARLY_CRASH_S


def _last_run_s(status: core.ContainerStatus) -> int:
    last = status.lastState.terminated
    return last.finishedAt.seconds - last.startedAt.seconds
