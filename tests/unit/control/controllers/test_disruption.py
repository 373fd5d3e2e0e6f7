"""The number of disruptions that a PodDisruptionBudget allows."""

from collections.abc import Callable
from typing import Any

import pytest

from knarr.control.api import meta
from knarr.control.controllers.workloads.disruption import DELETION_S, Scale, assess
from knarr.protos.k8s import core_v1_pb2 as core

Make = Callable[[dict[str, Any]], Any]


def budget(make: Make, **spec: Any) -> Any:
    metadata = {"name": "b", "namespace": "default", "generation": 3}
    return make({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": metadata, "spec": spec})


def scale_of(replicas: int) -> Callable[[core.Pod], Scale | None]:
    return lambda pod: Scale("rc", replicas) if meta.controller_of(pod) is not None else None


@pytest.mark.parametrize(
    ("spec", "expected", "desired", "allowed"),
    [
        ({"minAvailable": 2}, 4, 2, 1),  # an integer: relative to the existing pods
        ({"minAvailable": 4}, 4, 4, 0),
        ({"minAvailable": "50%"}, 5, 3, 0),  # a percentage: of the controller's desired replicas, rounded up
        ({"minAvailable": "20%"}, 5, 1, 2),
        ({"maxUnavailable": 3}, 5, 2, 1),
        ({"maxUnavailable": "100%"}, 5, 0, 3),
        ({"maxUnavailable": "30%"}, 5, 3, 0),
        ({"maxUnavailable": 9}, 5, 0, 3),
    ],
)
def test_allowed_disruptions_depend_on_healthy_pods(
    make: Make, pod: Any, rc: Any, now: float, spec: Any, expected: int, desired: int, allowed: int
) -> None:
    pods = [pod("a", owner=rc), pod("b", owner=rc), pod("c", owner=rc), pod("d", owner=rc, ready=False)]
    status, again_s = assess(budget(make, **spec), pods, scale_of(5), now)
    assert (status.expectedPods, status.desiredHealthy, status.disruptionsAllowed) == (expected, desired, allowed)
    assert (status.currentHealthy, status.observedGeneration, again_s) == (3, 3, None)
    condition = meta.find_condition(status.conditions, "DisruptionAllowed")
    assert condition.status == ("True" if allowed else "False")


def test_no_disruptions_are_allowed_without_pods(make: Make, now: float) -> None:
    assert not assess(budget(make, minAvailable=0), [], scale_of(0), now)[0].disruptionsAllowed


def test_an_evicted_pod_counts_as_disrupted_until_it_is_deleted_or_the_entry_expires(
    make: Make, pod: Any, rc: Any, now: float
) -> None:
    pdb = budget(make, maxUnavailable=1)
    pdb.status.disruptedPods["a"].seconds = int(now) - 20
    pdb.status.disruptedPods["gone"].seconds = int(now) - 20
    pods = [pod("a", owner=rc), pod("b", owner=rc)]
    status, again_s = assess(pdb, pods, scale_of(2), now)
    assert (list(status.disruptedPods), status.disruptionsAllowed, again_s) == (["a"], 0, DELETION_S - 20)
    status, again_s = assess(pdb, pods, scale_of(2), now + DELETION_S)
    assert (list(status.disruptedPods), status.disruptionsAllowed, again_s) == ([], 1, None)
    assert not assess(pdb, [pod("a", owner=rc, deleting=True), pods[1]], scale_of(2), now)[0].disruptedPods
