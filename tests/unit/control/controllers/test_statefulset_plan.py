"""StatefulSets preserve pod order and revisions under any failure, and eventually converge."""

from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from knarr.control.api import meta
from knarr.control.api.codec import from_json
from knarr.control.api.defaults import set_defaults
from knarr.control.controllers.workloads.revisions import HASH_LABEL, build_history
from knarr.control.controllers.workloads.statefulset_plan import Actions, reconcile
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core

NOW = 1_000_000.0


def stateful(image: str = "app:1", replicas: int = 3, **spec: Any) -> apps.StatefulSet:
    template = {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": image}]}}
    selector = {"matchLabels": {"app": "web"}}
    body = {"replicas": replicas, "serviceName": "nginx", "selector": selector, "template": template, **spec}
    metadata = {"name": "web", "namespace": "default", "uid": "u", "generation": 1}
    data = {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": metadata, "spec": body}
    obj: apps.StatefulSet = from_json(data)
    set_defaults(obj)
    return obj


def claim_template(name: str = "www") -> dict[str, Any]:
    return {"metadata": {"name": name}, "spec": {"accessModes": ["ReadWriteOnce"]}}


class FakeCluster:
    """A simulated cluster: ``follow`` removes deleted pods and makes the rest ready, unless their image is broken."""

    def __init__(self, owner: apps.StatefulSet) -> None:
        self.owner = owner
        self.pods: dict[str, core.Pod] = {}
        self.claims: dict[str, core.PersistentVolumeClaim] = {}
        self.revisions: dict[str, apps.ControllerRevision] = {}
        self.log: list[str] = []
        self.births = 0

    def step(self) -> Actions:
        """Reconcile once and apply all actions."""
        history = build_history(self.owner, self.revisions.values())
        self.revisions[history.present.metadata.name] = history.present
        actions = reconcile(self.owner, history, list(self.pods.values()), self.claims.values(), True, NOW)
        for claim in actions.store:
            assert claim.metadata.name not in self.claims
            self.claims[claim.metadata.name] = claim
        for claim, owners in actions.claim_owner_updates:
            del claim.metadata.ownerReferences[:]
            claim.metadata.ownerReferences.extend(owners)
        for pod in actions.delete:
            assert not meta.is_deleting(pod)
            pod.metadata.deletionTimestamp.seconds = int(NOW)
            self.log.append(f"-{pod.metadata.name}")
        for pod in actions.create:
            self._create(pod)
        self.owner.status.CopyFrom(actions.status)
        return actions

    def _create(self, pod: core.Pod) -> None:
        assert pod.metadata.name not in self.pods, "two pods of one ordinal"
        self.births += 1
        pod.metadata.uid = f"uid-{self.births}"
        pod.status.phase = "Pending"
        self.pods[pod.metadata.name] = pod
        self.log.append(f"+{pod.metadata.name}")

    def follow(self, broken: str = "") -> None:
        """Remove deleted pods and the claims of deleted owners, and mark starting pods ready."""
        self.pods = {name: pod for name, pod in self.pods.items() if not meta.is_deleting(pod)}
        uids = {"u", *(pod.metadata.uid for pod in self.pods.values())}
        for name, claim in list(self.claims.items()):
            owners = {owner.uid for owner in claim.metadata.ownerReferences}
            if owners and not owners & uids:
                del self.claims[name]
        for pod in self.pods.values():
            if pod.spec.containers[0].image != broken and not meta.pod_is_finished(pod):
                mark(pod)

    def run(self, broken: str = "", steps: int = 60) -> list[str]:
        """Run until stable. Return the pods that were created (+) and deleted (-), in order."""
        self.log.clear()
        self.follow(broken)
        for _ in range(steps):
            actions = self.step()
            leaving = any(map(meta.is_deleting, self.pods.values()))
            self.follow(broken)
            if not actions.create and not actions.delete and not leaving:
                break
        return list(self.log)

    @property
    def images(self) -> list[str]:
        """The pod images, by ordinal."""
        return [self.pods[name].spec.containers[0].image for name in sorted(self.pods)]


def mark(pod: core.Pod, ready: bool = True, phase: str = "Running") -> None:
    pod.status.phase = phase
    meta.set_condition(pod.status.conditions, "Ready", "True" if ready else "False")
    pod.status.conditions[0].lastTransitionTime.seconds = int(NOW) - 10


def change(owner: apps.StatefulSet, image: str) -> None:
    owner.spec.template.spec.containers[0].image = image
    owner.metadata.generation += 1


def test_pods_start_in_order_with_name_labels_and_hostname() -> None:
    cluster = FakeCluster(stateful(ordinals={"start": 5}, volumeClaimTemplates=[claim_template()]))
    assert [pod.metadata.name for pod in cluster.step().create] == ["web-5"]
    assert not cluster.step().create  # not before the first one is ready
    assert cluster.run() == ["+web-6", "+web-7"]
    first = cluster.pods["web-5"]
    assert first.metadata.labels == {
        "app": "web",
        "statefulset.kubernetes.io/pod-name": "web-5",
        "apps.kubernetes.io/pod-index": "5",
        HASH_LABEL: cluster.owner.status.updateRevision,
    }
    assert (first.spec.hostname, first.spec.subdomain, first.metadata.generateName) == ("web-5", "nginx", "web-")
    assert first.spec.volumes[0].volumeSource.persistentVolumeClaim.claimName == "www-web-5"
    assert sorted(cluster.claims) == ["www-web-5", "www-web-6", "www-web-7"]
    assert cluster.claims["www-web-5"].metadata.labels == {"app": "web"}


def test_scaling_down_deletes_the_highest_ordinal_first_and_waits_for_it() -> None:
    cluster = FakeCluster(stateful())
    cluster.run()
    cluster.owner.spec.replicas = 1
    assert [pod.metadata.name for pod in cluster.step().delete] == ["web-2"]
    assert not cluster.step().delete
    cluster.follow()
    mark(cluster.pods["web-0"], ready=False)
    assert not cluster.step().delete  # web-1 stays until web-0 is ready again
    assert cluster.run() == ["-web-1"]


def test_scaling_down_waits_while_several_pods_are_unready() -> None:
    def remaining(*unready: int) -> int:
        """The number of pods, out of three, that remain after scaling to zero."""
        cluster = FakeCluster(stateful())
        while len(cluster.pods) < 3 or not all(map(meta.pod_is_ready, cluster.pods.values())):
            cluster.step()
            cluster.follow()
        for ordinal in unready:
            mark(cluster.pods[f"web-{ordinal}"], ready=False)
        cluster.owner.spec.replicas = 0
        for _ in range(5):
            for pod in cluster.step().delete:
                del cluster.pods[pod.metadata.name]
        return len(cluster.pods)

    assert (remaining(), remaining(1), remaining(0, 1, 2), remaining(0, 1)) == (0, 0, 3, 2)


def test_parallel_pod_management_waits_only_during_updates() -> None:
    cluster = FakeCluster(stateful(podManagementPolicy="Parallel"))
    assert len(cluster.step().create) == 3
    cluster.run()
    change(cluster.owner, "app:2")
    assert cluster.run() == ["-web-2", "+web-2", "-web-1", "+web-1", "-web-0", "+web-0"]
    cluster.owner.spec.replicas = 0
    assert len(cluster.step().delete) == 3


def test_a_rollout_goes_from_the_highest_down_to_the_partition() -> None:
    cluster = FakeCluster(stateful(updateStrategy={"rollingUpdate": {"partition": 2}}))
    cluster.run()
    first = cluster.owner.status.currentRevision
    change(cluster.owner, "app:2")
    assert cluster.run() == ["-web-2", "+web-2"]
    status = cluster.owner.status
    assert (status.currentRevision, status.currentReplicas, status.updatedReplicas) == (first, 2, 1)
    del cluster.pods["web-1"]  # below the partition: recreated from the old revision
    cluster.run()
    assert cluster.images == ["app:1", "app:1", "app:2"]
    cluster.owner.spec.updateStrategy.rollingUpdate.partition = 0
    assert cluster.run() == ["-web-1", "+web-1", "-web-0", "+web-0"]
    assert cluster.owner.status.currentRevision == cluster.owner.status.updateRevision != first


def test_a_rollout_respects_max_unavailable() -> None:
    cluster = FakeCluster(stateful(replicas=5, updateStrategy={"rollingUpdate": {"maxUnavailable": "40%"}}))
    cluster.run()
    change(cluster.owner, "app:2")
    assert [pod.metadata.name for pod in cluster.step().delete] == ["web-4", "web-3"]


def test_a_pod_that_is_deleted_during_a_rollout_returns_once_with_the_new_template() -> None:
    cluster = FakeCluster(stateful())
    cluster.run()
    change(cluster.owner, "app:2")
    cluster.step()
    cluster.follow()
    del cluster.pods["web-0"]
    cluster.step()
    assert cluster.pods["web-0"].spec.containers[0].image == "app:2"
    assert not cluster.step().delete
    assert cluster.run() == ["+web-2", "-web-1", "+web-1"]
    assert cluster.images == ["app:2"] * 3


def test_a_pod_that_restarts_does_not_get_a_template_that_has_not_become_ready() -> None:
    cluster = FakeCluster(stateful())
    cluster.run()
    change(cluster.owner, "bad")
    cluster.run(broken="bad")
    mark(cluster.pods["web-0"], ready=False)
    cluster.pods["web-0"].status.containerStatuses.add(name="c").state.waiting.reason = "CrashLoopBackOff"
    assert not cluster.step().delete


def test_on_delete_updates_a_pod_only_when_it_is_deleted() -> None:
    cluster = FakeCluster(stateful(updateStrategy={"type": "OnDelete"}))
    cluster.run()
    change(cluster.owner, "app:2")
    assert cluster.run() == []
    del cluster.pods["web-1"]
    assert cluster.run() == ["+web-1"]
    assert cluster.images == ["app:1", "app:2", "app:1"]


@pytest.mark.parametrize("cure", ["app:1", "app:3"])
@pytest.mark.parametrize("policy", ["OrderedReady", "Parallel"])
def test_a_stuck_rollout_recovers_with_another_template(policy: str, cure: str) -> None:
    cluster = FakeCluster(stateful(podManagementPolicy=policy))
    cluster.run()
    change(cluster.owner, "bad")
    assert cluster.run(broken="bad") == ["-web-2", "+web-2"]
    mark(cluster.pods["web-2"], ready=False)  # running, but never ready
    change(cluster.owner, cure)
    cluster.run(broken="bad")
    assert cluster.images == [cure] * 3


@pytest.mark.parametrize("policy", ["OrderedReady", "Parallel"])
def test_a_broken_first_template_can_be_replaced_too(policy: str) -> None:
    cluster = FakeCluster(stateful("bad", podManagementPolicy=policy))
    cluster.run(broken="bad")
    change(cluster.owner, "app:1")
    cluster.run(broken="bad")
    assert cluster.images == ["app:1"] * 3


def test_a_rollout_waits_for_an_unready_pod() -> None:
    cluster = FakeCluster(stateful())
    cluster.run()
    mark(cluster.pods["web-0"], ready=False)
    change(cluster.owner, "app:2")
    assert not cluster.step().delete


def test_pods_are_available_after_min_ready_seconds() -> None:
    cluster = FakeCluster(stateful(minReadySeconds=30))
    cluster.step()
    cluster.follow()
    actions = cluster.step()
    assert not actions.create and actions.requeue_after_s == 20
    assert (actions.status.readyReplicas, actions.status.availableReplicas) == (1, 0)


def test_a_finished_pod_is_replaced_and_a_name_conflict_is_waited_out() -> None:
    cluster = FakeCluster(stateful(replicas=1))
    cluster.run()
    cluster.pods["web-0"].status.phase = "Failed"
    assert cluster.run() == ["-web-0", "+web-0"]
    cluster.pods["web-0"].metadata.ownerReferences[0].uid = "a predecessor"
    cluster.pods["web-0"].metadata.deletionTimestamp.seconds = int(NOW)
    assert not cluster.step().create
    cluster.follow()
    assert [pod.metadata.name for pod in cluster.step().create] == ["web-0"]


@pytest.mark.parametrize(
    ("deleted", "scaled", "stays", "leaves"),
    [
        ("Retain", "Retain", [], []),
        ("Delete", "Retain", ["StatefulSet"], ["StatefulSet"]),
        ("Retain", "Delete", [], ["Pod"]),
        ("Delete", "Delete", ["StatefulSet"], ["Pod"]),
    ],
)
def test_claim_owners_follow_the_retention_policy(
    deleted: str, scaled: str, stays: list[str], leaves: list[str]
) -> None:
    policy = {"whenDeleted": deleted, "whenScaled": scaled}
    cluster = FakeCluster(
        stateful(replicas=2, volumeClaimTemplates=[claim_template()], persistentVolumeClaimRetentionPolicy=policy)
    )
    cluster.run()
    cluster.owner.spec.replicas = 1
    cluster.step()

    def owners(name: str) -> list[str]:
        return [owner.kind for owner in cluster.claims[name].metadata.ownerReferences]

    assert (owners("www-web-0"), owners("www-web-1")) == (stays, leaves)
    cluster.run()
    assert ("www-web-1" in cluster.claims) == (scaled == "Retain")


def test_the_retention_policy_ignores_claims_that_have_another_controller() -> None:
    cluster = FakeCluster(stateful(volumeClaimTemplates=[claim_template()]))
    cluster.run()
    references = [cluster.claims[f"www-web-{ordinal}"].metadata.ownerReferences for ordinal in range(3)]
    references[1].add(kind="ConfigMap", name="owner", uid="c1")
    references[2].add(kind="ConfigMap", name="controller", uid="c2", controller=True)
    assert not cluster.step().conflicts
    cluster.owner.spec.persistentVolumeClaimRetentionPolicy.whenDeleted = "Delete"
    assert cluster.step().conflicts == ("www-web-2",)
    assert [[(owner.name, owner.controller) for owner in owners] for owners in references] == [
        [("web", True)],
        [("owner", False), ("web", True)],
        [("controller", True)],
    ]


def test_a_pod_waits_until_the_claim_of_its_predecessor_is_garbage_collected() -> None:
    policy = {"whenScaled": "Delete"}
    cluster = FakeCluster(
        stateful(replicas=1, volumeClaimTemplates=[claim_template()], persistentVolumeClaimRetentionPolicy=policy)
    )
    cluster.run()
    cluster.owner.spec.replicas = 0
    cluster.step()
    del cluster.pods["web-0"]
    cluster.owner.spec.replicas = 1
    assert not cluster.step().create
    cluster.follow()
    assert cluster.run() == ["+web-0"]


EVENTS: dict[str, Callable[[FakeCluster, int], None]] = {
    "vanish": lambda cluster, n: void(cluster.pods.pop(f"web-{n}", None)),
    "fail": lambda cluster, n: [mark(pod, False, "Failed") for pod in alive(cluster, n)] and None,
    "stumble": lambda cluster, n: [mark(pod, False) for pod in alive(cluster, n)] and None,
    "scale": lambda cluster, n: setattr(cluster.owner.spec, "replicas", n),
    "change": lambda cluster, n: change(cluster.owner, f"app:{n}"),
    "follow": lambda cluster, n: cluster.follow(),
    "step": lambda cluster, n: void(cluster.step()),
}


def void(_: object) -> None:
    pass


def alive(cluster: FakeCluster, ordinal: int) -> list[core.Pod]:
    return [pod for pod in [cluster.pods.get(f"web-{ordinal}")] if pod is not None and not meta.is_deleting(pod)]


@settings(deadline=None, max_examples=50)
@given(
    st.sampled_from(["OrderedReady", "Parallel"]),
    st.lists(st.tuples(st.sampled_from(sorted(EVENTS)), st.integers(0, 4)), max_size=25),
)
def test_order_is_preserved_and_the_set_converges_after_any_sequence_of_events(
    policy: str, events: list[tuple[str, int]]
) -> None:
    cluster = FakeCluster(stateful(podManagementPolicy=policy))
    for name, number in events:
        EVENTS[name](cluster, number)
        ready = {n for n, pod in cluster.pods.items() if not meta.is_deleting(pod) and meta.pod_is_ready(pod)}
        actions = cluster.step()
        if policy == "OrderedReady":
            assert len(actions.create) + len(actions.delete) <= 1
            for pod in actions.create:
                assert {f"web-{n}" for n in range(int(pod.metadata.name[4:]))} <= ready
    cluster.run()
    assert cluster.images == [cluster.owner.spec.template.spec.containers[0].image] * cluster.owner.spec.replicas
    assert cluster.run() == []


@pytest.mark.parametrize("has_limit", [True, False])
def test_a_parallel_rollout_starts_with_all_unready_pods(has_limit: bool) -> None:
    cluster = FakeCluster(stateful(podManagementPolicy="Parallel"))
    if not has_limit:  # as in a StatefulSet that an earlier release has stored
        cluster.owner.spec.updateStrategy.rollingUpdate.ClearField("maxUnavailable")
    cluster.run()
    mark(cluster.pods["web-0"], ready=False)
    mark(cluster.pods["web-1"], ready=False)
    change(cluster.owner, "app:2")
    assert [pod.metadata.name for pod in cluster.step().delete] == ["web-1", "web-0"]
    assert not cluster.step().delete


def test_the_current_revision_advances_once_the_user_has_deleted_every_pod() -> None:
    cluster = FakeCluster(stateful(updateStrategy={"type": "OnDelete"}))
    cluster.run()
    change(cluster.owner, "app:2")
    cluster.run()
    assert cluster.owner.status.currentRevision != cluster.owner.status.updateRevision
    cluster.pods.clear()
    cluster.run()
    assert cluster.owner.status.currentRevision == cluster.owner.status.updateRevision


def test_scaling_down_waits_while_several_pods_are_ready_but_not_available() -> None:
    cluster = FakeCluster(stateful())
    cluster.run()
    cluster.owner.spec.replicas = 0
    cluster.owner.spec.minReadySeconds = 30
    assert not cluster.step().delete


@pytest.mark.parametrize(("released", "replicas", "created"), [(1, 5, ["web-2", "web-1"]), (0, 1, ["web-0"])])
def test_a_name_conflict_ends_the_step_after_its_batch(released: int, replicas: int, created: list[str]) -> None:
    cluster = FakeCluster(stateful(replicas=2, podManagementPolicy="Parallel"))
    cluster.run()
    cluster.pods[f"web-{released}"].metadata.labels["app"] = "debug"
    cluster.owner.spec.replicas = replicas
    history = build_history(cluster.owner, cluster.revisions.values())
    actions = reconcile(cluster.owner, history, list(cluster.pods.values()), (), True, NOW)
    assert ([pod.metadata.name for pod in actions.create], actions.delete) == (created, ())
