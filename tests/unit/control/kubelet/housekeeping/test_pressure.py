"""Node pressure detection, following the documented rules of the upstream kubelet."""

from collections.abc import Mapping
from typing import Any

from knarr.control.kubelet.config.settings import EvictionPolicy, settings_of
from knarr.control.kubelet.decisions.eviction.pressure import Evaluation, Level, State, evaluate

GI = 1 << 30


def policy(**fields: Any) -> EvictionPolicy:
    return settings_of({"evictionPressureTransitionPeriod": "5m", **fields}, {}).eviction


def memory(left: float) -> Mapping[str, Level]:
    return {"memory.available": Level(int(left * GI), 8 * GI)}


def signals(evaluation: Evaluation) -> list[str]:
    return [threshold.signal for threshold in evaluation.due]


def test_a_hard_threshold_acts_at_once_and_its_condition_outlasts_it() -> None:
    rules = policy(evictionHard={"memory.available": "1Gi"})
    fine = evaluate(rules, memory(2), State(), 0)
    assert (fine.conditions, fine.due) == (frozenset(), ())
    low = evaluate(rules, memory(0.5), fine.state, 10)
    assert (low.conditions, signals(low)) == ({"MemoryPressure"}, ["memory.available"])
    better = evaluate(rules, memory(2), low.state, 20)
    assert (better.conditions, better.due) == ({"MemoryPressure"}, ())
    assert evaluate(rules, memory(2), better.state, 309).conditions == {"MemoryPressure"}
    assert not evaluate(rules, memory(2), better.state, 310).conditions


def test_a_soft_threshold_raises_the_condition_first_and_acts_after_its_grace_period() -> None:
    rules = policy(
        evictionHard={}, evictionSoft={"memory.available": "1Gi"}, evictionSoftGracePeriod={"memory.available": "30s"}
    )
    first = evaluate(rules, memory(0.5), State(), 0)
    assert (first.conditions, first.due) == ({"MemoryPressure"}, ())
    assert signals(evaluate(rules, memory(0.5), first.state, 30)) == ["memory.available"]
    between = evaluate(rules, memory(2), first.state, 20)
    assert not evaluate(rules, memory(0.5), between.state, 30).due  # the grace period restarts


def test_a_threshold_stays_met_until_the_minimum_reclaim_is_free_too() -> None:
    rules = policy(evictionHard={"memory.available": "1Gi"}, evictionMinimumReclaim={"memory.available": "500Mi"})
    low = evaluate(rules, memory(0.5), State(), 0)
    almost = evaluate(rules, memory(1.2), low.state, 10)
    assert signals(almost) == ["memory.available"]
    assert not evaluate(rules, memory(1.6), almost.state, 20).due
    assert not evaluate(rules, memory(1.2), State(), 0).due


def test_memory_ranks_before_disks_and_unmeasured_signals_never_trigger() -> None:
    rules = policy()
    disk = {"imagefs.available": Level(1, 100), "nodefs.inodesFree": Level(1, 100)}
    evaluation = evaluate(rules, {**disk, **memory(0)}, State(), 0)
    assert signals(evaluation) == ["memory.available", "nodefs.inodesFree", "imagefs.available"]
    assert evaluation.conditions == {"MemoryPressure", "DiskPressure"}
