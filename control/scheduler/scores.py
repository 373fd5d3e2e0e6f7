"""Scores rank the nodes that fit. Each score is 0 (worst) to 100 (best); the highest weighted sum wins.

This module is pure (it does no I/O).
"""

from collections.abc import Callable, Sequence

from knarr.control.scheduler.affinity import preferred_weight
from knarr.control.scheduler.cache import NodeInfo, PodRecord
from knarr.control.scheduler.taints import untolerated
from knarr.protos.k8s import core_v1_pb2 as core

MAX = 100
Score = Callable[[core.Pod, PodRecord, Sequence[NodeInfo]], list[int]]
"""A function that scores all candidate nodes at once, because some scores are relative to the best node."""


def node_resources_fit(pod: core.Pod, record: PodRecord, nodes: Sequence[NodeInfo]) -> list[int]:
    """Prefer nodes with more free CPU and memory, like kube-scheduler's LeastAllocated strategy."""
    return [(_free(cpu) + _free(memory)) // 2 for cpu, memory in (info.share(record.expected) for info in nodes)]


def balanced_allocation(pod: core.Pod, record: PodRecord, nodes: Sequence[NodeInfo]) -> list[int]:
    """Prefer nodes whose CPU and memory would be equally utilized, so that neither runs out early."""
    return [round(MAX * (1 - abs(cpu - memory) / 2)) for cpu, memory in (info.share(record.expected) for info in nodes)]


def selector_spread(pod: core.Pod, record: PodRecord, nodes: Sequence[NodeInfo]) -> list[int]:
    """Prefer nodes with fewer pods of the same controller, similar to kube-scheduler's default spread constraints."""
    counts = [info.groups.get(record.group, 0) if record.group else 0 for info in nodes]
    most = max(counts, default=0)
    return [MAX if most == 0 else MAX * (most - count) // most for count in counts]


def node_affinity(pod: core.Pod, record: PodRecord, nodes: Sequence[NodeInfo]) -> list[int]:
    """Score nodes by the pod's preferred node affinity, relative to the best candidate."""
    if not pod.spec.affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution:
        return [0] * len(nodes)
    return _relative([preferred_weight(pod, info.labels, info.name) for info in nodes])


def inter_pod_affinity(pod: core.Pod, record: PodRecord, nodes: Sequence[NodeInfo]) -> list[int]:
    """Score nodes by preferred pod affinity and anti-affinity.

    Unlike in kube-scheduler, this also covers ScheduleAnyway topology spread, because both features assign points to
    node label values.
    """
    if not record.neighbors.points:
        return [0] * len(nodes)
    points = [record.neighbors.score(info.labels) for info in nodes]
    return _relative([value - min(points) for value in points])


def taint_toleration(pod: core.Pod, record: PodRecord, nodes: Sequence[NodeInfo]) -> list[int]:
    """Prefer nodes with fewer untolerated PreferNoSchedule taints."""
    if not any(info.is_avoided for info in nodes):
        return [MAX] * len(nodes)
    counts = [len(untolerated(info.taints, pod.spec.tolerations, ("PreferNoSchedule",))) for info in nodes]
    return [MAX - score for score in _relative(counts)]


def _free(used: float) -> int:
    return round(MAX * (1 - used))


def _relative(values: list[int]) -> list[int]:
    top = max(values, default=0)
    return [MAX * value // top if top else 0 for value in values]


SCORES: dict[str, tuple[Score, int]] = {
    "NodeResourcesFit": (node_resources_fit, 1),
    "NodeResourcesBalancedAllocation": (balanced_allocation, 1),
    "SelectorSpread": (selector_spread, 2),
    "NodeAffinity": (node_affinity, 2),
    "InterPodAffinity": (inter_pod_affinity, 2),
    "TaintToleration": (taint_toleration, 3),
}
"""Maps a kube-scheduler plugin name to its scoring function and weight."""
