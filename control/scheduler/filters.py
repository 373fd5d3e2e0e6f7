"""Filters decide whether a pod can run on a node. Each checks one condition and returns reasons against it. Pure.

The reasons have the wording of Kubernetes, because users and tools read them in FailedScheduling events.
"""

from collections.abc import Callable, Hashable

from knarr.control.api.pods.qos import qos_class
from knarr.control.scheduler.affinity import required_fits
from knarr.control.scheduler.cache import NodeInfo, PodRecord, Port
from knarr.control.scheduler.storage import NO_STORAGE
from knarr.control.scheduler.taints import (
    MEMORY_PRESSURE,
    NOT_READY,
    UNREACHABLE,
    UNSCHEDULABLE,
    tolerated,
    untolerated,
)
from knarr.protos.k8s import core_v1_pb2 as core

Filter = Callable[[core.Pod, PodRecord, NodeInfo], list[str]]


def node_name(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """spec.nodeName, if the pod requests a node by name."""
    requested = pod.spec.nodeName
    return ["node(s) didn't match the requested node name"] if requested and requested != info.name else []


def node_unschedulable(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """spec.unschedulable (cordon)."""
    if not info.unschedulable:
        return []
    taint = core.Taint(key=UNSCHEDULABLE, effect="NoSchedule")
    return [] if tolerated(taint, pod.spec.tolerations) else ["node(s) were unschedulable"]


def node_ready(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """The node's Ready condition, in case the node does not have the matching taint yet."""
    if info.ready == "True":
        return []
    taint = core.Taint(key=NOT_READY if info.ready == "False" else UNREACHABLE, effect="NoSchedule")
    return [] if tolerated(taint, pod.spec.tolerations) else ["node(s) were not ready"]


def taint_toleration(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """Taints NoSchedule and NoExecute that the pod does not tolerate."""
    if not info.taints:
        return []
    left = untolerated(info.taints, pod.spec.tolerations, ("NoSchedule", "NoExecute"))
    if left and any(taint.key == MEMORY_PRESSURE for taint in left) and qos_class(pod) != "BestEffort":
        left = [taint for taint in left if taint.key != MEMORY_PRESSURE]  # it only repels BestEffort pods
    return [f"node(s) had untolerated taint {{{left[0].key}: {left[0].value}}}"] if left else []


def node_affinity(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """nodeSelector and required node affinity."""
    fits = all(info.labels.get(key) == value for key, value in record.selector)
    if fits and pod.spec.HasField("affinity"):
        fits = required_fits(pod, info.labels, info.name)
    return [] if fits else ["node(s) didn't match Pod's node affinity/selector"]


def node_ports(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """Host ports that another pod on the node uses."""
    clash = bool(record.ports) and any(_clashes(port, held) for port in record.ports for held in info.ports)
    return ["node(s) didn't have free ports for the requested pod ports"] if clash else []


def _clashes(left: Port, right: Port) -> bool:
    any_address = "0.0.0.0" in (left[0], right[0])
    return left[1:] == right[1:] and (any_address or left[0] == right[0])


def node_resources_fit(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """Resource requests and the number of pods, compared with what is free on the node."""
    reasons = []
    if len(info.pods) + 1 > info.allocatable.get("pods", 110):
        reasons.append("Too many pods")
    for name, requested in record.requests.items():
        if requested > 0 and requested > info.allocatable.get(name, 0) - info.requested.get(name, 0):
            reasons.append(f"Insufficient {name}")
    return reasons


def volume_restrictions(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """ReadWriteOncePod claims that another pod uses. This node's pods are taken from ``info``, so that preemption can
    try the node without some of them."""
    exclusive = record.storage.exclusive
    if not exclusive or not (
        record.storage.exclusive_nodes - {info.name}
        or any(exclusive.intersection(other.volume_claims) for other in info.pods.values())
    ):
        return []
    return [
        "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by "
        "another pod"
    ]


def volume_binding(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """The pod's claims: the node must reach the volumes of bound claims, and have a volume for each other claim."""
    reason = record.storage.refusal(info.labels, info.name)
    return [reason] if reason else []


def dynamic_resources(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """The pod's resource claims: the node must access the allocated devices, and have free ones for other claims."""
    reason = record.claimed.refusal(info.labels, info.name) if record.claimed is not None else ""
    return [reason] if reason else []


def inter_pod_affinity(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """Required pod affinity and anti-affinity, of this pod and of those on the nodes."""
    reason = record.neighbors.affinity_refusal(info.labels)
    return [reason] if reason else []


def pod_topology_spread(pod: core.Pod, record: PodRecord, info: NodeInfo) -> list[str]:
    """Topology spread constraints with DoNotSchedule."""
    reason = record.neighbors.spread_refusal(info.labels)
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
    volume_binding: "VolumeBinding",
    dynamic_resources: "DynamicResources",
    inter_pod_affinity: "InterPodAffinity",
    pod_topology_spread: "PodTopologySpread",
}
"""The filters in the order in which they run, with the names of kube-scheduler's plugins. The first one that rejects a
node gives the reason."""
CACHEABLE_FILTERS: tuple[Filter, ...] = (node_name, node_unschedulable, node_ready, taint_toleration, node_affinity)
"""The filters that compare the node itself with the shape of a pod. Their result is valid until the node changes."""
UNCACHED_FILTERS = tuple(check for check in FILTERS if check not in CACHEABLE_FILTERS)


def shape_of(pod: core.Pod) -> Hashable:
    """Everything that the ``CACHEABLE_FILTERS`` read from a pod. Pods of one template have the same shape."""
    spec = pod.spec
    tolerations = b"".join(toleration.SerializeToString() for toleration in spec.tolerations)
    affinity = spec.affinity.SerializeToString() if spec.HasField("affinity") else b""
    return spec.nodeName, frozenset(spec.nodeSelector.items()), tolerations, affinity, qos_class(pod)


def uncached_filters(record: PodRecord) -> list[Filter]:
    """The uncached filters that can reject a node for this pod. Most pods request nothing that they check."""
    idle: dict[Filter, bool] = {
        node_ports: not record.ports,
        volume_restrictions: not record.storage.exclusive,
        volume_binding: record.storage == NO_STORAGE,
        dynamic_resources: record.claimed is None,
        inter_pod_affinity: not record.neighbors.affinity_rules,
        pod_topology_spread: not record.neighbors.spread_rules,
    }
    return [check for check in UNCACHED_FILTERS if not idle.get(check)]
