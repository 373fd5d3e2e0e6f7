"""Decides when emulated memory limits are checked, and which processes are killed.

The choice of processes follows the kernel's OOM killer (mm/oom_kill.c). This module is pure (it does no I/O).
"""

from collections.abc import Iterable
from dataclasses import dataclass

IDLE_S = 1.0
NEAR_S = 0.2
BUSY_S = 0.025
"""The time between two checks if the usage is steady, if it is near the limit, and if it may be growing."""
YOUNG_S = 2.0
"""How long a container is expected to grow after its start."""
IMMUNE = -1000


@dataclass(frozen=True)
class Candidate:
    """A process, with its resident size and its ``oom_score_adj``."""

    pid: int
    resident_bytes: int
    adjustment: int


def rank_victims(candidates: Iterable[Candidate], limit_bytes: int) -> list[Candidate]:
    """Return the processes that may be killed, in the order in which the kernel's OOM killer would choose them.

    A process's score is its resident memory, plus a thousandth of the limit for each point of its ``oom_score_adj``.
    """
    killable = [candidate for candidate in candidates if candidate.adjustment != IMMUNE]
    return sorted(killable, key=lambda one: one.resident_bytes + one.adjustment * limit_bytes // 1000, reverse=True)


def next_check_s(age_s: float, growth_bytes: int, used_bytes: int, limit_bytes: int) -> float:
    """Return the time until the next check. ``growth_bytes`` is the change since the previous one."""
    if age_s < YOUNG_S or growth_bytes > limit_bytes // 200 or used_bytes > limit_bytes:
        return BUSY_S
    return NEAR_S if used_bytes > 0.9 * limit_bytes else IDLE_S
