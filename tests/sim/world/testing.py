"""The checks that the tests of every scenario make."""

from collections import Counter
from contextlib import closing

import pytest
from sim.world.campaign import Campaign


def run_seeds(scenario: str, seeds: range) -> Counter[str]:
    """Run seeds, fail the test if one of them fails, and return how often each event happened."""
    campaign = Campaign(scenario)
    counts: Counter[str] = Counter()
    with closing(campaign.run(seeds)) as outcomes:
        for outcome in outcomes:
            if outcome.failure:
                pytest.fail(campaign.report(outcome), pytrace=False)
            counts.update(outcome.counts)
    return counts


def assert_replays(scenario: str, seeds: range) -> None:
    """Check that each seed gives the same trace in another process, which runs the seeds in the opposite order."""
    campaign = Campaign(scenario, trace_lines=1_000_000)
    forward = list(campaign.run(seeds))
    backward = list(campaign.run(seeds[::-1]))
    assert len({outcome.digest for outcome in forward}) == len(seeds)
    for first, second in zip(forward, reversed(backward), strict=True):
        assert first.trace.splitlines() == second.trace.splitlines()


def first_failure(scenario: str, seeds: range, plant: str | None = None) -> str:
    """Return the message of the first seed that fails, or an empty string. ``plant`` names a known race."""
    with closing(Campaign(scenario, plant=plant).run(seeds)) as outcomes:
        return next((outcome.failure for outcome in outcomes if outcome.failure), "")
