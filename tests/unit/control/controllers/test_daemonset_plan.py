"""DaemonSets run one pod on each eligible node, even during template changes and pod failures."""

from collections import Counter
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from knarr.control.api import meta
from knarr.control.api.codec import from_json
from knarr.control.api.defaults import set_defaults
from knarr.control.controllers.workloads.daemonset_plan import Actions, ReplacementDelays, node_of, reconcile
from knarr.control.controllers.workloads.ownership import is_active
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core

NOW = 1_000_000.0


def daemons(surge: Any = 0, unavailable: Any = 1, pod: dict[str, Any] | None = None, **spec: Any) -> apps.DaemonSet:
    template = {"metadata": {"labels": {"app": "log"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}
    template["spec"].update(pod or {})
    rolling = {"maxSurge": surge, "maxUnavailable": unavailable}
    strategy = {"type": "RollingUpdate", "rollingUpdate": rolling}
    body = {"selector": {"matchLabels": {"app": "log"}}, "template": template, "updateStrategy": strategy, **spec}
    metadata = {"name": "log", "namespace": "default", "uid": "u", "generation": 1}
    obj: apps.DaemonSet = from_json({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": metadata, "spec": body})
    set_defaults(obj)
    return obj


def node(name: str, labels: dict[str, str] | None = None, **taints: str) -> core.Node:
    """``node("n1", {"disk": "ssd"}, dedicated="NoSchedule")``"""
    obj = core.Node(metadata={"name": name, "labels": labels or {}})
    for key, effect in taints.items():
        obj.spec.taints.add(key=key.replace("_", "-"), effect=effect)
    return obj


class FakeCluster:
    """A simulated cluster in which the scheduler binds pods and the kubelet runs them on demand."""

    def __init__(self, owner: apps.DaemonSet, *nodes: core.Node) -> None:
        self.owner = owner
        self.nodes = list(nodes)
        self.mark = "v1"
        self.pods: list[core.Pod] = []
        self.births = 0
        self.backoff = ReplacementDelays()

    def step(self, now: float = NOW) -> Actions:
        actions = reconcile(
            self.owner, self.mark, self.nodes, self.pods, True, now, lambda name: self.backoff.wait_s(name, now)
        )
        for pod in actions.failed:
            self.backoff.replaced(node_of(pod), now)
        for pod in actions.delete:
            assert not meta.is_deleting(pod)
            pod.metadata.deletionTimestamp.seconds = int(now)
        for pod in actions.create:
            self.births += 1
            pod.metadata.name = pod.metadata.uid = f"log-{self.births}"
            pod.metadata.creationTimestamp.seconds = int(NOW) + self.births
            self.pods.append(pod)
        return actions

    def follow(self, broken: str = "") -> None:
        self.pods = [pod for pod in self.pods if not meta.is_deleting(pod)]
        for pod in self.pods:
            pod.spec.nodeName = node_of(pod)
            if pod.metadata.labels["controller-revision-hash"] != broken and not meta.pod_is_finished(pod):
                mark(pod)

    def run(self, broken: str = "", steps: int = 40) -> tuple[int, int]:
        """Run until stable. Return the minimum number of serving pods and the maximum number of pods."""
        self.follow(broken)
        fewest = self.serving
        most = len(self.pods)
        for _ in range(steps):
            actions = self.step()
            fewest = min(fewest, self.serving)
            most = max(most, sum(not meta.is_deleting(pod) for pod in self.pods))
            self.follow(broken)
            if not actions.create and not actions.delete:
                break
        return fewest, most

    @property
    def serving(self) -> int:
        return sum(meta.pod_is_ready(pod) and not meta.is_deleting(pod) for pod in self.pods)

    @property
    def placed(self) -> dict[str, str]:
        """The template hash of each node's pod."""
        hashes = {node_of(pod): pod.metadata.labels["controller-revision-hash"] for pod in self.pods}
        assert len(hashes) == len(self.pods), "two pods on one node"
        return hashes


def mark(pod: core.Pod, ready: bool = True, phase: str = "Running") -> None:
    pod.status.phase = phase
    meta.set_condition(pod.status.conditions, "Ready", "True" if ready else "False")
    pod.status.conditions[0].lastTransitionTime.seconds = int(NOW) - 10


def test_each_node_gets_a_pinned_pod_that_tolerates_node_conditions() -> None:
    cluster = FakeCluster(daemons(), node("n1"), node("n2"))
    created = cluster.step().create
    assert [node_of(pod) for pod in created] == ["n1", "n2"]
    assert {(t.key.removeprefix("node.kubernetes.io/"), t.effect) for t in created[0].spec.tolerations} == {
        ("not-ready", "NoExecute"),
        ("unreachable", "NoExecute"),
        ("disk-pressure", "NoSchedule"),
        ("memory-pressure", "NoSchedule"),
        ("pid-pressure", "NoSchedule"),
        ("unschedulable", "NoSchedule"),
    }
    assert not cluster.step().create
    cluster.follow()
    status = cluster.step().status
    assert (status.desiredNumberScheduled, status.currentNumberScheduled, status.numberReady) == (2, 2, 2)
    assert (status.updatedNumberScheduled, status.numberAvailable, status.numberUnavailable) == (2, 2, 0)


REQUIRED = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "disk", "operator": "Exists"}]}]}


@pytest.mark.parametrize(
    ("pod", "where"),
    [
        ({}, {"plain", "ssd"}),
        ({"nodeSelector": {"disk": "ssd"}}, {"ssd"}),
        ({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": REQUIRED}}}, {"ssd"}),
        ({"tolerations": [{"key": "dedicated", "operator": "Exists"}]}, {"plain", "ssd", "kept", "emptied"}),
        ({"nodeName": "plain"}, {"plain"}),
    ],
)
def test_placement_respects_selector_affinity_and_taints(pod: dict[str, Any], where: set[str]) -> None:
    nodes = node("plain"), node("ssd", {"disk": "ssd"}), node("kept", dedicated="NoSchedule")
    cluster = FakeCluster(daemons(pod=pod), *nodes, node("emptied", dedicated="NoExecute"))
    cluster.run()
    assert set(cluster.placed) == where


def test_pods_are_removed_from_ineligible_nodes_but_stay_under_a_noschedule_taint() -> None:
    cluster = FakeCluster(
        daemons(pod={"nodeSelector": {"disk": "ssd"}}), *(node(n, {"disk": "ssd"}) for n in ("a", "b", "c"))
    )
    cluster.run()
    cluster.nodes[0].metadata.labels.clear()
    cluster.nodes[1].spec.taints.add(key="x", effect="NoExecute")
    cluster.nodes[2].spec.taints.add(key="x", effect="NoSchedule")
    cluster.run()
    assert set(cluster.placed) == {"c"}
    assert cluster.step().status.numberMisscheduled == 1


def test_a_pending_pod_is_deleted_with_its_node() -> None:
    cluster = FakeCluster(daemons(), node("a"), node("b"))
    cluster.step()
    cluster.pods[0].spec.nodeName = "a"
    cluster.nodes.clear()
    assert [node_of(pod) for pod in cluster.step().delete] == ["b"]


@pytest.mark.parametrize(
    ("surge", "unavailable", "fewest", "most"), [(0, 1, 4, 5), (0, "40%", 3, 5), (2, 0, 5, 7), ("20%", 0, 5, 6)]
)
def test_a_rollout_stays_within_its_bounds(surge: Any, unavailable: Any, fewest: int, most: int) -> None:
    cluster = FakeCluster(daemons(surge, unavailable), *(node(f"n{number}") for number in range(5)))
    cluster.run()
    cluster.mark = "v2"
    assert cluster.run() == (fewest, most)
    assert set(cluster.placed.values()) == {"v2"}


@pytest.mark.parametrize(("surge", "unavailable", "serving"), [(0, 1, 4), (2, 0, 5)])
def test_a_broken_rollout_stops_at_its_bounds_and_recovers_with_the_next_template(
    surge: int, unavailable: int, serving: int
) -> None:
    cluster = FakeCluster(daemons(surge, unavailable), *(node(f"n{number}") for number in range(5)))
    cluster.run()
    cluster.mark = "bad"
    cluster.run(broken="bad")
    assert cluster.serving == serving
    cluster.mark = "v3"
    cluster.run(broken="bad")
    assert set(cluster.placed.values()) == {"v3"}


def test_on_delete_updates_a_pod_only_when_it_is_deleted() -> None:
    cluster = FakeCluster(daemons(updateStrategy={"type": "OnDelete"}), node("a"), node("b"))
    cluster.run()
    cluster.mark = "v2"
    assert cluster.run() == (2, 2)
    cluster.pods = [pod for pod in cluster.pods if node_of(pod) == "a"]
    cluster.run()
    assert cluster.placed == {"a": "v1", "b": "v2"}


def test_failed_pods_are_replaced_with_exponential_backoff() -> None:
    cluster = FakeCluster(daemons(), node("a"))
    now = NOW
    waits = []
    cluster.run()
    for _ in range(4):
        mark(cluster.pods[0], ready=False, phase="Failed")
        wait_s = cluster.step(now).requeue_after_s or 0.0
        waits.append(wait_s)
        now += wait_s
        if wait_s:
            assert cluster.step(now).failed
        cluster.run()
    assert waits == [0, 1, 2, 4]


def test_min_ready_seconds_hold_a_rollout_back() -> None:
    cluster = FakeCluster(daemons(minReadySeconds=30), node("a"), node("b"))
    cluster.step()
    cluster.follow()
    actions = cluster.step()
    assert (actions.status.numberReady, actions.status.numberAvailable, actions.requeue_after_s) == (2, 0, 20)


@settings(deadline=None, max_examples=50)
@given(
    st.sampled_from([(0, 1), (1, 0)]),
    st.lists(st.tuples(st.sampled_from(["vanish", "fail", "stumble", "change", "follow"]), st.integers(0, 3))),
)
def test_each_node_converges_to_one_pod_after_any_sequence_of_events(
    bounds: tuple[int, int], events: list[tuple[str, int]]
) -> None:
    cluster = FakeCluster(daemons(*bounds), *(node(f"n{number}") for number in range(3)))
    for name, number in events:
        if name == "change":
            cluster.mark = f"v{number}"
        elif name == "follow":
            cluster.follow()
        elif number < len(cluster.pods) and name == "vanish":
            del cluster.pods[number]
        elif number < len(cluster.pods):
            mark(cluster.pods[number], ready=False, phase="Failed" if name == "fail" else "Running")
        cluster.step()
        running = Counter(node_of(pod) for pod in cluster.pods if is_active(pod))
        assert max(running.values(), default=0) <= (2 if bounds[0] else 1)
    cluster.backoff = ReplacementDelays()
    cluster.run()
    assert cluster.placed == {f"n{number}": cluster.mark for number in range(3)}


def test_a_deleted_pod_is_replaced_once_it_has_stopped_even_if_its_object_stays() -> None:
    cluster = FakeCluster(daemons(), node("n1"))
    (pod,) = cluster.step().create
    pod.metadata.deletionTimestamp.seconds = int(NOW)
    assert not cluster.step().create
    pod.status.phase = "Failed"
    assert len(cluster.step().create) == 1


@pytest.mark.parametrize(("strategy", "created"), [("RollingUpdate", 1), ("OnDelete", 0)])
def test_only_a_rolling_update_surges_beside_a_terminating_pod(strategy: str, created: int) -> None:
    owner = daemons(surge=1, unavailable=0)
    owner.spec.updateStrategy.type = strategy
    (pod,) = reconcile(owner, "v1", [node("n1")], [], True, NOW).create
    pod.metadata.deletionTimestamp.seconds = int(NOW)
    assert len(reconcile(owner, "v1", [node("n1")], [pod], True, NOW).create) == created


def test_a_rollout_waits_for_a_pod_that_terminates_on_a_node_that_no_longer_matches() -> None:
    nodes = [node(f"n{number}", {"disk": "ssd"}) for number in range(3)]
    cluster = FakeCluster(daemons(pod={"nodeSelector": {"disk": "ssd"}}), *nodes)
    cluster.run()
    nodes[0].metadata.labels.clear()
    cluster.mark = "v2"
    assert [node_of(pod) for pod in cluster.step().delete] == ["n0"]
    assert not cluster.step().delete
    cluster.follow()
    assert len(cluster.step().delete) == 1
