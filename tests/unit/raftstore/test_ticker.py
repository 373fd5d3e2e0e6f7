"""Ticks follow the clock, even if the event loop could not count them in time."""

import asyncio

import pytest

from raftstore import ticker
from raftstore.ticker import Ticker


@pytest.mark.parametrize(
    ("late_max", "passed_s", "ticks"),
    [(1, 0.04, 0), (1, 0.1, 1), (1, 5.0, 1), (10, 0.1, 1), (10, 0.72, 7), (10, 5.0, 10)],
)
def test_late_ticks_are_made_up_for_within_bounds(
    monkeypatch: pytest.MonkeyPatch, late_max: int, passed_s: float, ticks: int
) -> None:
    now, counted = [100.0], [0]
    monkeypatch.setattr(ticker, "_now", lambda: now[0])
    counting = Ticker(0.1, lambda: counted.__setitem__(0, counted[0] + 1), late_max)
    now[0] += passed_s
    counting.catch_up()
    counting.catch_up()
    assert counted == [ticks]
    now[0] += 0.1
    counting.catch_up()
    assert counted == [ticks + 1]


async def test_the_ticker_wakes_up_less_often_while_idle(monkeypatch: pytest.MonkeyPatch) -> None:
    slept: list[float] = []

    async def sleep(seconds: float) -> None:
        slept.append(round(seconds, 3))
        if len(slept) == 3:
            raise asyncio.CancelledError

    monkeypatch.setattr(asyncio, "sleep", sleep)
    idle_states = iter([False, True, False])
    with pytest.raises(asyncio.CancelledError):
        await Ticker(0.1, lambda: None, 1, lambda: next(idle_states)).run()
    assert slept == [0.1, 0.5, 0.1]
