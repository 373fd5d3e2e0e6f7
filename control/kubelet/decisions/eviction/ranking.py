"""Ranks pods for eviction, and builds the eviction messages.

The order and the messages are the Kubernetes kubelet's. Pods that use more than they requested are evicted first, then
those with lower priority, then those with the largest usage above their request. The messages are part of the API:
people and programs search for them.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from knarr.control.api.formats import quantity
from knarr.control.api.pods import resources
from knarr.control.api.pods.qos import assigned_qos_class
from knarr.control.api.pods.staticpods import is_static
from knarr.control.kubelet.config.thresholds import MEMORY, SIGNALS, Threshold
from knarr.control.kubelet.decisions.eviction.pressure import Levels, required_available
from knarr.control.kubelet.decisions.eviction.usage import PodUsage
from knarr.control.scheduler.taints import MEMORY_PRESSURE, tolerated
from knarr.protos.k8s import core_v1_pb2 as core

EVICTED = "Evicted"
SYSTEM_CRITICAL = 2_000_000_000
"""Pods with at least this priority (system-cluster-critical) are never evicted or rejected."""
STORAGE = "ephemeral-storage"


@dataclass(frozen=True)
class Disks:
    """The node's disk layout.

    ``has_image_disk`` is true if images are on a separate file system from the kubelet's files.
    """

    has_image_disk: bool = False


def is_critical(pod: core.Pod) -> bool:
    """True if the pod is protected from eviction, by its priority or as a static pod."""
    return pod.spec.priority >= SYSTEM_CRITICAL or is_static(pod)


def rank(
    pods: Iterable[core.Pod], usage: Mapping[str, PodUsage], threshold: Threshold, disks: Disks = Disks()
) -> list[core.Pod]:
    """Return the non-critical pods in eviction order. ``usage`` is keyed by pod UID."""

    def key(pod: core.Pod) -> tuple[bool, bool, int, int]:
        known = usage.get(pod.metadata.uid)
        if known is None:  # pods without measured usage go first
            return (False, False, pod.spec.priority, 0)
        used, requested = _use(pod, known, threshold, disks)
        exceeds = used > requested and threshold.signal != "pid.available"
        return (True, not exceeds, pod.spec.priority, requested - used)

    return sorted((pod for pod in pods if not is_critical(pod)), key=key)


def _use(pod: core.Pod, usage: PodUsage, threshold: Threshold, disks: Disks) -> tuple[int, int]:
    """Return how much of the scarce resource a pod uses, and how much the pod requested."""
    resource = SIGNALS[threshold.signal].resource
    if resource == "memory":
        return usage.memory_bytes, resources.pod_requests(pod).get("memory", 0)
    if resource == "pids":
        return usage.processes, 0
    usage = _without_memory(pod, usage)
    if not disks.has_image_disk:
        space = usage.layers + usage.kubelet_disk
    else:
        space = usage.layers if threshold.signal.startswith("imagefs") else usage.kubelet_disk
    if resource == "inodes":
        return space.inodes, 0
    return space.bytes, resources.pod_requests(pod).get(STORAGE, 0)


def eviction_message(pod: core.Pod, usage: PodUsage | None, threshold: Threshold, levels: Levels) -> str:
    """Return the status message for a pod that is evicted because of node pressure."""
    signal = SIGNALS[threshold.signal]
    text = f"The node was low on resource: {signal.resource}. "
    if (level := levels.get(threshold.signal)) is not None:
        required = required_available(threshold, level)
        available = level.available
        text += (
            f"Threshold quantity: {_text(required, signal.notation)}, available: {_text(available, signal.notation)}. "
        )
    if usage is not None and signal.resource == "memory" and "memory" in pod.spec.resources.requests:
        request = quantity.canonical(pod.spec.resources.requests["memory"].string)
        text += (
            f"Pod {pod.metadata.name} was using {_text(usage.memory_bytes)}, request is {request}, "
            "has larger consumption of memory. "
        )
    for spec in (*pod.spec.containers, *pod.spec.initContainers):
        own = usage.containers.get(spec.name) if usage is not None else None
        if own is None or signal.resource not in ("memory", STORAGE):
            continue
        used = own.memory_bytes if signal.resource == "memory" else (own.layer + own.logs).bytes
        requested = quantity.resource_value(spec.resources.requests, signal.resource)
        if used > requested:
            request_text = quantity.canonical(spec.resources.requests[signal.resource].string) if requested else "0"
            text += (
                f"Container {spec.name} was using {_text(used)}, request is {request_text}, "
                f"has larger consumption of {signal.resource}. "
            )
    return text


def exceeded_limit(pod: core.Pod, usage: PodUsage, disks: Disks = Disks()) -> str:
    """Return an eviction message if the pod exceeds its local storage limits, or else an empty string."""
    for volume in pod.spec.volumes:
        limit = volume.volumeSource.emptyDir.sizeLimit.string
        used = usage.volumes.get(volume.name)
        if limit and used is not None and 0 < quantity.parse(limit) < used.bytes:
            return f'Usage of EmptyDir volume "{volume.name}" exceeds the limit "{quantity.canonical(limit)}". '
    total = resources.pod_limits(pod).get(STORAGE)
    if total is not None and (usage.layers + _without_memory(pod, usage).kubelet_disk).bytes > total:
        return f"Pod ephemeral local storage usage exceeds the total limit of containers {_limit_text(pod, total)}. "
    sidecars = (spec for spec in pod.spec.initContainers if spec.restartPolicy == "Always")
    for spec in (*pod.spec.containers, *sidecars):
        own = usage.containers.get(spec.name)
        if own is None or not (limit := spec.resources.limits[STORAGE].string if _has_limit(spec) else ""):
            continue
        used_bytes = own.logs.bytes + (0 if disks.has_image_disk else own.layer.bytes)
        if 0 < quantity.parse(limit) < used_bytes:
            limit_text = quantity.canonical(limit)
            return f'Container {spec.name} exceeded its local ephemeral storage limit "{limit_text}". '
    return ""


def _without_memory(pod: core.Pod, usage: PodUsage) -> PodUsage:
    """Return the pod's usage without memory-backed emptyDir volumes, which do not count as local storage."""
    in_memory = {volume.name for volume in pod.spec.volumes if volume.volumeSource.emptyDir.medium == "Memory"}
    return replace(usage, volumes={name: space for name, space in usage.volumes.items() if name not in in_memory})


def limits_storage(pod: core.Pod) -> bool:
    """Return whether the pod has an emptyDir size limit or an ephemeral storage limit."""
    return any(volume.volumeSource.emptyDir.sizeLimit.string for volume in pod.spec.volumes) or any(
        _has_limit(spec) for spec in (*pod.spec.containers, *pod.spec.initContainers)
    )


def _has_limit(spec: core.Container) -> bool:
    return STORAGE in spec.resources.limits


def _limit_text(pod: core.Pod, total: int) -> str:
    """Format a byte count in the same notation (binary or decimal) as the pod's storage limits."""
    texts = [spec.resources.limits[STORAGE].string for spec in pod.spec.containers if _has_limit(spec)]
    return _text(total, "binary" if not texts or texts[0].endswith("i") else "decimal")


def pressure_rejection(pod: core.Pod, conditions: frozenset[str]) -> str:
    """Return the reason why a node under pressure rejects a pod, or "" if the pod is admitted.

    Under memory pressure alone, only BestEffort pods that do not tolerate the memory-pressure taint are rejected.
    """
    if not conditions or is_critical(pod):
        return ""
    if conditions == {MEMORY}:
        taint = core.Taint(key=MEMORY_PRESSURE, effect="NoSchedule")
        if assigned_qos_class(pod) != "BestEffort" or tolerated(taint, pod.spec.tolerations):
            return ""
    return f"The node had condition: [{' '.join(sorted(conditions))}]. "


def _text(value: int, notation: str = "binary") -> str:
    return quantity.format_value(value, notation)
