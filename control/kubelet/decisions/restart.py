"""When an ended container restarts: restart policy and crash-loop back-off. Pure.

The delays are Kubernetes': the first restart is immediate, then 10 s doubling to 5 min; a run of ten minutes resets the
sequence. Each container stores the delay before its successor may start in the annotation
``knarr.dev/restart-backoff-seconds``, so the sequence survives a kubelet restart.
"""

from control.kubelet.decisions.state import Container

BACKOFF_INITIAL_S = 10.0
BACKOFF_MAX_S = 300.0
RESET_AFTER_S = 2 * BACKOFF_MAX_S


def finished(container: Container, policy: str) -> bool:
    """True if ``container`` has ended and the pod's restart ``policy`` does not restart it."""
    return container.over and (policy == "Never" or (policy == "OnFailure" and container.succeeded))


def restart_at(container: Container) -> float:
    """The earliest time, seconds since the epoch, at which the successor of ``container`` may start."""
    return container.finished_s + (0.0 if _ran_long(container) else container.backoff_s)


def is_backing_off(container: Container, now: float) -> bool:
    """Whether the successor has to wait. A wait beyond the longest back-off means that the clock was set back."""
    return 0 < restart_at(container) - now <= RESET_AFTER_S


def successor_backoff_s(container: Container) -> float:
    """The delay to store in the successor of ``container``."""
    if _ran_long(container) or container.backoff_s == 0:
        return BACKOFF_INITIAL_S
    return min(2 * container.backoff_s, BACKOFF_MAX_S)


def _ran_long(container: Container) -> bool:
    return container.started_s > 0 and container.finished_s - container.started_s >= RESET_AFTER_S
