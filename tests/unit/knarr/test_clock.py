"""Aligned timers fire together, and no later than their period."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.concurrency.clock import until_tick


@given(st.sampled_from([0.2, 2.0, 3.0, 5.0, 10.0]), st.floats(0, 1e8))
def test_a_tick_is_a_multiple_of_the_period_and_at_most_one_period_away(period_s: float, now: float) -> None:
    wait_s = until_tick(period_s, now)
    assert 0 < wait_s < period_s + 0.01
    assert (now + wait_s) / period_s == pytest.approx(round((now + wait_s) / period_s), abs=1e-4)


def test_a_timer_that_fires_early_does_not_fire_twice() -> None:
    assert until_tick(5, 9.999) == pytest.approx(5.001)
