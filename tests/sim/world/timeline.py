"""Virtual time: the clocks of a run, and the events that are due later."""

import heapq
import itertools
from collections.abc import Callable

START_S = 1000.0
"""The monotonic time at which every run starts."""
EPOCH_S = 1_800_000_000.0
"""The time of the wall clock at which every run starts."""


class Timeline:
    """Runs actions in the order of their times, and in the order of their addition if the times are equal."""

    def __init__(self) -> None:
        self.now = START_S
        self.wall_offset_s = EPOCH_S - START_S
        self._events: list[tuple[float, int, Callable[..., object], tuple[object, ...]]] = []
        self._numbers = itertools.count()

    def at(self, when: float, action: Callable[..., object], *args: object) -> None:
        """Call ``action`` at a monotonic time, outside of all processes."""
        heapq.heappush(self._events, (when, next(self._numbers), action, args))

    def after(self, delay_s: float, action: Callable[..., object], *args: object) -> None:
        """Call ``action`` after a delay, outside of all processes."""
        self.at(self.now + delay_s, action, *args)

    def run_next(self) -> None:
        """Advance to the next event, and run it."""
        when, _, action, args = heapq.heappop(self._events)
        self.now = max(self.now, when)
        action(*args)

    def read_wall_clock(self) -> float:
        """Return the Unix time. Reading it takes a microsecond, so that two timestamps differ as real ones do."""
        self.now += 1e-6
        return self.now + self.wall_offset_s
