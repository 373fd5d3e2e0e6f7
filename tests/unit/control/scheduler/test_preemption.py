"""Preemption: the choice of victims, and the reservation of capacity for the preempting pod."""

from typing import Any

import pytest
from support.memory_client import MemoryClient

from knarr.control.scheduler.cache import Cache, NodeInfo, record_of
from knarr.control.scheduler.decision import decide, with_cluster_state
from knarr.control.scheduler.preemption import Plan, plan_preemption
from knarr.control.scheduler.preemptor import Preemptor, counts_against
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

    assert victims_with(1, "one", "two", "three") == (["one"], 0)  # the first pod uses up the allowed disruption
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
        assert decide(other, record, free, nominated=preemptor.nominated(record)).node == expected
    assert preemptor.forget("default/important")
    assert not preemptor.nominated(record_of(victim))


def test_a_pod_with_preemption_policy_never_waits(node: Any, pod: Any, preemptor: Preemptor) -> None:
    patient = pod("patient", cpu="3", priority=9, preemptionPolicy="Never")
    assert preemptor.plan(patient, record_of(patient), infos([node("a")], pod("low", cpu="3", on="a"))) is None


def test_the_youngest_of_equal_victims_is_chosen_within_and_across_nodes(node: Any, pod: Any) -> None:
    running = [pod(name, cpu="2", on=name[0]) for name in ("a1", "a2", "b1", "b2")]
    for other, started in zip(running, (2, 3, 4, 1), strict=True):
        other.status.startTime.seconds = started
    assert preemption_of(pod(cpu="2", priority=9), infos([node("a"), node("b")], *running)) == ("b", ["b1"])


def test_more_victims_are_worse_even_if_their_priority_is_negative(node: Any, pod: Any) -> None:
    running = [pod(name, cpu="2", on=name[0], priority=-5) for name in ("a1", "a2", "b1")]
    assert preemption_of(pod(cpu="4"), infos([node("a"), node("b")], *running)) == ("b", ["b1"])


TERM = {"topologyKey": "zone", "labelSelector": {"matchLabels": {"app": "web"}}}
APART = {"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [TERM]}}}
NEAR = {"affinity": {"podAffinity": APART["affinity"]["podAntiAffinity"]}}
SPREAD = {"topologySpreadConstraints": [TERM | {"maxSkew": 1, "minDomains": 2, "whenUnsatisfiable": "DoNotSchedule"}]}


@pytest.mark.parametrize(
    ("own", "theirs", "hosts", "is_possible"),
    [
        (APART, {}, "a", True),
        ({}, APART, "a", True),
        (SPREAD, {}, "a", True),
        (APART, {}, "ab", False),  # the victims would be on two nodes
        (NEAR | {"cpu": "4", "app": "db"}, {"cpu": "1"}, "a", False),  # the pod needs its victim
    ],
)
def test_preemption_considers_rules_between_pods(
    node: Any, pod: Any, own: Any, theirs: Any, hosts: str, is_possible: bool
) -> None:
    cache = Cache()
    for name in hosts:
        cache.set_node(node(name, labels={"zone": "z"}))
        cache.set_pod(pod(name, app="web", on=name, **theirs))
    cache.set_pod(pod("bystander", on="a"))
    incoming = pod(priority=9, **{"app": "web"} | own)
    plan = plan_preemption(
        incoming, with_cluster_state(incoming, record_of(incoming), cache, lambda name: {}), cache.nodes()
    )
    assert plan == (Plan("a", (cache.record("default/a"),), 0) if is_possible else None)


@pytest.mark.parametrize(("spec", "expected"), [({}, "a"), (APART, None), (NEAR, None)])
def test_a_pod_must_fit_both_with_and_without_a_nominated_pod(node: Any, pod: Any, spec: Any, expected: Any) -> None:
    cache = Cache()
    cache.set_node(node("a", labels={"zone": "z"}))
    nominated = [record_of(pod("waiting", app="web"), "a")]
    incoming = pod(**spec)
    record = with_cluster_state(incoming, record_of(incoming), cache, lambda name: {})
    assert decide(incoming, record, cache.nodes(), nominated=nominated).node == expected


def test_the_anti_affinity_of_a_nominated_pod_alone_does_not_repel_a_pod(node: Any, pod: Any) -> None:
    cache = Cache()
    cache.set_node(node("a", labels={"zone": "z"}))
    cache.set_pod(pod("friend", on="a", **NEAR))
    incoming = pod(app="web")
    record = with_cluster_state(incoming, record_of(incoming), cache, lambda name: {})
    assert decide(incoming, record, cache.nodes(), nominated=[record_of(pod("waiting", **APART), "a")]).node == "a"


def test_a_more_important_pod_takes_over_a_reservation(node: Any, pod: Any, preemptor: Preemptor) -> None:
    nodes = infos([node("a")], pod("victim", cpu="3", on="a"))
    for incoming in (pod("first", cpu="3", priority=1), pod("second", cpu="3", priority=2)):
        preemptor.plan(incoming, record_of(incoming), nodes)
    assert preemptor.reservations() == {("default/second", "a")}


def test_a_budget_does_not_count_a_pod_twice_or_with_an_empty_selector(pod: Any) -> None:
    budget = PodDisruptionBudget(metadata={"namespace": "default"}, spec={"selector": {}})
    assert not counts_against(budget, pod(app="web"))
    budget.spec.selector.matchLabels["app"] = "web"
    assert counts_against(budget, pod(app="web"))
    budget.status.disruptedPods["web"].seconds = 1
    assert not counts_against(budget, pod(app="web"))


async def test_a_victim_is_identified_by_its_uid_and_a_failed_eviction_is_planned_again(node: Any, pod: Any) -> None:
    victim = pod("victim", cpu="3", on="a")
    successor = pod("victim", cpu="3", on="a")
    successor.metadata.uid = "new"
    client = MemoryClient(successor)
    preemptor = Preemptor(client, None, {"default/victim": victim})
    incoming = pod(cpu="3", priority=9)
    arguments = incoming, record_of(incoming), infos([node("a")], victim)
    assert not await preemptor.preempt(incoming, preemptor.plan(*arguments))
    preemptor.pods["default/victim"] = successor
    assert await preemptor.preempt(incoming, preemptor.plan(*arguments))
    assert not client.deleted
