"""Filters that decide whether a pod can run on a node.

Each filter returns its reasons for rejecting the node, or an empty list. The reasons use Kubernetes' wording, because
users and tools read them in FailedScheduling events.

This module is pure (it does no I/O).
"""

from collections.abc import Callable, Hashable

from knarr.control.scheduler.affinity import required_fits
from knarr.control.scheduler.cache import NodeInfo, PodRecord, Port
from knarr.control.scheduler.storage import NO_STORAGE, is_in_zone
from knarr.control.scheduler.taints import (
    NOT_READY,
    UNREACHABLE,
    UNSCHEDULABLE,
    tolerated,
    untolerated,
)
from knarr.protos.k8s import core_v1_pb2 as core

Filter = Callable[[core.Pod, PodRecord, NodeInfo], list[str]]


def node_name(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """Reject the node if the pod's ``spec.nodeName`` asks for a different node."""
    requested = pod.spec.nodeName
    return ["node(s) didn't match the requested node name"] if requested and requested != info.name else []


def node_unschedulable(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """Reject a cordoned node, unless the pod tolerates the unschedulable taint."""
    if not info.unschedulable:
        return []
    taint = core.Taint(key=UNSCHEDULABLE, effect="NoSchedule")
    return [] if tolerated(taint, pod.spec.tolerations) else ["node(s) were unschedulable"]


def node_ready(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """Reject a node that is not ready, unless the pod tolerates that state.

    This covers the time before the node is tainted.
    """
    if info.ready == "True":
        return []
    taint = core.Taint(key=NOT_READY if info.ready == "False" else UNREACHABLE, effect="NoSchedule")
    return [] if tolerated(taint, pod.spec.tolerations) else ["node(s) were not ready"]


def taint_toleration(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """Reject a node with a NoSchedule or NoExecute taint that the pod does not tolerate."""
    if not info.taints:
        return []
    left = untolerated(info.taints, pod.spec.tolerations, ("NoSchedule", "NoExecute"))
    return [f"node(s) had untolerated taint {{{left[0].key}: {left[0].value}}}"] if left else []


def node_affinity(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """Reject a node that does not match the pod's nodeSelector or required node affinity."""
    fits = all(info.labels.get(key) == value for key, value in record.selector)
    if fits and pod.spec.HasField("affinity"):
        fits = required_fits(pod, info.labels, info.name)
    return [] if fits else ["node(s) didn't match Pod's node affinity/selector"]


def node_ports(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """Reject a node on which one of the pod's host ports is already in use."""
    clash = bool(record.ports) and any(_clashes(port, held) for port in record.ports for held in info.ports)
    return ["node(s) didn't have free ports for the requested pod ports"] if clash else []


def _clashes(left: Port, right: Port) -> bool:
    any_address = "0.0.0.0" in (left[0], right[0])
    return left[1:] == right[1:] and (any_address or left[0] == right[0])


def node_resources_fit(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """Reject a node that has reached its pod limit, or lacks the free resources that the pod requests."""
    reasons = []
    if len(info.pods) + 1 > info.allocatable.get("pods", 110):
        reasons.append("Too many pods")
    for name, requested in record.requests.items():
        if requested > 0 and requested > info.allocatable.get(name, 0) - info.requested.get(name, 0):
            reasons.append(f"Insufficient {name}")
    return reasons


def volume_restrictions(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """Reject the node if one of the pod's ReadWriteOncePod claims is in use by another pod."""
    exclusive = record.storage.exclusive
    # This node's pods are read from ``info``, so that preemption can try the node without some of them.
    if not exclusive or not (
        record.storage.exclusive_nodes - {info.name}
        or any(exclusive.intersection(other.volume_claims) for other in info.pods.values())
    ):
        return []
    return [
        "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by "
        "another pod"
    ]


def node_volume_limits(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """Reject a node on which a CSI driver cannot attach the pod's volumes in addition to those of the other pods."""
    in_use = (claim for other in info.pods.values() for claim in other.volume_claims)
    return [] if record.storage.has_room(info.name, in_use) else ["node(s) exceed max volume count"]


def volume_binding(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """Reject a node that cannot access the pod's bound volumes, or cannot get volumes for the pod's unbound claims."""
    return record.storage.refusals(info.labels, info.name)


def volume_zone(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """Reject a node that is outside the zones or regions in the labels of the pod's bound volumes."""
    fits = all(is_in_zone(volume, info.labels) for volume in record.storage.bound)
    return [] if fits else ["node(s) had no available volume zone"]


def dynamic_resources(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """Reject a node that cannot provide the devices for the pod's ResourceClaims."""
    reason = record.claimed.refusal(info.labels, info.name) if record.claimed is not None else ""
    return [reason] if reason else []


def inter_pod_affinity(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """Reject a node if placing the pod there would violate a required pod affinity or anti-affinity."""
    reason = record.affinity.refusal(info.labels, info.changes) if record.affinity is not None else ""
    return [reason] if reason else []


def pod_topology_spread(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """Reject a node if placing the pod there would violate a DoNotSchedule topology spread constraint."""
    reason = record.spread.refusal(info, info.changes) if record.spread is not None else ""
    return [reason] if reason else []


FILTERS: dict[Filter, str] = {
    node_name: "NodeName",
    node_unschedulable: "NodeUnschedulable",
    node_ready: "NodeReady",  # kube-scheduler has no such plugin: it relies on the taints alone
    taint_toleration: "TaintToleration",
    node_affinity: "NodeAffinity",
    node_ports: "NodePorts",
    node_resources_fit: "NodeResourcesFit",
    volume_restrictions: "VolumeRestrictions",
    node_volume_limits: "NodeVolumeLimits",
    volume_binding: "VolumeBinding",
    volume_zone: "VolumeZone",
    pod_topology_spread: "PodTopologySpread",
    inter_pod_affinity: "InterPodAffinity",
    dynamic_resources: "DynamicResources",
}
"""All filters in execution order, mapped to their kube-scheduler plugin names.

Filtering stops at the first rejection.
"""
CACHEABLE_FILTERS: tuple[Filter, ...] = (node_name, node_unschedulable, node_ready, taint_toleration, node_affinity)
"""The filters that do not depend on other pods, so their results can be cached until the node changes."""
UNCACHED_FILTERS = tuple(check for check in FILTERS if check not in CACHEABLE_FILTERS)


def shape_of(pod: core.Pod) -> Hashable:
    """Return the cache key for a pod's filter results. It covers every pod field that the cacheable filters read."""
    spec = pod.spec
    tolerations = b"".join(toleration.SerializeToString() for toleration in spec.tolerations)
    affinity = spec.affinity.SerializeToString() if spec.HasField("affinity") else b""
    # The key is looked up for every node, and a string computes its hash only once.
    return repr((spec.nodeName, sorted(spec.nodeSelector.items()), tolerations, affinity))


def uncached_filters(record: PodRecord) -> list[Filter]:
    """Return the non-cacheable filters to run for a pod, skipping filters for features that the pod does not use."""
    idle: dict[Filter, bool] = {
        node_ports: not record.ports,
        volume_restrictions: not record.storage.exclusive,
        node_volume_limits: record.storage is NO_STORAGE,
        volume_binding: record.storage is NO_STORAGE,
        volume_zone: not record.storage.bound,
        pod_topology_spread: record.spread is None or not record.spread.hard,
        inter_pod_affinity: record.affinity is None or not record.affinity.has_requirements,
        dynamic_resources: record.claimed is None,
    }
    return [check for check in UNCACHED_FILTERS if not idle.get(check)]
