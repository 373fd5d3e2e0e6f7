"""Generates the ticks that drive Raft's heartbeat and election timers."""

import asyncio
from collections.abc import Callable

from knarr.installation import portable


class Ticker:
    """Calls ``tick`` once for every interval that has passed."""

    def __init__(
        self,
        interval_s: float,
        tick: Callable[[], None],
        late_max: int,
        is_idle: Callable[[], bool] = lambda: False,
    ) -> None:
        """Create a ticker that delivers at most ``late_max`` overdue ticks after the process was stalled.

        With a limit of 1, a stalled member does not mistake its own delay for silence from the others. With lease
        reads, the leader needs the missed ticks, or it would underestimate the age of its lease.

        Ticking pauses while ``is_idle`` returns True, so that an idle store does not wake up. Call :meth:`resume` when
        that result may have changed.
        """
        self._interval_s = interval_s
        self._tick = tick
        self._late_max = late_max
        self._is_idle = is_idle
        self._counted_s = _now()
        self._is_running = asyncio.Event()
        self._is_running.set()

    async def run(self) -> None:
        """Tick until canceled."""
        while True:
            await asyncio.sleep(self._interval_s)
            self.catch_up()
            if self._is_idle():
                self._is_running.clear()
                await self._is_running.wait()

    def resume(self) -> None:
        """Resume ticking, unless the member is still idle. The idle time does not count toward any timeout."""
        if not (self._is_running.is_set() or self._is_idle()):
            self._counted_s = _now()
            self._is_running.set()

    def catch_up(self) -> None:
        """Deliver the ticks that are due."""
        due = round((_now() - self._counted_s) / self._interval_s)
        self._counted_s += due * self._interval_s
        for _ in range(min(due, self._late_max)):
            self._tick()


def _now() -> float:
    return portable.uptime_s()  # also counts time while the host is suspended
