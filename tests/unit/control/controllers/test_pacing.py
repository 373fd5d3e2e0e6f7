"""How fast an autoscaled number moves. The examples are those of Kubernetes' page on horizontal pod autoscaling."""

from typing import Any

import pytest

from control.api.codec import from_json
from control.controllers.autoscaling.behavior import History, Recommendation, apply_behavior

STEP_S = 60


def spec(least: int = 1, most: int = 100, **behavior: Any) -> Any:
    whole = {"minReplicas": least, "maxReplicas": most, "behavior": behavior}
    return from_json({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "spec": whole}).spec


def run(rules: Any, replicas: int, wished: int, steps: int, step_s: float = STEP_S) -> list[int]:
    """The numbers, one per step, while the same is wished for."""
    past, seen = History(), []
    for number in range(steps):
        now = number * step_s
        after = apply_behavior(rules, replicas, wished, past, now).replicas
        past.proposals.append((now, wished))
        past.changes.append((now, after - replicas))
        replicas = after
        seen.append(replicas)
    return seen


def policy(type_: str, value: int, period_s: int = STEP_S) -> dict[str, Any]:
    return {"type": type_, "value": value, "periodSeconds": period_s}


def test_without_a_behavior_growth_doubles_or_adds_four() -> None:
    assert run(spec(), 1, 60, 5, step_s=15) == [5, 10, 20, 40, 60]


def test_shrinking_waits_until_nothing_asked_for_more_within_five_minutes() -> None:
    past = History([(0.0, 10), (100.0, 6)])
    assert apply_behavior(spec(), 10, 2, past, 299) == Recommendation(10, "ScaleDownStabilized", "DesiredWithinRange")
    assert apply_behavior(spec(), 10, 2, past, 300).replicas == 6
    assert apply_behavior(spec(), 10, 2, past, 400) == Recommendation(2, "ReadyForNewScale", "DesiredWithinRange")


def test_growing_may_wait_too() -> None:
    past, calm = History([(0.0, 3)]), spec(scaleUp={"stabilizationWindowSeconds": 60})
    assert apply_behavior(calm, 3, 6, past, 59) == Recommendation(3, "ScaleUpStabilized", "DesiredWithinRange")
    assert apply_behavior(calm, 3, 6, past, 60).replicas == 6


def test_the_policy_that_allows_most_decides_by_default() -> None:
    """Ten percent at most, or four pods where that is more: the first rules above 40 replicas."""
    rules = {"stabilizationWindowSeconds": 0, "policies": [policy("Pods", 4), policy("Percent", 10)]}
    assert run(spec(scaleDown=rules), 80, 10, 4) == [72, 64, 57, 51]
    assert run(spec(scaleDown=rules), 40, 10, 3) == [36, 32, 28]
    assert run(spec(scaleDown={**rules, "selectPolicy": "Min"}), 80, 10, 2) == [76, 72]
    assert run(spec(scaleDown={**rules, "selectPolicy": "Disabled"}), 80, 10, 2) == [80, 80]


def test_a_period_counts_what_was_done_in_it() -> None:
    slow = spec(scaleUp={"policies": [policy("Pods", 2)]})
    assert run(slow, 1, 9, 5, step_s=20) == [3, 3, 3, 5, 5]


@pytest.mark.parametrize(
    ("wished", "settled"),
    [
        (9, Recommendation(6, "ReadyForNewScale", "TooManyReplicas")),
        (1, Recommendation(2, "ReadyForNewScale", "TooFewReplicas")),
        (5, Recommendation(5, "ReadyForNewScale", "DesiredWithinRange")),
    ],
)
def test_a_replica_bound_that_limits_is_reported(wished: int, settled: Recommendation) -> None:
    assert apply_behavior(spec(2, 6, scaleDown={"stabilizationWindowSeconds": 0}), 4, wished, History(), 0) == settled


def test_a_rate_that_limits_is_reported() -> None:
    assert apply_behavior(spec(), 4, 50, History(), 0).limit == "ScaleUpLimit"
    slow = spec(scaleDown={"stabilizationWindowSeconds": 0, "policies": [policy("Pods", 1)]})
    assert apply_behavior(slow, 9, 2, History(), 0).limit == "ScaleDownLimit"
