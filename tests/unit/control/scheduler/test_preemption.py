"""Preemption: the choice of victims, and the reservation of capacity for the preempting pod."""

from typing import Any

import pytest

from knarr.control.scheduler.cache import Cache, NodeInfo, record_of
from knarr.control.scheduler.decision import decide
from knarr.control.scheduler.preemption import Plan, plan_preemption
from knarr.control.scheduler.preemptor import Preemptor
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.policy_v1_pb2 import PodDisruptionBudget, PodDisruptionBudgetStatus


def infos(nodes: list[core.Node], *pods: core.Pod) -> list[NodeInfo]:
    cache = Cache()
    for node in nodes:
        cache.set_node(node)
    for pod in pods:
        cache.set_pod(pod)
    return cache.nodes()


def preemption_of(pod: core.Pod, nodes: list[NodeInfo]) -> tuple[str, list[str]] | None:
    result: Plan | None = plan_preemption(pod, record_of(pod), nodes)
    return (result.node, [victim.key.removeprefix("default/") for victim in result.victims]) if result else None


def test_only_lower_priority_pods_are_preempted_and_as_few_as_possible(node: Any, pod: Any) -> None:
    nodes = infos(
        [node("a", cpu="4")],
        pod("equal", cpu="1", on="a", priority=10),
        pod("middle", cpu="1", on="a", priority=5),
        pod("low1", cpu="1", on="a"),
        pod("low2", cpu="1", on="a"),
    )
    assert preemption_of(pod(cpu="1", priority=10), nodes) == ("a", ["low2"])
    assert preemption_of(pod(cpu="3", priority=10), nodes) == ("a", ["middle", "low1", "low2"])
    assert preemption_of(pod(cpu="4", priority=10), nodes) is None
    assert preemption_of(pod(cpu="1"), nodes) is None


def test_the_node_with_the_lowest_priority_victims_is_chosen(node: Any, pod: Any) -> None:
    running = [pod("a1", cpu="4", on="a", priority=5), pod("b1", cpu="2", on="b"), pod("b2", cpu="2", on="b")]
    nodes = infos([node("a"), node("b"), node("c", unschedulable=True)], *running)
    assert preemption_of(pod(cpu="4", priority=9), nodes) == ("b", ["b1", "b2"])
    assert preemption_of(pod(cpu="4", priority=9, nodeSelector={"x": "y"}), nodes) is None


def test_disruption_budgets_are_respected_if_other_victims_exist(node: Any, pod: Any) -> None:
    running = [pod(name, cpu="1", on="a") for name in ("one", "three", "two")]
    nodes = infos([node("a", cpu="3"), node("b", cpu="3")], *running, pod("worthy", cpu="3", on="b", priority=5))

    def victims_with(allowed: int, *covered: str, cpu: str = "1") -> tuple[list[str], int]:
        budget = PodDisruptionBudget(status=PodDisruptionBudgetStatus(disruptionsAllowed=allowed))
        incoming = pod(cpu=cpu, priority=9)
        keys = {f"default/{name}" for name in covered}
        result = plan_preemption(incoming, record_of(incoming), nodes, lambda key: [budget] if key in keys else [])
        assert result is not None
        return [victim.key.removeprefix("default/") for victim in result.victims], result.guarded

    assert victims_with(1, "one", "two", "three") == (["two"], 0)
    assert victims_with(0, "two") == (["three"], 0)
    assert victims_with(0, "one", "two", "three") == (["worthy"], 0)
    assert victims_with(0, "one", "worthy", cpu="3") == (["one", "three", "two"], 1)


@pytest.fixture
def preemptor() -> Preemptor:
    """A preemptor whose plans are never executed."""
    unused: Any = None
    return Preemptor(unused, unused, unused)


def test_freed_capacity_is_reserved_against_lower_priority_pods(node: Any, pod: Any, preemptor: Preemptor) -> None:
    important = pod("important", cpu="3", priority=9)
    victim = pod("victim", cpu="3", on="a")
    nodes = infos([node("a")], victim)
    assert preemptor.plan(important, record_of(important), nodes)
    assert preemptor.plan(important, record_of(important), nodes) is None  # the victim is still terminating
    assert preemptor.node_of("default/important") == "a"

    free = infos([node("a")])
    for other, expected in ((pod("again", cpu="3"), None), (pod("king", cpu="3", priority=10), "a"), (important, "a")):
        record = record_of(other)
        assert decide(other, record, preemptor.with_reservations(record, free)).node == expected
    assert preemptor.forget("default/important")
    assert preemptor.with_reservations(record_of(victim), free) is free


def test_a_pod_with_preemption_policy_never_waits(node: Any, pod: Any, preemptor: Preemptor) -> None:
    patient = pod("patient", cpu="3", priority=9, preemptionPolicy="Never")
    assert preemptor.plan(patient, record_of(patient), infos([node("a")], pod("low", cpu="3", on="a"))) is None
