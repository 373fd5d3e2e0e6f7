"""Scores rank the nodes that fit. Each score is 0 (worst) to 100 (best); the highest weighted sum wins.

The formulas round as those of kube-scheduler 1.37 do, because a single point often decides.

This module is pure (it does no I/O).
"""

import math
from collections.abc import Callable, Sequence
from operator import attrgetter

from knarr.control.scheduler.affinity import preferred_weight
from knarr.control.scheduler.cache import NodeInfo, PodRecord
from knarr.control.scheduler.taints import untolerated
from knarr.control.scheduler.usage import Pair, Usage, cpu_and_memory
from knarr.protos.k8s import core_v1_pb2 as core

MAX = 100
IMAGE_BYTES_MIN = 23 << 20
"""The size up to which a pod's images earn a node no points."""
IMAGE_BYTES_MAX = 1000 << 20
"""How many bytes of a pod's images a node must already have, per container, to get the highest image locality score.

An image volume counts as one more container.
"""
Score = Callable[[core.Pod, PodRecord, Sequence[NodeInfo]], list[int]]
"""A function that scores all candidate nodes at once, because some scores are relative to the best node."""


def node_resources_fit(pod: core.Pod, record: PodRecord, nodes: Sequence[NodeInfo]) -> list[int]:
    """Prefer nodes with more free CPU and memory, like kube-scheduler's LeastAllocated strategy."""
    return _by_usage(Usage.free_score, record.expected, nodes)


def balanced_allocation(pod: core.Pod, record: PodRecord, nodes: Sequence[NodeInfo]) -> list[int]:
    """Prefer nodes on which the pod brings the utilization of CPU and memory closer together."""
    requests = cpu_and_memory(record.requests)
    return _by_usage(Usage.balance_score, requests, nodes) if any(requests) else [0] * len(nodes)


def _by_usage(score: Callable[[Usage, int, int], int], requests: Pair, nodes: Sequence[NodeInfo]) -> list[int]:
    cpu, memory = requests
    usages = [info.usage for info in nodes]
    scores = {usage: score(usage, cpu, memory) for usage in set(usages)}
    return [scores[usage] for usage in usages]


def pod_topology_spread(pod: core.Pod, record: PodRecord, nodes: Sequence[NodeInfo]) -> list[int]:
    """Prefer nodes whose domains have fewer matching pods. A node that lacks a required label gets no points."""
    if record.spread is None or not record.spread.soft:
        return [0] * len(nodes)
    penalties = record.spread.penalties(nodes)
    distinct = {penalty: round(penalty) for penalty in set(penalties) if penalty != math.inf}
    least = min(distinct.values(), default=0)
    most = max(distinct.values(), default=0)
    scores = {exact: MAX * (most + least - rounded) // most if most else MAX for exact, rounded in distinct.items()}
    return [scores.get(penalty, 0) for penalty in penalties]


def node_affinity(pod: core.Pod, record: PodRecord, nodes: Sequence[NodeInfo]) -> list[int]:
    """Score nodes by the pod's preferred node affinity, relative to the best candidate."""
    if not pod.spec.affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution:
        return [0] * len(nodes)
    return _relative([preferred_weight(pod, info.labels, info.name) for info in nodes])


def inter_pod_affinity(pod: core.Pod, record: PodRecord, nodes: Sequence[NodeInfo]) -> list[int]:
    """Score nodes by the preferred pod affinity and anti-affinity of both the new pod and the running pods."""
    if record.affinity is None or not record.affinity.has_points:
        return [0] * len(nodes)
    points = [record.affinity.points(info.labels) for info in nodes]
    least = min(points, default=0)
    span = max(points, default=0) - least
    return [int(MAX * ((value - least) / span)) if span else 0 for value in points]


def taint_toleration(pod: core.Pod, record: PodRecord, nodes: Sequence[NodeInfo]) -> list[int]:
    """Prefer nodes with fewer untolerated PreferNoSchedule taints."""
    if not any(map(attrgetter("is_avoided"), nodes)):
        return [MAX] * len(nodes)
    counts = [len(untolerated(info.taints, pod.spec.tolerations, ("PreferNoSchedule",))) for info in nodes]
    return [MAX - score for score in _relative(counts)]


def image_locality(pod: core.Pod, record: PodRecord, nodes: Sequence[NodeInfo]) -> list[int]:
    """Prefer nodes that already have the pod's images.

    An image counts less if few nodes have it, so that those nodes do not attract all of its pods.
    """
    if not record.image_shares:
        return [0] * len(nodes)
    image_volumes = sum(volume.volumeSource.HasField("image") for volume in pod.spec.volumes)
    most = IMAGE_BYTES_MAX * (len(pod.spec.initContainers) + len(pod.spec.containers) + image_volumes)
    sizes = (sum(int(info.images.get(image, 0) * share) for image, share in record.image_shares) for info in nodes)
    return [MAX * max(min(size, most) - IMAGE_BYTES_MIN, 0) // (most - IMAGE_BYTES_MIN) for size in sizes]


def dynamic_resources(pod: core.Pod, record: PodRecord, nodes: Sequence[NodeInfo]) -> list[int]:
    """Prefer nodes that can provide earlier alternatives of the pod's ``firstAvailable`` device requests."""
    if record.claimed is None:
        return [0] * len(nodes)
    return _relative([record.claimed.preference(info.name) for info in nodes])


def _relative(values: list[int]) -> list[int]:
    top = max(values, default=0)
    return [MAX * value // top if top else 0 for value in values]


SCORES: dict[str, tuple[Score, int]] = {
    "NodeResourcesFit": (node_resources_fit, 1),
    "NodeResourcesBalancedAllocation": (balanced_allocation, 1),
    "PodTopologySpread": (pod_topology_spread, 2),
    "NodeAffinity": (node_affinity, 2),
    "InterPodAffinity": (inter_pod_affinity, 2),
    "TaintToleration": (taint_toleration, 3),
    "ImageLocality": (image_locality, 1),
    "DynamicResources": (dynamic_resources, 2),
}
"""Maps a kube-scheduler plugin name to its scoring function and weight."""
