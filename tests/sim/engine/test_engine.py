"""Fixed seeds of the Docker engine's simulation, and the checks that its model can fail."""

from types import SimpleNamespace

import pytest
from sim.engine.container_model import ContainerModel
from sim.engine.history import Container, History, Request, Run
from sim.engine.workload import LIFECYCLE, TOPICS
from sim.world.testing import assert_replays, first_failure, run_seeds

pytestmark = pytest.mark.timeout(600)  # these tests are CPU-bound, so they take long on a loaded host

COMMON_EVENTS = ("create", "start", "stop", "restart", "kill", "rm", "slow call", "slow thread", "client disconnects")
FAULTS = (
    *("engine is killed", "engine is terminated", "engine stalls", "engine is idle", "clock jumps"),
    *("failed call", "lost reply", "lagging stream", "crash after a call"),
)
RARE_FAULTS = ("broken stream", "failed join", "failed status")


def test_the_engine_keeps_its_invariants():
    counts = run_seeds("engine", range(40))
    assert [kind for kind in COMMON_EVENTS if not counts[kind]] == []
    # Any change to the code gives other runs, so a few seeds cannot be relied on to include every kind.
    assert sum(kind in counts for kind in FAULTS) >= len(FAULTS) - 3


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_many_seeds_include_every_operation_and_fault():
    counts = run_seeds("engine", range(1000))
    operations = set(LIFECYCLE).union(*TOPICS.values()) - {"run", "exit", "events"}  # these have no final response
    assert [kind for kind in (*operations, *FAULTS, *RARE_FAULTS) if not counts[kind]] == []


def test_a_seed_gives_the_same_trace_in_another_process():
    assert_replays("engine", range(3))


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_random_runs_find_the_unlocked_check_in_remove():
    failure = first_failure("engine", range(1000), plant="unlocked-remove")
    assert "nobody had asked for that" in failure or "no order of the requests" in failure


@pytest.mark.parametrize(
    ("removal", "exited_at", "is_explained"),
    [((3, 6, 409), 9, True), ((3, 6, 204), 9, False), ((3, 6, 204), 5, True), ((1.5, 1.9, 409), 9, False)],
)
def test_the_model_lets_a_plain_rm_succeed_only_while_the_container_is_stopped(removal, exited_at, is_explained):
    def answered(verb, sent_at, ended_at, status):
        return Request(verb, "c1", {"force": 0}, sent_at, ended_at=ended_at, status=status, has_result=True)

    run = Run(SimpleNamespace(exit_code=0), started_at=4, exited_at=exited_at)
    container = Container("c1", "c1", "no", "bridge", "", set(), runs=[run])
    requests = [answered("create", 0, 1, 201), answered("start", 2, 7, 204), answered("rm", *removal)]
    assert (ContainerModel(container, History(requests=requests)).find_unexplained() is None) == is_explained
