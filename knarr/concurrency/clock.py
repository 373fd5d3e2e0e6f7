"""Aligns periodic timers, and detects jumps of the wall clock.

The wall clock jumps when it is set, or when the host resumes from suspend. Timers run on the monotonic clock, which
never jumps, so a delay that was computed from the wall clock is wrong after a jump.
"""

import time
lazy import asyncio

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

JUMP_S = 30.0
"""The smallest change of the wall clock that counts as a jump. Smaller changes add up until they reach it."""
POLL_S = 2.0
EARLY_S = 0.005
"""How early a timer may fire, given that event loops round times to milliseconds."""


def until_tick(period_s: float, now: float | None = None) -> float:
    """The time from ``now`` to the next multiple of ``period_s`` on the monotonic clock, which all processes share.

    Periodic tasks that sleep this long run together, so that the host wakes up once for all of them.
    """
    return period_s + EARLY_S - ((time.monotonic() if now is None else now) + EARLY_S) % period_s


class JumpDetector:
    """Detects jumps of the wall clock by comparing it with the monotonic clock."""

    def __init__(self) -> None:
        self._offset = time.time() - time.monotonic()

    def has_jumped(self) -> bool:
        """Return whether the wall clock has jumped in either direction since the last jump that was reported."""
        offset = time.time() - time.monotonic()
        if abs(offset - self._offset) < JUMP_S:
            return False
        self._offset = offset
        return True


async def sleep(seconds: float) -> None:
    """Like ``asyncio.sleep``, but return early if the clock jumps."""
    detector = JumpDetector()
    deadline = time.monotonic() + seconds
    while (remaining_s := deadline - time.monotonic()) > 0 and not detector.has_jumped():  # noqa: ASYNC110 - no event exists
        await asyncio.sleep(min(remaining_s, until_tick(POLL_S)))


async def on_jump(callback: Callable[[], None]) -> None:
    """Call ``callback`` after each jump of the wall clock, until canceled."""
    while True:
        await sleep(float("inf"))
        callback()
