"""Scenarios for endpoints, quotas, claims and garbage collection."""

from collections.abc import Iterator

from support.controller_scenarios.cluster import LINGERS, Cluster
from support.controller_scenarios.comparison import Step
from support.controller_scenarios.manifests import (
    CLAIM,
    LABELS,
    has_reason,
    pod,
    workload,
)


def endpoints_follow_the_pods(cluster: Cluster) -> Iterator[Step]:
    cluster.create(
        "services/shop", {"selector": LABELS, "ports": [{"port": 80, "targetPort": 8000, "appProtocol": "http"}]}
    )
    yield Step("empty", lambda: cluster.items("endpointslices"))
    for image, node in (("v1", "east-1"), ("broken", "west-1")):
        cluster.create(f"pods/{image}", pod(image, nodeName=node), metadata={"labels": LABELS, "annotations": LINGERS})
    yield Step("running", v1=1, broken=1, placed=True)
    cluster.delete("pods/v1")
    yield Step("terminating", terminating_v1=1, broken=1, placed=True)
    cluster.patch("services/shop", {"publishNotReadyAddresses": True})
    yield Step("published", terminating_v1=1, broken=1, placed=True)
    cluster.delete("services/shop")
    yield Step("deleted", lambda: not cluster.items("endpointslices"), terminating_v1=1, broken=1)


def endpoints_are_mirrored(cluster: Cluster) -> Iterator[Step]:
    cluster.create("services/legacy", {"clusterIP": "None", "ports": [{"name": "sql", "port": 3306}]})
    addresses = {"addresses": [{"ip": "192.0.2.7", "hostname": "main"}], "notReadyAddresses": [{"ip": "192.0.2.8"}]}
    cluster.create(
        "endpoints/legacy",
        subsets=[{**addresses, "ports": [{"name": "sql", "port": 3306}]}],
        metadata={"labels": LABELS, "annotations": {"owner": "billing"}},
    )
    yield Step("mirrored", lambda: cluster.items("endpointslices"))


def quota_limits_a_replicaset(cluster: Cluster) -> Iterator[Step]:
    cluster.create("resourcequotas/small", {"hard": {"pods": "1"}})
    yield Step("counted", lambda: cluster.get("resourcequotas/small")["status"].get("used"))
    cluster.create("replicasets/shop", workload())
    yield Step("full", v1=1)
    cluster.patch("replicasets/shop", {"replicas": 2})
    yield Step("refused", lambda: has_reason(cluster, "replicasets/shop", "ReplicaFailure", "FailedCreate"), v1=1)
    cluster.patch("resourcequotas/small", {"hard": {"pods": "2"}})
    yield Step("raised", v1=2)


def claim_is_protected_while_in_use(cluster: Cluster) -> Iterator[Step]:
    volume = {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "8Mi"}, "hostPath": {"path": "/data"}}
    cluster.create(f"persistentvolumes/{cluster.namespace}", volume)
    yield Step(
        "available", lambda: cluster.get(f"persistentvolumes/{cluster.namespace}")["status"]["phase"] == "Available"
    )
    cluster.create("persistentvolumeclaims/files", CLAIM)
    yield Step("bound", lambda: cluster.get("persistentvolumeclaims/files")["status"]["phase"] == "Bound")
    cluster.create("pods/user", pod(volumes=[{"name": "files", "persistentVolumeClaim": {"claimName": "files"}}]))
    yield Step("used", v1=1)
    cluster.delete("persistentvolumeclaims/files")
    yield Step("protected", v1=1)
    cluster.delete("pods/user")
    yield Step("released", lambda: not cluster.items("persistentvolumeclaims"))


def chain_of_owners_is_collected(cluster: Cluster) -> Iterator[Step]:
    owners = []
    for name in ("root", "branch", "twig", "leaf"):
        uid = cluster.create(f"secrets/{name}", metadata={"ownerReferences": owners})["metadata"]["uid"]
        owners = [{"apiVersion": "v1", "kind": "Secret", "name": name, "uid": uid, "blockOwnerDeletion": True}]
    yield Step("created")
    cluster.delete("secrets/root", "Orphan")
    yield Step("orphaned", lambda: len(cluster.items("secrets")) == 3)
    cluster.delete("secrets/branch", "Foreground")
    yield Step("collected", lambda: not cluster.items("secrets"))
