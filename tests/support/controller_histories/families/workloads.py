"""Histories of the workloads that keep pods running."""

from support.controller_histories.history import NODE, History, Move
from support.controller_scenarios.cluster import Json
from support.controller_scenarios.manifests import CLAIM, LABELS, pod, template, workload


def _rolling(*limits: tuple[int | str, int | str]) -> list[Json]:
    return [
        {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}}
        for surge, unavailable in limits
    ]


def _common_moves(history: History, plural: str) -> list[Move]:
    def orphan_and_adopt() -> None:
        spec = history.pick(plural)["spec"]
        history.delete(plural, "Orphan")
        history.next_moves.append(lambda: history.create(f"{plural}/web", spec))

    return [*history.edits(plural, minReadySeconds=[0, 3000]), *history.pod_moves(), orphan_and_adopt]


def _rollout_moves(history: History, plural: str) -> list[Move]:
    templates = [{"spec": pod(image)} for image in ("v1", "v2", "v3", "broken")]
    return [
        *history.edits(plural, template=templates) * 4,
        *history.edits(plural, revisionHistoryLimit=[0, 1]),
        *_common_moves(history, plural),
    ]


def deployment(history: History) -> list[Move]:
    strategies = _rolling((0, 1), (1, 0), ("25%", "25%"), (2, "50%"), ("100%", 0))
    strategies.append({"type": "Recreate", "rollingUpdate": None})
    spec = workload(replicas=history.randint(1, 4), strategy=history.choice(strategies), progressDeadlineSeconds=9000)
    history.create("deployments/web", spec | template(nodeName=NODE))
    return [
        *_rollout_moves(history, "deployments"),
        *history.edits("deployments", replicas=range(7), paused=[True, False]) * 2,
        *history.edits("deployments", strategy=strategies),
    ]


def replicas(history: History) -> list[Move]:
    def add_cheap_pod() -> None:
        """The cost decides which pod is deleted. Otherwise, the pods' ages would, which depend on timing."""
        cost = {"controller.kubernetes.io/pod-deletion-cost": str(-len(history.requests))}
        history.add_pod(metadata={"annotations": cost, "labels": {"tier": "debug"}})

    plural, selector = history.one_of(("replicasets", {"matchLabels": LABELS}), ("replicationcontrollers", LABELS))
    history.create(f"{plural}/web", {"selector": selector, "replicas": 2, **template(nodeName=NODE)})
    return [
        *_common_moves(history, plural),
        *history.edits(plural, replicas=range(6)) * 3,
        add_cheap_pod,
        lambda: history.patch("pods", metadata={"labels": LABELS}),
    ]


def statefulset(history: History) -> list[Move]:
    strategies = [{"type": "RollingUpdate", "rollingUpdate": {"partition": number}} for number in (0, 0, 1, 2)]
    strategies.append({"type": "OnDelete", "rollingUpdate": None})
    actions = ("Retain", "Delete")
    retentions = [{"whenScaled": scaled, "whenDeleted": deleted} for scaled in actions for deleted in actions]
    options = history.some_of(
        0.5,
        podManagementPolicy="Parallel",
        volumeClaimTemplates=[{"metadata": {"name": "data"}, "spec": CLAIM}],
        updateStrategy=history.choice(strategies),
        persistentVolumeClaimRetentionPolicy=history.choice(retentions),
    )
    spec = workload(replicas=history.randint(1, 3), serviceName="web", **options)
    history.create("statefulsets/web", spec | template(nodeName=NODE))
    return [
        *_rollout_moves(history, "statefulsets"),
        *history.edits("statefulsets", replicas=range(5)) * 3,
        *history.edits("statefulsets", updateStrategy=strategies, persistentVolumeClaimRetentionPolicy=retentions),
        *history.edits("statefulsets", ordinals=[{"start": number} for number in range(3)]),
    ]


def daemonset(history: History) -> list[Move]:
    def relabel_node() -> None:
        node = history.pick("pods")["spec"]["nodeName"]
        history.patch(f"nodes/{node}", metadata={"labels": {"history": "none"}})

    strategies = [*_rolling((0, 1), (1, 0), (0, "50%"), ("100%", 0), (0, 3)), {"type": "OnDelete"}]
    for _ in range(3):
        history.add_node("twin")
    spec = workload(updateStrategy=history.choice(strategies))
    history.create("daemonsets/web", spec | template(nodeSelector={"history": history.namespace}))
    return [
        *_rollout_moves(history, "daemonsets"),
        *history.edits("daemonsets", updateStrategy=strategies),
        relabel_node,
        lambda: history.add_node("twin"),
    ]
