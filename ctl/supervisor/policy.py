"""Decides when to restart a component, and when an unresponsive component counts as hung.

The backoff follows the kubelet's: the first restart is immediate, and later delays double from 10 seconds up to five
minutes. This module is pure (it does no I/O).
"""

from __future__ import annotations

BACKOFF_FIRST_S = 10.0
BACKOFF_MAX_S = 300.0
BACKOFF_RESET_S = 600.0
"""How long a component must run before its restart backoff is reset."""
BACKOFF_SHORT_S = 3.0
"""The maximum restart delay for the proxy, the runtime and the port forwarder, which running pods depend on."""

LIVENESS_TIMEOUT_S = 90.0
"""How long a component may ignore a liveness probe before it is restarted, not counting CPU or disk waits."""
STARTUP_TIMEOUT_S = 300.0
"""How long a newly started component may take to answer its first liveness probe."""

BACKUP_INTERVAL_S = 12 * 3600.0

USUAL_START_CPU_S = 0.05
"""The CPU time that the supervisor needs to start on a typical host."""
SLOWNESS_MAX = 100.0


def failures_after(failures: int, ran_s: float) -> int:
    """Return the new count of consecutive failures for a component that exited after ``ran_s`` seconds."""
    return 1 if ran_s >= BACKOFF_RESET_S else failures + 1


def backoff_s(failures: int, limit_s: float = BACKOFF_MAX_S) -> float:
    """Return the delay before restarting a component that has failed ``failures`` times in a row."""
    if failures <= 1:
        return 0.0
    return min(BACKOFF_FIRST_S * 2.0 ** min(failures - 2, 30), limit_s)


def is_backup_due(age_s: float) -> bool:
    """Return whether a backup is due, given the last backup's age. A negative age (clock set back) counts as due."""
    return not 0 <= age_s < BACKUP_INTERVAL_S


def slowness(start_cpu_s: float) -> float:
    """Estimate how many times slower than usual this CPU is, from the CPU time that the supervisor took to start.

    An emulated CPU is 10 to 40 times slower.
    """
    return min(max(start_cpu_s / USUAL_START_CPU_S, 1.0), SLOWNESS_MAX)


def effective_wait_s(elapsed_s: float, cpu_s: float, is_waiting: bool, slowness: float) -> float:
    """Return how much of ``elapsed_s`` counts toward a component's liveness timeout.

    If the component is running or waiting for CPU or disk (``is_waiting``), it may just be slow. Then only its CPU time
    ``cpu_s`` counts, divided by the host's ``slowness`` factor. If the component is sleeping, the whole time counts.
    """
    return min(elapsed_s, cpu_s / slowness) if is_waiting else elapsed_s


def is_hung(effective_s: float, has_responded: bool, hangs: int) -> bool:
    """Return whether a component has been unresponsive for long enough to be restarted.

    Args:
        effective_s: how long the probe has gone unanswered, adjusted for host load.
        has_responded: whether the component has answered any probe since it started.
        hangs: the number of consecutive restarts due to hangs. Each one doubles the timeout.
    """
    limit_s: float = (LIVENESS_TIMEOUT_S if has_responded else STARTUP_TIMEOUT_S) * 2 ** min(hangs, 5)
    return effective_s >= limit_s
