"""Decides when to restart a component, and when to write a backup.

The backoff follows the kubelet's: the first restart is immediate, and later delays double from 10 seconds up to five
minutes. This module is pure (it does no I/O).
"""

from knarr.concurrency.backoff import Backoff

BACKOFF_FIRST_S = 10.0
BACKOFF_MAX_S = 300.0
BACKOFF_RESET_S = 600.0
"""How long a component must run before its restart backoff is reset."""
BACKOFF_SHORT_S = 3.0
"""The maximum restart delay for the proxy, the runtime and the port forwarder, which running pods depend on."""

BACKUP_INTERVAL_S = 12 * 3600.0

USUAL_START_CPU_S = 0.05
"""The CPU time that the supervisor needs to start on a typical host."""
SLOWNESS_MAX = 100.0


def failures_after(failures: int, ran_s: float) -> int:
    """Return the new count of consecutive failures for a component that exited after ``ran_s`` seconds."""
    return 1 if ran_s >= BACKOFF_RESET_S else failures + 1


def backoff_s(failures: int, limit_s: float = BACKOFF_MAX_S) -> float:
    """Return the delay before restarting a component that has failed ``failures`` times in a row."""
    return Backoff(BACKOFF_FIRST_S, limit_s).delay_s(failures - 1)


def is_backup_due(age_s: float) -> bool:
    """Return whether a backup is due, given the last backup's age. A negative age (clock set back) counts as due."""
    return not 0 <= age_s < BACKUP_INTERVAL_S


def slowness(start_cpu_s: float) -> float:
    """Estimate how many times slower than usual this CPU is, from the CPU time that the supervisor took to start.

    An emulated CPU is 10 to 40 times slower.
    """
    return min(max(start_cpu_s / USUAL_START_CPU_S, 1.0), SLOWNESS_MAX)
