"""When to restart a component that has ended, and when one that does not answer counts as hung.

Pure: times are given, decisions are returned.
"""

from __future__ import annotations

BACKOFF_FIRST_S = 10.0
BACKOFF_MAX_S = 300.0
RAN_WELL_S = 600.0
"""The kubelet's figures: the first restart is immediate, the next waits 10 s, and each further one twice as long, up to
five minutes. After a run of ten minutes this starts from the beginning."""
BACKOFF_SHORT_S = 3.0
"""The limit for components that running workloads depend on: proxy, runtime and port forwarder."""

PATIENCE_S = 90.0
"""How long a component may leave a question unanswered that it could answer, before it is restarted."""
PATIENCE_START_S = 300.0
"""The same for a component that has not answered since its start."""

BACKUP_INTERVAL_S = 12 * 3600.0

USUAL_START_CPU_S = 0.05
"""The processor time in which the supervisor starts on a usual machine."""
SLOWNESS_MAX = 100.0


def failures_after(failures: int, ran_s: float) -> int:
    """How many times in a row a component has failed, now that it has ended once more after ``ran_s`` seconds."""
    return 1 if ran_s >= RAN_WELL_S else failures + 1


def backoff_s(failures: int, limit_s: float = BACKOFF_MAX_S) -> float:
    """How long to wait before a component is started again that has failed ``failures`` times in a row."""
    if failures <= 1:
        return 0.0
    return min(BACKOFF_FIRST_S * 2.0 ** min(failures - 2, 30), limit_s)


def is_backup_due(age_s: float) -> bool:
    """Whether to write a backup when the newest has this age. A negative age means that the clock was set back."""
    return not 0 <= age_s < BACKUP_INTERVAL_S


def slowness(start_cpu_s: float) -> float:
    """How many times slower this processor is than a usual one, by the processor time of the supervisor's own start.

    An emulated one is 10 to 40 times slower.
    """
    return min(max(start_cpu_s / USUAL_START_CPU_S, 1.0), SLOWNESS_MAX)


def chance_s(elapsed_s: float, cpu_s: float, is_waiting: bool, slowness: float) -> float:
    """How much of the last ``elapsed_s`` a component could have used to answer the question that waits for it.

    A component that runs, or waits for the processor or the disk, may be merely slow: only the processor time that it
    got counts, by the measure of a usual machine. A component that sleeps although a question waits for it is not slow.

    Args:
        elapsed_s: the time since the last look at it.
        cpu_s: the processor time that it used meanwhile.
        is_waiting: whether it runs, or waits for the machine.
        slowness: see ``slowness``.
    """
    return min(elapsed_s, cpu_s / slowness) if is_waiting else elapsed_s


def is_hung(chance_s: float, has_answered: bool, hangs: int) -> bool:
    """Whether to restart a component that runs and does not answer.

    Args:
        chance_s: how long it could have answered.
        has_answered: whether it ever answered since it was started.
        hangs: how many times in a row it was restarted for this. Each doubles the patience.
    """
    return chance_s >= (PATIENCE_S if has_answered else PATIENCE_START_S) * 2 ** min(hangs, 5)
