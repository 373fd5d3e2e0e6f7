"""``ctl up`` extends its readiness timeout while a component is starved of resources."""

import asyncio
import os

import pytest
from support.clocks import run_in_virtual_time

from knarr.ctl.local.host import readiness
from knarr.ctl.local.host.processes import identify


async def work(duration_s: float) -> str:
    await asyncio.sleep(duration_s)
    return "done"


@pytest.mark.parametrize("starved", [True, False])
def test_time_spent_starved_does_not_count_toward_the_timeout(monkeypatch: pytest.MonkeyPatch, starved: bool) -> None:
    monkeypatch.setattr(readiness, "CHECK_INTERVAL_S", 0.05)
    monkeypatch.setattr(readiness.liveness, "activity", lambda _: (0.0, starved))
    waiting = readiness.wait_adjusted_for_load(work(0.5 if starved else 3600), lambda: identify(os.getpid()), 0.2)
    if starved:
        assert run_in_virtual_time(waiting) == "done"
    else:
        with pytest.raises(TimeoutError):
            run_in_virtual_time(waiting)


def test_the_wait_times_out_for_a_component_without_a_process(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(readiness, "CHECK_INTERVAL_S", 0.05)
    with pytest.raises(TimeoutError):
        run_in_virtual_time(readiness.wait_adjusted_for_load(work(3600), lambda: None, 0.1))
