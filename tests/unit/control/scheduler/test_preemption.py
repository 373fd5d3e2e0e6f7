"""Important pods that fit nowhere: who makes way, and for whom the room is kept."""

from typing import Any

import pytest

from control.scheduler.cache import Cache, NodeInfo, record_of
from control.scheduler.decision import decide
from control.scheduler.preemption import Plan, plan_preemption
from control.scheduler.preemptor import Preemptor
from protos.k8s import core_v1_pb2 as core
from protos.k8s.policy_v1_pb2 import PodDisruptionBudget, PodDisruptionBudgetStatus


def infos(nodes: list[core.Node], *pods: core.Pod) -> list[NodeInfo]:
    cache = Cache()
    for node in nodes:
        cache.set_node(node)
    for pod in pods:
        cache.set_pod(pod)
    return cache.nodes()


def planned(pod: core.Pod, nodes: list[NodeInfo]) -> tuple[str, list[str]] | None:
    result: Plan | None = plan_preemption(pod, record_of(pod), nodes)
    return (result.node, [victim.key.removeprefix("default/") for victim in result.victims]) if result else None


def test_only_less_important_pods_make_way_and_no_more_than_must(node: Any, pod: Any) -> None:
    nodes = infos(
        [node("a", cpu="4")],
        pod("equal", cpu="1", on="a", priority=10),
        pod("middle", cpu="1", on="a", priority=5),
        pod("low1", cpu="1", on="a"),
        pod("low2", cpu="1", on="a"),
    )
    assert planned(pod(cpu="1", priority=10), nodes) == ("a", ["low2"])
    assert planned(pod(cpu="3", priority=10), nodes) == ("a", ["middle", "low1", "low2"])
    assert planned(pod(cpu="4", priority=10), nodes) is None
    assert planned(pod(cpu="1"), nodes) is None


def test_the_node_whose_victims_matter_least_is_chosen(node: Any, pod: Any) -> None:
    here = [pod("a1", cpu="4", on="a", priority=5), pod("b1", cpu="2", on="b"), pod("b2", cpu="2", on="b")]
    nodes = infos([node("a"), node("b"), node("c", unschedulable=True)], *here)
    assert planned(pod(cpu="4", priority=9), nodes) == ("b", ["b1", "b2"])
    assert planned(pod(cpu="4", priority=9, nodeSelector={"x": "y"}), nodes) is None


def test_disruption_budgets_are_kept_where_others_can_leave(node: Any, pod: Any) -> None:
    here = [pod(name, cpu="1", on="a") for name in ("one", "three", "two")]
    nodes = infos([node("a", cpu="3"), node("b", cpu="3")], *here, pod("worthy", cpu="3", on="b", priority=5))

    def planned_with(allowed: int, *covered: str, cpu: str = "1") -> tuple[list[str], int]:
        budget = PodDisruptionBudget(status=PodDisruptionBudgetStatus(disruptionsAllowed=allowed))
        wanting, keys = pod(cpu=cpu, priority=9), {f"default/{name}" for name in covered}
        result = plan_preemption(wanting, record_of(wanting), nodes, lambda key: [budget] if key in keys else [])
        assert result is not None
        return [victim.key.removeprefix("default/") for victim in result.victims], result.guarded

    assert planned_with(1, "one", "two", "three") == (["two"], 0)
    assert planned_with(0, "two") == (["three"], 0)
    assert planned_with(0, "one", "two", "three") == (["worthy"], 0)
    assert planned_with(0, "one", "worthy", cpu="3") == (["one", "three", "two"], 1)


@pytest.fixture
def preemptor() -> Preemptor:
    """One whose plans nobody carries out."""
    nobody: Any = None
    return Preemptor(nobody, nobody, nobody)


def test_the_room_is_kept_from_less_important_pods(node: Any, pod: Any, preemptor: Preemptor) -> None:
    important, victim = pod("important", cpu="3", priority=9), pod("victim", cpu="3", on="a")
    nodes = infos([node("a")], victim)
    assert preemptor.plan(important, record_of(important), nodes)
    assert preemptor.plan(important, record_of(important), nodes) is None  # the victim is still leaving
    assert preemptor.node_of("default/important") == "a"

    free = infos([node("a")])
    for other, place in ((pod("again", cpu="3"), None), (pod("king", cpu="3", priority=10), "a"), (important, "a")):
        record = record_of(other)
        assert decide(other, record, preemptor.seen_by(record, free)).node == place
    assert preemptor.forget("default/important")
    assert preemptor.seen_by(record_of(victim), free) is free


def test_a_pod_with_preemption_policy_never_waits(node: Any, pod: Any, preemptor: Preemptor) -> None:
    patient = pod("patient", cpu="3", priority=9, preemptionPolicy="Never")
    assert preemptor.plan(patient, record_of(patient), infos([node("a")], pod("low", cpu="3", on="a"))) is None
