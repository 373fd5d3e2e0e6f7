"""Generate the core's ticks from the system clock."""

import asyncio
from collections.abc import Callable

from knarr import portable

IDLE_TICKS = 5
"""How many ticks are delivered together while the member is idle. It is less than any election timeout."""


class Ticker:
    """Calls ``tick`` once for every interval that has passed."""

    def __init__(
        self,
        interval_s: float,
        tick: Callable[[], None],
        late_max: int,
        is_idle: Callable[[], bool] = lambda: False,
    ) -> None:
        """After a delay of the process, at most ``late_max`` overdue ticks are delivered, and the rest is dropped.

        With 1, a delayed member does not mistake its own delay for silence of the others. With lease reads the leader
        needs all ticks, or it would underestimate the age of its lease.

        While ``is_idle`` returns True, the process wakes up less often.
        """
        self._interval_s = interval_s
        self._tick = tick
        self._late_max = late_max
        self._is_idle = is_idle
        self._counted_s = _now()

    async def run(self) -> None:
        """Tick until canceled."""
        while True:
            await asyncio.sleep(self._interval_s * (IDLE_TICKS if self._is_idle() else 1))
            self.catch_up()

    def catch_up(self) -> None:
        """Deliver the ticks that are due."""
        due = round((_now() - self._counted_s) / self._interval_s)
        self._counted_s += due * self._interval_s
        for _ in range(min(due, self._late_max)):
            self._tick()


def _now() -> float:
    return portable.uptime_s()  # also counts time while the host is suspended
