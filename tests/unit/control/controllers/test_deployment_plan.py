"""Deployment rollouts stay within their bounds at every step and eventually complete."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.control.api import meta
from knarr.control.api.codec import from_json
from knarr.control.controllers.workloads.deployment_plan import (
    DESIRED,
    HASH_LABEL,
    REVISION,
    Actions,
    bounds,
    is_complete,
    reconcile,
)
from knarr.protos.k8s import apps_v1_pb2 as apps

NOW = 1_000_000.0
LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"


def deployment(image: str = "app:1", replicas: int = 3, **spec: Any) -> apps.Deployment:
    template = {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": image}]}}
    body = {"replicas": replicas, "selector": {"matchLabels": {"app": "web"}}, "template": template, **spec}
    metadata = {"name": "web", "namespace": "default", "uid": "u", "generation": 1}
    obj: apps.Deployment = from_json(
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": body}
    )
    return obj


class FakeCluster:
    """A simulated cluster: actions apply to ReplicaSets immediately, and pods become ready on ``settle``."""

    def __init__(self) -> None:
        self.sets: dict[str, apps.ReplicaSet] = {}
        self.most = self.fewest = 0

    def apply(self, actions: Actions, size: int) -> None:
        if actions.create is not None:
            assert actions.create.metadata.name not in self.sets
            self.sets[actions.create.metadata.name] = actions.create
        if actions.revise is not None:
            self.sets[actions.revise.metadata.name] = actions.revise
        for rs, replicas in actions.scale:
            self.sets[rs.metadata.name].spec.replicas = replicas
            self.sets[rs.metadata.name].metadata.annotations[DESIRED] = str(size)
        for rs in actions.delete:
            del self.sets[rs.metadata.name]

    def settle(self, broken: str = "") -> None:
        for rs in self.sets.values():
            rs.status.replicas = rs.spec.replicas
            works = rs.spec.template.spec.containers[0].image != broken
            up = rs.spec.replicas if works else 0
            rs.status.readyReplicas = rs.status.availableReplicas = up

    def step(self, desired: apps.Deployment, broken: str = "") -> Actions:
        actions = reconcile(desired, self.sets.values(), NOW)
        if actions.status is not None:
            desired.status.CopyFrom(actions.status)
        self.apply(actions, bounds(desired)[0])
        return actions

    def run(self, desired: apps.Deployment, broken: str = "", steps: int = 60) -> list[tuple[int, int]]:
        """Step until stable. Return (desired pods, available pods) after each step."""
        counts = []
        for _ in range(steps):
            actions = self.step(desired)
            # Surplus pods disappear immediately; new pods become available only after ``settle``.
            for rs in self.sets.values():
                rs.status.availableReplicas = min(rs.status.availableReplicas, rs.spec.replicas)
            total = sum(rs.spec.replicas for rs in self.sets.values())
            counts.append((total, sum(rs.status.availableReplicas for rs in self.sets.values())))
            self.settle(broken)
            if not (actions.create or actions.scale):
                break
        return counts


def images(cluster: FakeCluster) -> dict[str, int]:
    return {rs.spec.template.spec.containers[0].image: rs.spec.replicas for rs in cluster.sets.values()}


def test_first_rollout_creates_one_replica_set_with_a_hash() -> None:
    cluster = FakeCluster()
    web = deployment()
    cluster.run(web)
    (rs,) = cluster.sets.values()
    template_hash = rs.metadata.labels[HASH_LABEL]
    assert rs.metadata.name == f"web-{template_hash}" and len(template_hash) == 10
    assert rs.spec.selector.matchLabels[HASH_LABEL] == rs.spec.template.metadata.labels[HASH_LABEL] == template_hash
    assert (rs.spec.replicas, rs.metadata.annotations[REVISION]) == (3, "1")
    assert is_complete(web.status, 3)
    assert meta.condition_is(web.status.conditions, "Available")


def test_rolling_update_keeps_its_bounds() -> None:
    cluster = FakeCluster()
    cluster.run(deployment(replicas=4))
    counts = cluster.run(deployment("app:2", replicas=4))
    assert images(cluster) == {"app:1": 0, "app:2": 4}
    assert max(total for total, _ in counts) == 5
    assert min(available for _, available in counts) >= 3
    revisions = {
        rs.spec.template.spec.containers[0].image: rs.metadata.annotations[REVISION] for rs in cluster.sets.values()
    }
    assert revisions == {"app:1": "1", "app:2": "2"}


def test_a_broken_rollout_stalls_and_reports_the_progress_deadline() -> None:
    cluster = FakeCluster()
    cluster.run(deployment())
    bad = deployment("app:bad")
    cluster.run(bad, broken="app:bad")
    assert images(cluster) == {"app:1": 3, "app:bad": 1}
    late = reconcile(bad, cluster.sets.values(), NOW + 601)
    assert late.status is not None
    progressing = meta.find_condition(late.status.conditions, "Progressing")
    assert progressing is not None and progressing.reason == "ProgressDeadlineExceeded"


def test_rollback_uses_the_old_replica_set_as_a_new_revision() -> None:
    cluster = FakeCluster()
    cluster.run(deployment())
    cluster.run(deployment("app:2"))
    cluster.run(deployment())
    assert images(cluster) == {"app:1": 3, "app:2": 0}
    assert {rs.metadata.annotations[REVISION] for rs in cluster.sets.values()} == {"2", "3"}


def test_an_equivalent_template_creates_no_new_replica_set() -> None:
    """The upstream apiserver stores what Go serializes, including zero values."""
    cluster = FakeCluster()
    web = deployment()
    web.spec.template.spec.containers[0].stdin = False
    cluster.run(web)
    cluster.run(deployment())
    assert len(cluster.sets) == 1


def test_recreate_goes_through_zero() -> None:
    cluster = FakeCluster()
    recreate = {"strategy": {"type": "Recreate"}}
    cluster.run(deployment(**recreate))
    counts = cluster.run(deployment("app:2", **recreate))
    assert (0, 0) in counts
    assert images(cluster) == {"app:1": 0, "app:2": 3}


def condition(actions: Actions, type_: str = "Progressing") -> tuple[str, str]:
    assert actions.status is not None
    found = meta.find_condition(actions.status.conditions, type_)
    assert found is not None
    return found.status, found.reason


@pytest.mark.parametrize("earlier", [["app:1"], ["app:2", "app:1"]], ids=["new template", "rollback"])
def test_recreate_waits_for_terminating_pods(earlier: list[str]) -> None:
    cluster = FakeCluster()
    recreate = {"strategy": {"type": "Recreate"}}
    for image in earlier:
        cluster.run(deployment(image, **recreate))
    (old,) = (rs for rs in cluster.sets.values() if rs.spec.replicas)
    old.status.terminatingReplicas = 1
    web = deployment("app:2", **recreate)
    cluster.run(web)
    assert not any(images(cluster).values()) and web.status.terminatingReplicas == 1
    assert condition(cluster.step(web), "Available") == ("False", "MinimumReplicasUnavailable")
    old.status.terminatingReplicas = 0
    cluster.run(web)
    assert images(cluster) == {"app:1": 0, "app:2": 3}
    assert condition(cluster.step(web), "Available") == ("True", "MinimumReplicasAvailable")


def test_pods_that_fail_after_a_rollout_do_not_exceed_its_deadline() -> None:
    cluster = FakeCluster()
    web = deployment()
    cluster.run(web)
    cluster.settle(broken="app:1")
    assert condition(cluster.step(web), "Available")[0] == "False"
    assert condition(reconcile(web, cluster.sets.values(), NOW + 601)) == ("True", "NewReplicaSetAvailable")


def test_a_new_template_ends_an_exceeded_deadline() -> None:
    """Otherwise ``rollout status`` would fail as soon as it sees the new generation."""
    cluster = FakeCluster()
    web = deployment("app:bad")
    cluster.run(web, broken="app:bad")
    web.status.CopyFrom(reconcile(web, cluster.sets.values(), NOW + 601).status)
    assert condition(reconcile(web, cluster.sets.values(), NOW + 602)) == ("False", "ProgressDeadlineExceeded")
    web.spec.template.spec.containers[0].image = "app:2"
    assert condition(reconcile(web, cluster.sets.values(), NOW + 603)) == ("True", "NewReplicaSetCreated")


def test_a_pause_does_not_count_toward_the_deadline() -> None:
    cluster = FakeCluster()
    web = deployment("app:bad")
    cluster.run(web, broken="app:bad")
    web.spec.paused = True
    assert condition(cluster.step(web)) == ("Unknown", "DeploymentPaused")
    web.spec.paused = False
    resumed = reconcile(web, cluster.sets.values(), NOW + 9000)
    assert (condition(resumed), resumed.requeue_after_s) == (("Unknown", "DeploymentResumed"), 600)
    web.status.CopyFrom(resumed.status)
    assert condition(reconcile(web, cluster.sets.values(), NOW + 9601)) == ("False", "ProgressDeadlineExceeded")


def test_a_paused_deployment_with_a_new_template_scales_its_old_pods() -> None:
    cluster = FakeCluster()
    cluster.run(deployment())
    for replicas in (5, 0, 2):
        cluster.run(deployment("app:2", replicas=replicas, paused=True))
        assert images(cluster) == {"app:1": replicas}


def test_history_is_kept_until_the_rollout_is_complete() -> None:
    cluster = FakeCluster()
    cluster.run(deployment("app:0"))
    cluster.run(deployment("app:1"))
    bad = deployment("app:bad", revisionHistoryLimit=0)
    cluster.run(bad, broken="app:bad")
    assert images(cluster) == {"app:0": 0, "app:1": 3, "app:bad": 1}
    assert bad.status.unavailableReplicas == 1


def test_the_longest_name_leaves_room_for_the_hash() -> None:
    web = deployment()
    web.metadata.name = "w" * 253
    created = reconcile(web, [], NOW).create
    assert created is not None and len(created.metadata.name) == 253


def test_paused_deployment_changes_nothing_but_its_size() -> None:
    cluster = FakeCluster()
    cluster.run(deployment())
    assert not cluster.step(deployment("app:2", paused=True)).create
    cluster.run(deployment(replicas=5, paused=True))
    assert images(cluster) == {"app:1": 5}


def test_a_stuck_rollout_that_is_scaled_grows_in_proportion() -> None:
    """The numbers are from "Proportional scaling" on the Kubernetes page on Deployments."""
    cluster = FakeCluster()
    strategy = {"strategy": {"rollingUpdate": {"maxSurge": 3, "maxUnavailable": 2}}}
    cluster.run(deployment(replicas=10, **strategy))
    cluster.run(deployment("app:bad", replicas=10, **strategy), broken="app:bad")
    assert images(cluster) == {"app:1": 8, "app:bad": 5}
    cluster.run(deployment("app:bad", replicas=15, **strategy), broken="app:bad")
    assert images(cluster) == {"app:1": 11, "app:bad": 7}


def test_a_replica_failure_of_a_replica_set_is_reported() -> None:
    cluster = FakeCluster()
    web = deployment()
    cluster.run(web)
    (rs,) = cluster.sets.values()
    rs.status.conditions.add(type="ReplicaFailure", status="True", reason="FailedCreate", message="exceeded quota")
    cluster.step(web)
    condition = meta.find_condition(web.status.conditions, "ReplicaFailure")
    assert condition is not None and (condition.status, condition.reason, condition.message) == (
        "True",
        "FailedCreate",
        "exceeded quota",
    )
    del rs.status.conditions[:]
    cluster.step(web)
    assert meta.find_condition(web.status.conditions, "ReplicaFailure") is None


def test_a_change_that_needs_no_rollout_reaches_the_replica_set() -> None:
    cluster = FakeCluster()
    web = deployment()
    cluster.run(web)
    web.metadata.annotations.update({"kubernetes.io/change-cause": "first", LAST_APPLIED: "{}"})
    web.spec.minReadySeconds = 5
    cluster.run(web)
    (rs,) = cluster.sets.values()
    assert rs.metadata.annotations["kubernetes.io/change-cause"] == "first"
    assert LAST_APPLIED not in rs.metadata.annotations
    assert rs.spec.minReadySeconds == 5


def test_history_is_limited() -> None:
    cluster = FakeCluster()
    for number in range(6):
        cluster.run(deployment(f"app:{number}", revisionHistoryLimit=2))
    cluster.run(deployment("app:5", revisionHistoryLimit=2))
    assert set(images(cluster)) == {"app:3", "app:4", "app:5"}


def test_bounds() -> None:
    def of(surge: Any, missing: Any, replicas: int = 10) -> tuple[int, int, int]:
        strategy = {"rollingUpdate": {"maxSurge": surge, "maxUnavailable": missing}}
        return bounds(deployment(replicas=replicas, strategy=strategy))

    assert of("25%", "25%") == (10, 3, 2)
    assert of(0, 0) == (10, 0, 1)
    assert of(2, "100%", 3) == (3, 2, 3)
    assert bounds(deployment(replicas=3)) == (3, 1, 0)


@given(st.integers(1, 12), st.integers(0, 12), st.integers(0, 5), st.integers(0, 5))
def test_any_rollout_completes_within_its_bounds(before: int, after: int, surge: int, missing: int) -> None:
    strategy = {"strategy": {"rollingUpdate": {"maxSurge": surge, "maxUnavailable": missing}}}
    cluster = FakeCluster()
    cluster.run(deployment(replicas=before, **strategy))
    target = deployment("app:2", replicas=after, **strategy)
    desired, above, below = bounds(target)
    counts = cluster.run(target)
    assert images(cluster) == {"app:1": 0, "app:2": after}
    if before <= after:
        assert max(total for total, _ in counts) <= desired + above
    assert min(available for _, available in counts) >= min(before, desired - below)


def test_after_a_rollback_the_replica_set_that_was_created_first_shrinks_first() -> None:
    sets = []
    for revision, created in ((2, 200), (3, 100), (4, 300)):
        desired = deployment(f"app:{revision}", strategy={"rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}})
        rs = reconcile(desired, [], NOW).create
        rs.metadata.annotations[REVISION] = str(revision)
        rs.metadata.creationTimestamp.seconds = created
        rs.spec.replicas = rs.status.replicas = rs.status.availableReplicas = 1
        sets.append(rs)
    assert reconcile(desired, sets, NOW).scale == ((sets[1], 0),)


@pytest.mark.parametrize("age_s", [0, 5])
def test_two_replica_sets_with_the_same_template_do_not_take_turns(age_s):
    cluster = FakeCluster()
    for name, created_s in ("a", NOW), ("b", NOW - age_s):
        cluster.sets[name] = rs = reconcile(deployment(), [], NOW).create
        rs.metadata.name = name
        rs.metadata.creationTimestamp.seconds = int(created_s)
    cluster.settle()
    cluster.run(desired := deployment())
    assert cluster.step(desired).revise is None
    assert [name for name, rs in cluster.sets.items() if rs.spec.replicas] == ["b" if age_s else "a"]
