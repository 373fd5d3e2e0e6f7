"""The cgroup settings that follow from a pod's requests and limits, and from its quality of service class. Pure.

Shares, quota and oom_score_adj follow Kubernetes' formulas.
"""

from functools import lru_cache

from control.api import quantity
from control.api.qos import RESOURCES as COMPUTE
from control.api.qos import qos_class
from control.kubelet.decisions.state import Limits
from protos.cri import runtime_pb2 as cri
from protos.k8s import core_v1_pb2 as core

CPU_PERIOD_US = 100_000
QUOTA_MIN_US = 1_000
SHARES_MIN = 2
SHARES_MAX = 262_144
OOM_GUARANTEED = -997
OOM_BEST_EFFORT = 1000
PODS = "kubepods"
"""The parent cgroup of all pods of a node, inside the kubelet's ``--cgroup-root``."""
TIERS = {"Burstable": "burstable", "BestEffort": "besteffort"}

milli = lru_cache(4096)(quantity.milli)
whole = lru_cache(4096)(quantity.whole)


def container_resources(pod: core.Pod, spec: core.Container, memory_capacity: int) -> cri.LinuxContainerResources:
    """The CRI resources of one container. ``memory_capacity`` is the node's, in bytes."""
    limits = limits_of(spec)
    return cri.LinuxContainerResources(
        cpu_period=CPU_PERIOD_US,
        cpu_shares=limits.cpu_shares,
        cpu_quota=limits.cpu_quota,
        memory_limit_in_bytes=limits.memory_bytes,
        oom_score_adj=oom_score_adj(pod, spec, memory_capacity),
    )


def limits_of(spec: core.Container) -> Limits:
    """The cgroup limits that the container's requests and limits ask for."""
    requests, limits = spec.resources.requests, spec.resources.limits
    request = requests.get("cpu") or limits.get("cpu")
    return Limits(
        cpu_shares=shares(milli(request.string) if request is not None else 0),
        cpu_quota=quota(milli(limits["cpu"].string)) if "cpu" in limits else 0,
        memory_bytes=whole(limits["memory"].string) if "memory" in limits else 0,
    )


def pod_resources(pod: core.Pod) -> cri.LinuxContainerResources:
    """The sum over the containers, for the pod's cgroup. The pod has a limit only if every container has one."""
    specs = pod.spec.containers
    total = cri.LinuxContainerResources(cpu_period=CPU_PERIOD_US)
    total.cpu_shares = shares(
        sum(milli(s.resources.requests["cpu"].string) for s in specs if "cpu" in s.resources.requests)
    )
    if all("cpu" in spec.resources.limits for spec in specs):
        total.cpu_quota = quota(sum(milli(spec.resources.limits["cpu"].string) for spec in specs))
    if all("memory" in spec.resources.limits for spec in specs):
        total.memory_limit_in_bytes = sum(whole(spec.resources.limits["memory"].string) for spec in specs)
    return total


def shares(milli_cpu: int) -> int:
    """cpu.shares of a CPU request: 1024 per CPU."""
    return max(SHARES_MIN, min(SHARES_MAX, milli_cpu * 1024 // 1000))


def quota(milli_cpu: int) -> int:
    """cfs_quota_us of a CPU limit, for a period of 100 ms; 0 is no limit."""
    return max(QUOTA_MIN_US, milli_cpu * CPU_PERIOD_US // 1000) if milli_cpu else 0


def oom_score_adj(pod: core.Pod, spec: core.Container, memory_capacity: int) -> int:
    """The container's oom_score_adj: if memory runs out the kernel kills BestEffort first, then Burstable, those with
    the smallest memory requests first."""
    kind = qos_class(pod)
    if kind == "Guaranteed":
        return OOM_GUARANTEED
    if kind == "BestEffort":
        return OOM_BEST_EFFORT
    requested = whole(spec.resources.requests["memory"].string) if "memory" in spec.resources.requests else 0
    return max(3, min(999, 1000 - 1000 * requested // max(memory_capacity, 1)))


def cgroup_parent(pod: core.Pod, systemd: bool = False, root: str = "/") -> str:
    """The pod's cgroup below ``root``: ``/kubepods/burstable/pod<uid>``, or its systemd slice name."""
    parts = [*_names(root), PODS, TIERS.get(qos_class(pod), ""), f"pod{pod.metadata.uid}"]
    names = [name for name in parts if name]
    return "-".join(name.replace("-", "_") for name in names) + ".slice" if systemd else "/" + "/".join(names)


def cgroups_of(uid: str, root: str = "/") -> list[str]:
    """The cgroups that a pod may have had, one for each quality of service class."""
    return ["/" + "/".join([*_names(root), PODS, *tier, f"pod{uid}"]) for tier in ([], *([t] for t in TIERS.values()))]


def _names(root: str) -> list[str]:
    return [name for name in root.split("/") if name]


__all__ = [
    "COMPUTE",
    "cgroup_parent",
    "cgroups_of",
    "container_resources",
    "limits_of",
    "oom_score_adj",
    "pod_resources",
    "qos_class",
    "quota",
    "shares",
]
