"""Fixed seeds of the cluster with real kubelets."""

import re

import pytest
from sim.cluster.kubelets.user import OPERATIONS
from sim.world.testing import assert_replays, first_failure, run_seeds

pytestmark = pytest.mark.timeout(600)  # these tests are CPU-bound, so they take long on a loaded host

FAULTS = (
    *("kubelet stall", "kubelet crash", "kubelet SIGTERM", "lost CRI connection", "memory pressure"),
    *("slow call", "slow thread", "lagging stream", "broken stream", "change during a CRI call", "change at an exit"),
    *("failing process", "failing supervisor", "failing postStart"),
    *("failing livenessProbe", "failing readinessProbe", "failing startupProbe"),
)
ACTIONS = (
    *(f"user: {operation}" for operation in OPERATIONS),
    *(f"accepted patch of {part}" for part in ("spec", "resize", "ephemeralcontainers")),
)
REACTIONS = ("container start", "container restart", "container gets SIGTERM", "container gets SIGKILL")
VERDICTS = (
    *(f"verdict on a {truth} {kind}" for truth in ("failing", "healthy") for kind in ("pod", "workload")),
    *("lasting crash loop", "lasting failure of a probe"),
)


def test_the_kubelets_keep_their_invariants():
    counts = run_seeds("cluster", range(10))
    # Any change to the code gives other runs, so a few seeds cannot be relied on to include every kind.
    for kinds in (FAULTS, ACTIONS, REACTIONS, VERDICTS):
        assert sum(kind in counts for kind in kinds) >= len(kinds) // 3


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_many_seeds_include_every_operation_and_fault():
    counts = run_seeds("cluster", range(400))
    assert [kind for kind in (*FAULTS, *ACTIONS, *REACTIONS, *VERDICTS) if not counts[kind]] == []


@pytest.mark.slow
def test_a_seed_gives_the_same_trace_in_another_process():
    assert_replays("cluster", range(3))


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_random_runs_find_the_kill_of_a_container_that_is_starting():
    failure = first_failure("cluster", range(1000), plant="killed-launch")
    assert re.search("is killed|still runs|starts after|is stopped before|runs without|exit code", failure)
