"""The cgroup settings that follow from a pod's requests and limits, and from its quality of service class.

Shares, quota and oom_score_adj follow Kubernetes' formulas.

This module is pure (it does no I/O).
"""

from collections.abc import Mapping
from functools import lru_cache

from knarr.control.api.formats import quantity
from knarr.control.api.pods.qos import RESOURCES as COMPUTE
from knarr.control.api.pods.qos import assigned_qos_class
from knarr.control.api.pods.resources import container_total, enforced_limits, pod_requests
from knarr.control.kubelet.decisions.state import Limits
from knarr.linux.cpu_weight import SHARES_MAX, SHARES_MIN
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.resource_pb2 import Quantity

CPU_PERIOD_US = 100_000
QUOTA_MIN_US = 1_000
OOM_GUARANTEED = -997
OOM_BEST_EFFORT = 1000
PODS = "kubepods"
"""The parent cgroup of all pods of a node, inside the kubelet's ``--cgroup-root``."""
TIERS = {"Burstable": "burstable", "BestEffort": "besteffort"}

milli = lru_cache(4096)(quantity.milli)
ceil = lru_cache(4096)(quantity.ceil_value)


def container_resources(pod: core.Pod, spec: core.Container, memory_capacity: int) -> cri.LinuxContainerResources:
    """Return a container's CRI resources. ``memory_capacity`` is the node's memory in bytes."""
    resources = to_cri(limits_of(spec, pod.spec.resources.limits))
    resources.oom_score_adj = oom_score_adj(pod, spec, memory_capacity)
    return resources


def to_cri(limits: Limits) -> cri.LinuxContainerResources:
    return cri.LinuxContainerResources(
        cpu_period=CPU_PERIOD_US,
        cpu_shares=limits.cpu_shares,
        cpu_quota=limits.cpu_quota,
        memory_limit_in_bytes=limits.memory_bytes,
    )


def limits_of(spec: core.Container, pod_level: Mapping[str, Quantity] | None = None) -> Limits:
    """Return a container's cgroup limits. Limits that the container does not set are inherited from ``pod_level``."""
    requests = spec.resources.requests
    both = (spec.resources.limits, pod_level or {})
    # An init container's CPU limit may be above its pod's, but cgroup v1 rejects such a quota.
    cpu = min(filter(None, (milli(limits["cpu"].string) for limits in both if "cpu" in limits)), default=0)
    memory = next(filter(None, (ceil(limits["memory"].string) for limits in both if "memory" in limits)), 0)
    return Limits(shares(milli(requests["cpu"].string) if "cpu" in requests else cpu), quota(cpu), memory)


def memory_request(spec: core.Container) -> int:
    """Return a container's memory request in bytes, or 0 if it has no request."""
    return ceil(spec.resources.requests["memory"].string) if "memory" in spec.resources.requests else 0


def pod_limits_of(pod: core.Pod) -> Limits:
    """Return the pod's cgroup limits, from its pod-level resources or else from the sum over its containers."""
    limits = enforced_limits(pod)
    return Limits(shares(pod_requests(pod).get("cpu", 0)), quota(limits.get("cpu", 0)), limits.get("memory", 0))


def pod_resources(pod: core.Pod) -> cri.LinuxContainerResources:
    """The CRI resources of the pod as a whole."""
    return to_cri(pod_limits_of(pod))


def shares(milli_cpu: int) -> int:
    """Convert a CPU request to cpu.shares, at 1024 shares per CPU."""
    return max(SHARES_MIN, min(SHARES_MAX, milli_cpu * 1024 // 1000))


def quota(milli_cpu: int) -> int:
    """Convert a CPU limit to cfs_quota_us, for a period of 100 ms. 0 means no limit."""
    return max(QUOTA_MIN_US, milli_cpu * CPU_PERIOD_US // 1000) if milli_cpu else 0


def oom_score_adj(pod: core.Pod, spec: core.Container, memory_capacity: int) -> int:
    """Return a container's oom_score_adj.

    BestEffort containers are killed first, followed by the Burstable containers with the smallest memory requests.
    """
    kind = assigned_qos_class(pod)
    if kind == "Guaranteed" or pod.spec.priorityClassName == "system-node-critical":
        return OOM_GUARANTEED
    if kind == "BestEffort":
        return OOM_BEST_EFFORT
    requested = memory_request(spec)
    if spec.restartPolicy == "Always" and any(spec.name == init.name for init in pod.spec.initContainers):
        requested = max(requested, min(map(memory_request, pod.spec.containers)))  # a sidecar is not killed first
    if "memory" in pod.spec.resources.requests:  # the containers get equal parts of what they do not request themselves
        assigned = container_total(pod, lambda resources: resources.requests).get("memory", 0)
        rest = ceil(pod.spec.resources.requests["memory"].string) - assigned
        requested += rest // (len(pod.spec.initContainers) + len(pod.spec.containers))
    return max(3, min(999, 1000 - 1000 * requested // max(memory_capacity, 1)))


def cgroup_parent(pod: core.Pod, systemd: bool = False, root: str = "/") -> str:
    """The pod's cgroup below ``root``: ``/kubepods/burstable/pod<uid>``, or its systemd slice name."""
    parts = [*_names(root), PODS, TIERS.get(assigned_qos_class(pod), ""), f"pod{pod.metadata.uid}"]
    names = [name for name in parts if name]
    return "-".join(name.replace("-", "_") for name in names) + ".slice" if systemd else "/" + "/".join(names)


def cgroups_of(uid: str, root: str = "/") -> list[str]:
    """Return every possible cgroup path of a pod, one for each QoS class."""
    return ["/" + "/".join([*_names(root), PODS, *tier, f"pod{uid}"]) for tier in ([], *([t] for t in TIERS.values()))]


def _names(root: str) -> list[str]:
    return [name for name in root.split("/") if name]


__all__ = [
    "COMPUTE",
    "assigned_qos_class",
    "cgroup_parent",
    "cgroups_of",
    "container_resources",
    "limits_of",
    "memory_request",
    "oom_score_adj",
    "pod_limits_of",
    "pod_resources",
    "quota",
    "shares",
    "to_cri",
]
