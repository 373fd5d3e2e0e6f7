"""Scenarios for Deployments, ReplicaSets, StatefulSets and DaemonSets."""

from collections.abc import Iterator

from support.controller_scenarios.cluster import LINGERS, ZONE, Cluster
from support.controller_scenarios.comparison import Step
from support.controller_scenarios.manifests import (
    CLAIM,
    LABELS,
    has_reason,
    pod,
    template,
    workload,
)

DEPLOYMENT = "deployments/shop"
STATEFULSET = "statefulsets/db"
DAEMONSET = "daemonsets/agent"


def deployment_alternates_between_templates(cluster: Cluster) -> Iterator[Step]:
    cluster.create(DEPLOYMENT, workload(replicas=2), metadata={"annotations": {"kubernetes.io/change-cause": "first"}})
    yield Step("created", v1=2)
    for revision, image in enumerate(("v2", "v1", "v2", "v1"), 2):
        cluster.patch(DEPLOYMENT, template(image))
        yield Step(f"revision {revision}", **{image: 2})
    cluster.patch(DEPLOYMENT, {"revisionHistoryLimit": 0, "replicas": 0})
    yield Step("without history", lambda: len(cluster.items("replicasets")) == 1)


def deployment_is_edited_while_paused(cluster: Cluster) -> Iterator[Step]:
    cluster.create(DEPLOYMENT, workload(paused=True))
    yield Step("created")
    cluster.patch(DEPLOYMENT, {"paused": False})
    yield Step("started", v1=1)
    cluster.patch(DEPLOYMENT, {"paused": True, **template("v2")})
    yield Step("edited", v1=1)
    cluster.patch(DEPLOYMENT, {"replicas": 2})
    yield Step("scaled", v1=2)
    cluster.patch(DEPLOYMENT, {"paused": False})
    yield Step("resumed", v2=2)
    cluster.patch(DEPLOYMENT, {"paused": True, **template("v1")})
    yield Step("reverted", v2=2)


def deployment_is_scaled_during_a_rollout(cluster: Cluster) -> Iterator[Step]:
    cluster.create(DEPLOYMENT, workload(replicas=2, strategy={"rollingUpdate": {"maxSurge": 2, "maxUnavailable": 0}}))
    yield Step("created", v1=2)
    cluster.patch(DEPLOYMENT, template("broken"))
    yield Step("stuck", v1=2, broken=2)
    cluster.patch(DEPLOYMENT, {"paused": True})
    yield Step("paused", v1=2, broken=2)
    cluster.patch(DEPLOYMENT, {"replicas": 4})
    yield Step("doubled", v1=3, broken=3)
    cluster.patch(DEPLOYMENT, {"strategy": {"rollingUpdate": {"maxSurge": 4}}})
    yield Step("more surge", v1=4, broken=4)
    cluster.patch(DEPLOYMENT, {"replicas": 0})
    yield Step("stopped")


def deployment_grows_with_a_bad_template(cluster: Cluster) -> Iterator[Step]:
    cluster.create(DEPLOYMENT, workload())
    yield Step("created", v1=1)
    cluster.patch(DEPLOYMENT, {"replicas": 3, **template("broken")})
    yield Step("stuck", v1=3, broken=1)
    cluster.patch(DEPLOYMENT, {"replicas": 8, "paused": True})
    yield Step("rounded", v1=8, broken=2)


def deployment_misses_its_deadline(cluster: Cluster) -> Iterator[Step]:
    cluster.create(DEPLOYMENT, workload(progressDeadlineSeconds=1, **template("broken")))
    yield Step("late", lambda: has_reason(cluster, DEPLOYMENT, "Progressing", "ProgressDeadlineExceeded"), broken=1)
    cluster.patch(DEPLOYMENT, {"progressDeadlineSeconds": 600, **template("v2")})
    yield Step("fixed", v2=1)


def deployment_recreates_after_termination(cluster: Cluster) -> Iterator[Step]:
    cluster.create(DEPLOYMENT, workload(strategy={"type": "Recreate"}))
    yield Step("created", lambda: has_reason(cluster, DEPLOYMENT, "Progressing", "NewReplicaSetAvailable"), v1=1)
    cluster.patch(cluster.first("pods"), metadata={"annotations": LINGERS})
    cluster.patch(DEPLOYMENT, template("v2"))
    yield Step("waiting", terminating_v1=1)
    cluster.patch(cluster.first("pods"), metadata={"annotations": None})
    yield Step("replaced", v2=1)


def deployment_releases_a_replicaset(cluster: Cluster) -> Iterator[Step]:
    cluster.create(DEPLOYMENT, workload())
    yield Step("created", v1=1)
    target = cluster.first("replicasets")
    cluster.patch(DEPLOYMENT, template("v2"))
    yield Step("updated", v2=1)
    cluster.patch(target, metadata={"labels": {"tier": "archive"}})
    yield Step("released", lambda: "ownerReferences" not in cluster.get(target)["metadata"], v2=1)


def replicationcontroller_deletes_unready_pods_first(cluster: Cluster) -> Iterator[Step]:
    for image in ("v2", "broken", "v3"):
        cluster.create(f"pods/{image}", pod(image), metadata={"labels": LABELS})
    yield Step("without owner", v2=1, broken=1, v3=1)
    cluster.create("replicationcontrollers/shop", {"replicas": 2, **template()})
    yield Step("adopted", v2=1, v3=1)
    cluster.patch("pods/v2", pod("exit1"))
    yield Step("replaced", exit1=1, v1=1, v3=1)


def statefulset_counts_a_terminating_pod(cluster: Cluster) -> Iterator[Step]:
    cluster.create(
        STATEFULSET,
        workload(replicas=2),
        metadata={"annotations": {"owner": "billing"}, "finalizers": ["example.com/backup"]},
    )
    yield Step("created", v1=2)
    cluster.patch("pods/db-1", metadata={"annotations": LINGERS})
    cluster.patch(STATEFULSET, {"replicas": 0})
    yield Step("scaling down", v1=1, terminating_v1=1)
    cluster.delete(STATEFULSET)
    yield Step("deleting", v1=1, terminating_v1=1)
    cluster.patch("pods/db-1", metadata={"annotations": None})
    yield Step("only counting", v1=1)


def statefulset_updates_in_stages(cluster: Cluster) -> Iterator[Step]:
    strategy = {"type": "RollingUpdate", "rollingUpdate": {"partition": 1}}
    cluster.create(STATEFULSET, workload(replicas=2, serviceName="db", updateStrategy=strategy))
    yield Step("created", v1=2)
    cluster.patch(STATEFULSET, template("v2"))
    yield Step("partitioned", v1=1, v2=1)
    cluster.patch(STATEFULSET, {"updateStrategy": {"type": "OnDelete", "rollingUpdate": None}})
    yield Step("manual", v1=1, v2=1)
    cluster.delete("pods/db-0")
    yield Step("updated", v2=2)


def statefulset_is_fixed_after_a_bad_template(cluster: Cluster) -> Iterator[Step]:
    cluster.create(STATEFULSET, workload())
    yield Step("created", v1=1)
    cluster.patch(STATEFULSET, template("broken"))
    yield Step("stuck", broken=1)
    cluster.patch(STATEFULSET, template("v3"))
    yield Step("fixed", broken=1, ours={"v3": 1})


def parallel_statefulset_is_rolled_back(cluster: Cluster) -> Iterator[Step]:
    cluster.create(STATEFULSET, workload(replicas=2, podManagementPolicy="Parallel"))
    yield Step("created", v1=2)
    cluster.patch(STATEFULSET, template("broken"))
    yield Step("stuck", v1=1, broken=1)
    cluster.patch(STATEFULSET, template("v1"))
    yield Step("rolled back", v1=2)


def statefulset_changes_its_retention_policy(cluster: Cluster) -> Iterator[Step]:
    cluster.create(
        STATEFULSET,
        workload(volumeClaimTemplates=[{"metadata": {"name": "files"}, "spec": CLAIM}], podManagementPolicy="Parallel"),
    )
    yield Step("created", pending_v1=1)
    cluster.patch(STATEFULSET, {"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"}})
    yield Step("owned", pending_v1=1)
    cluster.delete(STATEFULSET)
    yield Step("deleted", lambda: not cluster.items("persistentvolumeclaims"))


def daemonset_follows_the_nodes(cluster: Cluster) -> Iterator[Step]:
    cluster.create(DAEMONSET, workload(**template(nodeSelector={ZONE: "west"})))
    yield Step("created", v1=1, placed=True)
    cluster.patch("nodes/east-2", {"unschedulable": True}, metadata={"labels": {ZONE: "west"}})
    yield Step("cordoned node added", v1=2, placed=True)
    cluster.patch("nodes/west-1", metadata={"labels": {ZONE: "north"}})
    yield Step("node removed", v1=1, placed=True)
    cluster.patch(cluster.first("pods"), metadata={"annotations": LINGERS})
    cluster.delete(cluster.first("pods"))
    yield Step("terminating", terminating_v1=1, placed=True)


def daemonset_is_rolled_back(cluster: Cluster) -> Iterator[Step]:
    cluster.create(DAEMONSET, workload(updateStrategy={"rollingUpdate": {"maxUnavailable": "50%"}}))
    yield Step("created", v1=3)
    cluster.patch(DAEMONSET, template("broken"))
    yield Step("stuck", v1=1, broken=2)
    cluster.patch(DAEMONSET, template("v1"))
    yield Step("rolled back", v1=3)
