"""Fixed seeds of the control plane's simulation."""

import pytest
from sim.cluster.manifests import NAMES
from sim.cluster.user import OPERATIONS
from sim.world.testing import assert_replays, first_failure, run_seeds

pytestmark = pytest.mark.timeout(600)  # these tests are CPU-bound, so they take long on a loaded host

FAULTS = (
    *("slow request", "slow reply", "slow watch event", "failed call", "lost reply", "interference"),
    *("lagging watch", "broken watch", "expired watch", "stall", "crash", "SIGTERM", "partition", "clock jump"),
    *("slow store", "failed store call", "lost store reply", "lagging watch cache", "compaction", "absent node"),
    *("crash after a call", "change behind a watch"),
)
ACTIONS = (
    *(f"user: {operation}" for operation in OPERATIONS),
    *(f"new {kind}" for kind in NAMES),
    *(f"deletion policy {policy}" for policy in ("Background", "Foreground", "Orphan")),
)
REACTIONS = (
    *(f"deletion by {actor}" for actor in ("garbage", "replicaset", "statefulset", "job", "node", "scheduler")),
    *("adoption", "release of a lease", "takeover of a lease"),
)


def test_the_control_plane_keeps_its_invariants():
    counts = run_seeds("control", range(12))
    # Any change to the code gives other runs, so a few seeds cannot be relied on to include every kind.
    assert sum(kind in counts for kind in FAULTS) >= len(FAULTS) // 2
    assert sum(kind in counts for kind in ACTIONS) >= len(ACTIONS) // 2


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_many_seeds_include_every_operation_and_fault():
    counts = run_seeds("control", range(500))
    assert [kind for kind in (*FAULTS, *ACTIONS, *REACTIONS) if not counts[kind]] == []


@pytest.mark.slow
def test_a_seed_gives_the_same_trace_in_another_process():
    assert_replays("control", range(3))


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_random_runs_find_the_lost_cancellation():
    assert "canceled tasks did not stop in time" in first_failure("control", range(1000), plant="lost-cancellation")
