"""ReplicaSet reconciliation: pod counts, deletion order and ownership."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.control.controllers.workloads.expectations import TIMEOUT_S, Expectations
from knarr.control.controllers.workloads.ownership import pod_from, slow_start_batches
from knarr.control.controllers.workloads.replicaset_plan import DELETION_COST, deletion_rank, reconcile
from knarr.protos.k8s import core_v1_pb2 as core


def names(pods: Any) -> list[str]:
    return [pod.metadata.name for pod in pods]


def test_missing_pods_are_created_and_surplus_deleted(rc: Any, pod: Any, now: float) -> None:
    owned = [pod(f"p{n}", owner=rc) for n in range(5)]
    assert reconcile(rc, owned[:1], True, now).create == 2
    enough = reconcile(rc, owned[:3], True, now)
    assert (enough.create, enough.delete) == (0, ())
    assert len(reconcile(rc, owned, True, now).delete) == 2


def test_nothing_is_done_while_expectations_are_unsatisfied(rc: Any, pod: Any, now: float) -> None:
    actions = reconcile(rc, [], False, now)
    assert (actions.create, actions.delete) == (0, ())


def test_finished_and_terminating_pods_do_not_count(rc: Any, pod: Any, now: float) -> None:
    pods = [pod("a", owner=rc), pod("b", owner=rc, phase="Failed"), pod("c", owner=rc, deleting=True)]
    actions = reconcile(rc, [*pods, pod("d", owner=rc, phase="Failed", deleting=True)], True, now)
    assert actions.counts is not None and (actions.create, actions.counts.terminating) == (2, 1)


def test_orphans_that_match_are_adopted_and_own_pods_that_do_not_are_released(rc: Any, pod: Any, now: float) -> None:
    other = core.ReplicationController(metadata={"name": "other", "uid": "uid-other"})
    pods = [pod("orphan"), pod("stray", owner=rc, labels={"app": "changed"}), pod("theirs", owner=other)]
    actions = reconcile(rc, pods, True, now)
    assert (names(actions.claim.adopt), names(actions.claim.release)) == (["orphan"], ["stray"])
    assert actions.create == 2


def test_deleted_controller_does_nothing(rc: Any, pod: Any, now: float) -> None:
    rc.metadata.deletionTimestamp.seconds = 1
    actions = reconcile(rc, [pod("orphan")], True, now)
    assert (actions.claim.adopt, actions.create, actions.delete) == ([], 0, ())


def test_deletion_order(rc: Any, pod: Any, now: float) -> None:
    """Unscheduled, pending, unready, lower deletion cost, colocated, recently ready, restarted, newer."""
    rc.spec.replicas = 0
    restarted = pod("restarted", owner=rc, on="n2")
    restarted.status.containerStatuses.add(name="c", restartCount=3)
    cheap = pod("cheap", owner=rc, on="n6")
    cheap.metadata.annotations["controller.kubernetes.io/pod-deletion-cost"] = "-5"
    pods = [
        pod("steady", owner=rc, on="n3", age=900),
        pod("young", owner=rc, on="n3b", age=300),
        restarted,
        pod("fresh", owner=rc, on="n4", ready_for=10),
        pod("crowd1", owner=rc, on="n5", ready_for=500),
        pod("crowd2", owner=rc, on="n5", ready_for=400),
        cheap,
        pod("unready", owner=rc, on="n7", ready=False),
        pod("pending", owner=rc, on="n8", ready=False, phase="Pending"),
        pod("nowhere", owner=rc, on="", ready=False, phase="Pending"),
    ]
    order = names(reconcile(rc, pods, True, now).delete)
    assert order == [
        "nowhere", "pending", "unready", "cheap", "crowd2", "crowd1", "fresh", "restarted", "young", "steady",
    ]  # fmt: skip


@pytest.mark.parametrize("odd", ["--5", "²", "9" * 5000])
def test_a_non_numeric_deletion_cost_is_ignored(pod: Any, odd: str) -> None:
    plain = pod("a")
    priced = pod("a")
    priced.metadata.annotations[DELETION_COST] = odd
    assert deletion_rank(priced, 1) == deletion_rank(plain, 1)


def test_counts_and_availability(rc: Any, pod: Any, now: float) -> None:
    rc.spec.minReadySeconds = 60
    pods = [pod("old", owner=rc), pod("new", owner=rc, ready_for=20), pod("un", owner=rc, ready=False)]
    actions = reconcile(rc, pods, True, now)
    assert actions.counts is not None
    assert (actions.counts.replicas, actions.counts.ready, actions.counts.available) == (3, 2, 1)
    assert actions.requeue_after_s == 40


def test_new_pod_is_the_template_with_an_owner(rc: Any) -> None:
    new_pod = pod_from(rc, rc.spec.template)
    assert new_pod.metadata.generateName == "web-"
    assert dict(new_pod.metadata.labels) == {"app": "web"}
    owner = new_pod.metadata.ownerReferences[0]
    assert (owner.kind, owner.uid, owner.controller, owner.blockOwnerDeletion) == (
        "ReplicationController", "uid-rc", True, True,
    )  # fmt: skip


def test_slow_start() -> None:
    assert list(slow_start_batches(10)) == [1, 2, 4, 3]


def test_expectations_are_satisfied_by_events_or_by_a_timeout() -> None:
    expectations = Expectations()
    assert expectations.is_satisfied("k", 0)
    expectations.expect("k", 2, ["u"], 0)
    expectations.created("k")
    expectations.deleted("k", "u")
    assert not expectations.is_satisfied("k", 1)
    expectations.created("k")
    assert expectations.is_satisfied("k", 1)
    expectations.expect("k", 1, (), 10)
    assert not expectations.is_satisfied("k", 10 + TIMEOUT_S)
    assert expectations.is_satisfied("k", 11 + TIMEOUT_S)


def test_a_missed_event_delays_a_controller_only_once() -> None:
    expectations = Expectations()
    expectations.expect("k", 1, (), now=0)
    assert expectations.is_satisfied("k", now=TIMEOUT_S + 1)
    expectations.expect("k", 1, (), now=TIMEOUT_S + 1)
    expectations.created("k")
    assert expectations.is_satisfied("k", now=TIMEOUT_S + 2)


@given(st.integers(0, 12), st.lists(st.sampled_from(["ok", "gone", "over"]), max_size=12))
def test_one_reconciliation_reaches_the_desired_replicas(replicas: int, kinds: list[str]) -> None:
    """From any state, applying the actions once yields exactly the desired number of pods, and no further actions."""
    rc = core.ReplicationController(metadata={"name": "web", "namespace": "default", "uid": "uid-rc"})
    rc.spec.replicas = replicas
    rc.spec.selector["app"] = "web"

    def build(name: str, kind: str) -> core.Pod:
        obj = core.Pod(metadata={"name": name, "uid": name, "labels": {"app": "web"}})
        obj.metadata.ownerReferences.add(uid="uid-rc", controller=True)
        obj.status.phase = "Failed" if kind == "over" else "Running"
        if kind == "gone":
            obj.metadata.deletionTimestamp.seconds = 1
        return obj

    pods = [build(f"p{n}", kind) for n, kind in enumerate(kinds)]
    actions = reconcile(rc, pods, True, 0)
    remaining = [pod for pod in pods if pod not in actions.delete]
    remaining += [build(f"new{n}", "ok") for n in range(actions.create)]
    again = reconcile(rc, remaining, True, 0)
    assert (again.create, again.delete) == (0, ())
    assert again.counts is not None and again.counts.replicas == replicas
