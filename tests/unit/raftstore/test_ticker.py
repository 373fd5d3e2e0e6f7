"""Ticks follow the clock, even if the event loop could not count them in time."""

import asyncio

import pytest
from support.clocks import run_in_virtual_time

from knarr.raftstore import ticker
from knarr.raftstore.ticker import Ticker


@pytest.mark.parametrize(
    ("late_max", "passed_s", "ticks"),
    [(1, 0.04, 0), (1, 0.1, 1), (1, 5.0, 1), (10, 0.1, 1), (10, 0.72, 7), (10, 5.0, 10)],
)
def test_late_ticks_are_made_up_for_within_bounds(
    monkeypatch: pytest.MonkeyPatch, late_max: int, passed_s: float, ticks: int
) -> None:
    now = [100.0]
    counted = [0]
    monkeypatch.setattr(ticker, "_now", lambda: now[0])
    counting = Ticker(0.1, lambda: counted.__setitem__(0, counted[0] + 1), late_max)
    now[0] += passed_s
    counting.catch_up()
    counting.catch_up()
    assert counted == [ticks]
    now[0] += 0.1
    counting.catch_up()
    assert counted == [ticks + 1]


def test_an_idle_ticker_stops_and_does_not_count_that_time(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        now = asyncio.get_running_loop().time
        ticks = []
        is_idle = True
        monkeypatch.setattr(ticker, "_now", now)
        counting = Ticker(0.1, lambda: ticks.append(round(now(), 3)), 10, lambda: is_idle)
        task = asyncio.create_task(counting.run())
        await asyncio.sleep(30)
        counting.resume()
        await asyncio.sleep(30)
        is_idle = False
        counting.resume()
        await asyncio.sleep(0.25)
        task.cancel()
        assert ticks == [0.1, 60.1, 60.2]

    run_in_virtual_time(run())
