"""Clocks of event loops that a test controls, so that its result does not depend on the speed of the host."""

import asyncio
import selectors
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock


class _SkippingSelector(selectors.DefaultSelector):
    """Adds each timeout to ``now`` instead of waiting for it."""

    now = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self.now += timeout or 0
        return super().select(None if timeout is None else 0)


class _VirtualTimeLoop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        self._clock = _SkippingSelector()
        super().__init__(self._clock)

    def time(self) -> float:
        return self._clock.now


def run_in_virtual_time[T](work: Coroutine[Any, Any, T]) -> T:
    """Run code without I/O in a loop whose clock only moves by jumping to the next timer."""
    with asyncio.Runner(loop_factory=_VirtualTimeLoop) as runner:
        return runner.run(work)


@contextmanager
def stopped_clock() -> Iterator[Callable[[float], None]]:
    """Stop the clock of the running loop, and yield a function that advances it by some seconds.

    I/O continues. No sleep or timeout ends by itself, so ``until_async`` cannot be used in the block.
    """
    loop = asyncio.get_running_loop()
    now = loop.time()

    def advance(seconds: float) -> None:
        nonlocal now
        now += seconds

    with mock.patch.object(loop, "time", lambda: now):
        yield advance
