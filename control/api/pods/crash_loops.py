"""Whether a container is crash-looping, for ``ctl why``, ``ctl wait`` and ``ctl ui``. Pure.

Kubernetes has no such state: CrashLoopBackOff is shown only between two runs, and during each short run the container
looks healthy. So a container counts as crash-looping while it is down after a crash, and after repeated crashes also
until it has clearly outlived its last run.

The web UI runs in the browser, and has ``is_failing`` in JavaScript (``status.js``). One table tests both.
"""

from knarr.control.api.pods.restarts import should_restart
from knarr.protos.k8s import core_v1_pb2 as core

STABLE_S = 10
"""By how much a container must outlive its last run to no longer count as crashing, in seconds."""
BACKOFF_RESET_S = 600
"""Failures after longer runs do not count as a crash loop, in seconds. The kubelet then resets its back-off, too."""
EARLY_CRASH_S = 60
"""After a shorter first run, a crash is likely to be the start of a crash loop, in seconds."""
SHUTDOWN_EXIT_CODES = (0, 137, 143, 255)
"""These may come from a shutdown of the node, and are a failure only if the kubelet has backed off."""


def has_crashed(pod: core.Pod, status: core.ContainerStatus) -> bool:
    """Whether a container is down because it failed, or because it exited although it must keep running."""
    if not status.state.HasField("terminated"):
        return status.state.waiting.reason == "CrashLoopBackOff"
    if status.state.terminated.exitCode != 0:
        return True
    return any(spec.name == status.name and should_restart(spec, pod.spec, 0) for spec in pod.spec.containers)


def may_crash_again(status: core.ContainerStatus, now: float, has_backed_off: bool | None = None) -> bool:
    """Whether a running container's last run was short and failed, and this one has not yet clearly outlived it.

    ``has_backed_off``: whether the kubelet reported a back-off after the last run. Callers without the pod's events
    omit it, and a back-off is then assumed for every restart but the first, which is immediate.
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


def is_failing(pod: core.Pod, status: core.ContainerStatus, now: float) -> bool:
    """Whether a live view marks a container: it is crash-looping, or is in its second run after an early crash.

    Without the second case, the mark would disappear between the first two crashes of every crash loop.
    """
    return is_crash_looping(pod, status, now) or (may_crash_again(status, now) and _last_run_s(status) < EARLY_CRASH_S)


def _last_run_s(status: core.ContainerStatus) -> int:
    last = status.lastState.terminated
    return last.finishedAt.seconds - last.startedAt.seconds
