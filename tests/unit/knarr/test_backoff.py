"""The delays between retries."""

from itertools import islice

from knarr.concurrency.backoff import Backoff

CRASH_LOOP = [10, 20, 40, 80, 160, 300, 300]
"""The delays before the restarts of a container in Kubernetes."""


def test_a_count_the_last_delay_and_an_iterator_give_the_same_delays():
    backoff = Backoff(10, 300)
    assert [backoff.delay_s(failures) for failures in range(8)] == [0, *CRASH_LOOP]
    assert [backoff.after(previous) for previous in (0, *CRASH_LOOP[:-1])] == CRASH_LOOP
    assert list(islice(backoff.delays(), 7)) == CRASH_LOOP


def test_years_of_failures_do_not_overflow():
    assert Backoff(0.005, 60).delay_s(10**7) == 60
