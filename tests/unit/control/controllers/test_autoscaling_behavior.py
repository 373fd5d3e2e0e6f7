"""Scaling behavior of the autoscaler. The examples are from the Kubernetes page on horizontal pod autoscaling."""

from typing import Any

import pytest

from knarr.control.api.codec import from_json
from knarr.control.controllers.autoscaling.behavior import History, Recommendation, apply_behavior

STEP_S = 60


def spec(least: int = 1, most: int = 100, **behavior: Any) -> Any:
    fields = {"minReplicas": least, "maxReplicas": most, "behavior": behavior}
    return from_json({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "spec": fields}).spec


def run(rules: Any, replicas: int, proposed: int, steps: int, step_s: float = STEP_S) -> list[int]:
    """The replica count after each step, with a constant proposal."""
    history = History()
    counts = []
    for number in range(steps):
        now = number * step_s
        after = apply_behavior(rules, replicas, proposed, history, now).replicas
        history.proposals.append((now, proposed))
        history.changes.append((now, after - replicas))
        replicas = after
        counts.append(replicas)
    return counts


def policy(type_: str, value: int, period_s: int = STEP_S) -> dict[str, Any]:
    return {"type": type_, "value": value, "periodSeconds": period_s}


def test_default_scale_up_doubles_or_adds_four_pods() -> None:
    assert run(spec(), 1, 60, 5, step_s=15) == [5, 10, 20, 40, 60]


def test_scale_down_is_stabilized_for_five_minutes() -> None:
    history = History([(0.0, 10), (100.0, 6)])
    assert apply_behavior(spec(), 10, 2, history, 299) == Recommendation(
        10, "ScaleDownStabilized", "DesiredWithinRange"
    )
    assert apply_behavior(spec(), 10, 2, history, 300).replicas == 6
    assert apply_behavior(spec(), 10, 2, history, 400) == Recommendation(2, "ReadyForNewScale", "DesiredWithinRange")


def test_scale_up_can_be_stabilized_too() -> None:
    history = History([(0.0, 3)])
    stabilized = spec(scaleUp={"stabilizationWindowSeconds": 60})
    assert apply_behavior(stabilized, 3, 6, history, 59) == Recommendation(3, "ScaleUpStabilized", "DesiredWithinRange")
    assert apply_behavior(stabilized, 3, 6, history, 60).replicas == 6


def test_the_most_permissive_policy_applies_by_default() -> None:
    """At most ten percent or four pods, whichever is more: the percentage applies above 40 replicas."""
    rules = {"stabilizationWindowSeconds": 0, "policies": [policy("Pods", 4), policy("Percent", 10)]}
    assert run(spec(scaleDown=rules), 80, 10, 4) == [72, 64, 57, 51]
    assert run(spec(scaleDown=rules), 40, 10, 3) == [36, 32, 28]
    assert run(spec(scaleDown={**rules, "selectPolicy": "Min"}), 80, 10, 2) == [76, 72]
    assert run(spec(scaleDown={**rules, "selectPolicy": "Disabled"}), 80, 10, 2) == [80, 80]


def test_a_policy_counts_earlier_changes_within_its_period() -> None:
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


def test_without_a_behavior_the_replicas_double_up_to_the_highest_recent_proposal() -> None:
    plain = spec()
    plain.ClearField("behavior")
    assert run(plain, 1, 20, 4, step_s=15) == [4, 8, 16, 20]
    assert [apply_behavior(plain, 4, 2, History([(0.0, 7)]), now).replicas for now in (299, 300)] == [7, 2]
