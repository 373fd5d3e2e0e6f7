"""The simulated cluster keeps Raft's guarantees, and the simulation would detect a violation."""

from collections import Counter
from functools import cache

import pytest
from sim.raft.mutations import MUTATIONS, plant
from sim.raft.world import Failure, World

from knarr.raftstore.errors import InvariantBroken
from knarr.raftstore.raft.node import Role

SEEDS = 40
GROUPS = 4
MUTANT_SEEDS_MAX = 400
FIRST_SEEDS = range(0, SEEDS, SEEDS // GROUPS)

# Events that must occur in at least one seed; otherwise the runs prove nothing about them.
REQUIRED_EVENTS = [
    "message lost",
    "message duplicated",
    "message delayed for long",
    "message cut off",
    "partition: isolated",
    "partition: deaf",
    "partition: mute",
    "partition: split",
    "partition: one way",
    "partition: bridged",
    "crash, batch idle",
    "crash, batch kept",
    "crash, batch torn",
    "crash, batch lost",
    "crash, batch lost behind a new segment",
    "crash between snapshot and log",
    "fsync failed",
    "stalled",
    "clock changed speed",
    "elected",
    "leadership handed over",
    "membership is joint",
    "membership is simple",
    "snapshot installed",
    "checkpoint",
    "reported unreachable",
    "proposal forwarded",
    "ProposalDropped",
    "answered put",
    "answered cas",
    "answered get",
    "read under lease or alone",
]


@cache
def run_group(first: int) -> Counter[str]:
    """Run a group of seeds, once per process, and count their events."""
    return sum((World(seed).run().counts for seed in range(first, first + SEEDS // GROUPS)), Counter())


@pytest.mark.timeout(600)  # CPU-bound, so it takes long on a loaded host
@pytest.mark.xdist_group("sim")
@pytest.mark.parametrize("first", FIRST_SEEDS)
def test_cluster_is_safe_and_makes_progress(first: int) -> None:
    run_group(first)


@pytest.mark.timeout(600)
@pytest.mark.xdist_group("sim")
def test_every_kind_of_event_has_happened() -> None:
    counts = sum(map(run_group, FIRST_SEEDS), Counter())
    assert [kind for kind in REQUIRED_EVENTS if not counts[kind]] == []
    assert counts["history too hard to check"] < SEEDS / 5


@pytest.mark.parametrize("seeds", [3, pytest.param(10, marks=pytest.mark.long)])
def test_leases_do_not_expire_early_while_leaders_stall(seeds: int) -> None:
    counts: Counter[str] = Counter()
    for seed in range(seeds):
        counts.update(World(seed, kind="stalls").run().counts)
    assert all(counts[event] > 5 * seeds for event in ("stalled", "lease renewed", "lease revoked"))


def test_a_seed_replays_exactly() -> None:
    first, second = World(7, 1_000_000).run(), World(7, 1_000_000).run()
    assert str(first.trace) == str(second.trace)
    assert first.counts == second.counts


def test_loss_of_synced_entries_is_detected() -> None:
    world = World(1, kind="calm")
    world.begin()
    world.run_until(60)
    follower = next(member for member in world.members.values() if member.node.role is Role.FOLLOWER)
    follower.kill()
    follower.disk.lose_last(2)
    follower.start()
    with pytest.raises(InvariantBroken, match="the disk lost entries"):
        world.run_until(80)


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("mutation", MUTATIONS)
def test_planted_bug_is_caught(mutation: str) -> None:
    kind, first = MUTATIONS[mutation][3:]
    with plant(mutation):
        assert any(_fails(seed, kind) for seed in range(first, first + MUTANT_SEEDS_MAX)), "no seed noticed"


def _fails(seed: int, kind: str) -> bool:
    try:
        World(seed, kind=kind).run()
    except Failure as failure:
        assert f"seed {seed}:" in str(failure)
        return True
    return False
