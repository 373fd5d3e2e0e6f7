"""Histories of the controllers that read the scale of a workload: disruption budgets and autoscalers."""

from support.controller_histories.agents import PAST
from support.controller_histories.api import HERD
from support.controller_histories.history import NODE, History, Move, reference_to
from support.controller_scenarios.cluster import Json
from support.controller_scenarios.manifests import SELECTOR, template, workload


def budget(history: History) -> list[Move]:
    def limit() -> Json:
        fields = ("minAvailable", "maxUnavailable")
        return dict.fromkeys(fields) | {history.choice(fields): history.one_of(0, 1, 2, "34%", "50%", "100%", None)}

    def evict() -> None:
        name = history.pick_name("pods")
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        history.send("POST", f"pods/{name}/eviction", eviction)

    def relabel() -> None:
        """Kubernetes overlooks a pod that leaves a budget's selector, so wake its controller by editing the budget."""
        history.relabel_pod()
        history.patch("poddisruptionbudgets/web", metadata={"annotations": {"touched": str(len(history.requests))}})

    def add_bare_pod() -> None:
        """The pod gets the condition of a disruption that was abandoned long ago."""
        name = history.add_pod("bare", metadata={"labels": {"tier": "other"}})["metadata"]["name"]
        reason = history.one_of("PreemptionByScheduler", "EvictionByEvictionAPI", "TerminationByKubelet")
        condition = {"type": "DisruptionTarget", "status": "True", "reason": reason, "lastTransitionTime": PAST}
        history.patch(f"pods/{name}/status", status={"conditions": [condition]})

    def add_other_pod() -> None:
        if history.one_of(True, False):
            add_bare_pod()
        else:
            history.create("jobs", template("job", nodeName=NODE, restartPolicy="Never") | {"backoffLimit": 0})

    plural = history.one_of("deployments", "statefulsets", "replicasets", "herds")
    owner = history.create(f"{plural}/web", workload(replicas=3, **template(nodeName=NODE)))
    if plural == "herds":
        for _ in range(3):
            history.add_pod(metadata={"ownerReferences": [reference_to(owner, controller=True)]})
    options = history.some_of(0.3, unhealthyPodEvictionPolicy="AlwaysAllow")
    history.create("poddisruptionbudgets/web", {"selector": history.one_of(SELECTOR, {})} | limit() | options)
    return [
        *[evict] * 4,
        lambda: history.patch("poddisruptionbudgets", limit()),
        lambda: history.pod_becomes("unready"),
        add_other_pod,
        *history.pod_moves(relabel),
        *history.edits(plural, replicas=range(5)),
    ]


def _metric(history: History) -> Json:
    amount = history.one_of(30, 60, 100)
    utilization = {"type": "Utilization", "averageUtilization": amount}
    memory = {"name": "memory", "target": {"type": "AverageValue", "averageValue": f"{amount}Mi"}}
    external = {
        "metric": {"name": history.one_of("load-2", "load-10", "load-21", "load-40", "missing")},
        "target": history.one_of({"type": "AverageValue", "averageValue": "5"}, {"type": "Value", "value": "10"}),
    }
    return history.one_of(
        {"type": "Resource", "resource": {"name": "cpu", "target": utilization}},
        {"type": "Resource", "resource": memory},
        {"type": "ContainerResource", "containerResource": memory | {"container": "app"}},
        {"type": "External", "external": external},
    )


def _scaling_rules(history: History) -> Json:
    """Windows and periods are either absent or longer than a history, so that timing does not matter."""
    policies = [
        {"type": "Pods", "value": history.one_of(1, 20), "periodSeconds": 1800},
        {"type": "Percent", "value": history.one_of(50, 100), "periodSeconds": 1800},
    ]
    return {
        "stabilizationWindowSeconds": history.one_of(0, 0, 0, 3600),
        "selectPolicy": history.one_of("Max", "Max", "Max", "Min", "Disabled"),
        "policies": policies,
    }


def autoscaler(history: History) -> list[Move]:
    """The target has no controller, so its pods change only through moves, and no evaluation sees a partial rollout."""

    def load() -> Json:
        return {"annotations": {"load": str(history.one_of(5, 30, 62, 100, 250))}}

    def metrics() -> list[Json]:
        return [_metric(history) for _ in range(history.one_of(1, 1, 2))]

    status = {"replicas": 4, "selector": "tier=shop"}
    history.create("herds/web", {"replicas": 4}, status=status)
    for _ in range(4):
        history.add_pod(container={"resources": {"requests": {"cpu": "100m"}}}, metadata=load())
    spec = {"scaleTargetRef": HERD | {"name": "web"}, "maxReplicas": 12, "metrics": metrics()}
    spec |= history.some_of(0.8, behavior={"scaleUp": _scaling_rules(history), "scaleDown": _scaling_rules(history)})
    history.next_moves.append(lambda: history.create("horizontalpodautoscalers/web", spec))
    return [
        *[lambda: history.patch("pods", metadata=load())] * 3,
        *[lambda: history.patch("horizontalpodautoscalers", {"metrics": metrics()})] * 3,
        lambda: history.patch("pods", metadata={"annotations": {"load": None}}),
        lambda: history.pod_becomes("unready", 1),
        lambda: history.patch("herds", status=history.one_of(status, status, {"selector": None}, {"replicas": 2})),
        *history.edits("horizontalpodautoscalers", minReplicas=[1, 2, 3], maxReplicas=[3, 6, 20]),
        *history.edits("herds", replicas=range(8)),
    ]
