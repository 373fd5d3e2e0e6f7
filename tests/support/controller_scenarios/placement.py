"""Scenarios for scheduling, preemption and eviction."""

from collections.abc import Iterator

from support.controller_scenarios.cluster import HOST, LINGERS, ZONE, Cluster
from support.controller_scenarios.comparison import Step
from support.controller_scenarios.manifests import (
    SELECTOR,
    is_unschedulable,
    pod,
    template,
    workload,
)

REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"


def pod_waits_for_resources(cluster: Cluster) -> Iterator[Step]:
    cluster.create("pods/first", pod(cpu="1500m", nodeSelector={ZONE: "west"}))
    yield Step("first", v1=1, placed=True)
    cluster.create("pods/second", pod("v2", cpu="1", nodeSelector={ZONE: "west"}))
    yield Step("waiting", lambda: is_unschedulable(cluster, "second"), v1=1, pending_v2=1)
    cluster.patch("pods/first", pod("exit0"))
    yield Step("second", exit0=1, v2=1, placed=True)


def pod_waits_for_a_toleration(cluster: Cluster) -> Iterator[Step]:
    cluster.patch("nodes/west-1", {"taints": [{"key": "gpu", "value": "large", "effect": "NoSchedule"}]})
    cluster.create("pods/train", pod(nodeSelector={ZONE: "west"}, schedulingGates=[{"name": "queue"}]))
    yield Step("gated", pending_v1=1)
    cluster.patch("pods/train", {"schedulingGates": None})
    yield Step("waiting", lambda: is_unschedulable(cluster, "train"), pending_v1=1)
    cluster.patch(
        "pods/train",
        {"tolerations": [*cluster.get("pods/train")["spec"]["tolerations"], {"key": "gpu", "operator": "Exists"}]},
    )
    yield Step("tolerated", v1=1, placed=True)


def running_pod_repels_others(cluster: Cluster) -> Iterator[Step]:
    affinity = {"podAntiAffinity": {REQUIRED: [{"topologyKey": ZONE, "labelSelector": SELECTOR}]}}
    cluster.create("pods/loner", pod("v2", nodeName="east-1", affinity=affinity))
    cluster.create("replicasets/shop", workload(replicas=2))
    yield Step("apart", v1=2, v2=1, placed=True)


def spread_needs_more_domains(cluster: Cluster) -> Iterator[Step]:
    constraint = {"topologyKey": HOST, "labelSelector": SELECTOR, "maxSkew": 1, "minDomains": 4}
    spread = template(topologySpreadConstraints=[constraint | {"whenUnsatisfiable": "DoNotSchedule"}])
    cluster.create("replicasets/shop", workload(replicas=4, **spread))
    yield Step("one on each node", v1=3, pending_v1=1, placed=True)


def pod_preempts_another(cluster: Cluster) -> Iterator[Step]:
    cluster.create("pods/batch", pod(cpu="2", nodeName="west-1"), metadata={"annotations": LINGERS})
    yield Step("full", v1=1)
    cluster.create(
        "pods/vital", pod("v2", cpu="1", nodeSelector={ZONE: "west"}, priorityClassName="system-cluster-critical")
    )
    yield Step("nominated", terminating_v1=1, pending_v2=1, placed=True)
    cluster.patch("pods/batch", metadata={"annotations": None})
    yield Step("bound", v2=1, placed=True)


def taint_evicts_pods(cluster: Cluster) -> Iterator[Step]:
    toleration = {"key": "repair", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 3600}
    cluster.create("pods/plain", pod(nodeName="east-1"), metadata={"annotations": LINGERS})
    cluster.create("pods/finished", pod("exit0", nodeName="east-1"))
    cluster.create("pods/patient", pod("v2", nodeName="east-1", tolerations=[toleration]))
    yield Step("running", v1=1, v2=1, exit0=1)
    cluster.patch("nodes/east-1", {"taints": [{"key": "repair", "effect": "NoExecute"}]})
    yield Step("tainted", terminating_v1=1, v2=1)


def pod_of_a_missing_node_fails(cluster: Cluster) -> Iterator[Step]:
    cluster.create("pods/lost", pod(nodeName="gone"), metadata={"finalizers": ["example.com/audit"]})
    yield Step("collected", terminating_v1=1)


def budget_limits_evictions(cluster: Cluster) -> Iterator[Step]:
    budget = "poddisruptionbudgets/db"
    cluster.create("statefulsets/db", workload(replicas=2))
    yield Step("created", v1=2)
    cluster.create(budget, {"minAvailable": "50%", "selector": SELECTOR})
    yield Step("protected", lambda: cluster.get(budget)["status"]["disruptionsAllowed"], v1=2)
    cluster.patch("pods/db-1", metadata={"annotations": LINGERS})
    assert [cluster.evict("db-1"), cluster.evict("db-0")] == [201, 429]
    yield Step("exhausted", v1=1, terminating_v1=1)
