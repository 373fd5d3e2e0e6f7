"""In-place resize: new requests and limits for a running pod and its containers.

The pod's status records the actual resources of its containers, so that a restarted kubelet knows what is left to do.
Resources that the node cannot allocate remain only in the spec, as the desired state.

This module is pure (it does no I/O).
"""

from collections.abc import Mapping
from typing import NamedTuple

from knarr.control.api import meta
from knarr.control.api.formats import quantity
from knarr.control.api.pods.resources import Amounts, amounts, enforced_limits, has_pod_level, pod_requests, text_of
from knarr.control.kubelet.decisions import qos
from knarr.control.kubelet.decisions.state import Container, Limits, PodRuntime
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.resource_pb2 import Quantity

FIELD_RESOURCES = ("cpu", "cpu", "memory")
"""The resource names that correspond to the fields ``cpu_shares``, ``cpu_quota`` and ``memory_bytes``."""


class PendingResize(NamedTuple):
    """The reason why a resize cannot be applied. ``reason`` is either "Infeasible" or "Deferred"."""

    reason: str
    message: str


def applied_limits(
    pod: core.Pod, spec: core.Container, container: Container, resized: Mapping[str, Limits]
) -> Limits | None:
    """Return the limits that the kubelet last set for a container, at creation or in a resize.

    The runtime's values are not used, because runtime plugins can change them. ``resized`` holds the limits from
    resizes since the kubelet started, by container ID.
    """
    if container.id in resized:
        return resized[container.id]
    status = _status(pod, container.name)
    if status is None or not status.HasField("resources") or not status.containerID.endswith(f"/{container.id}"):
        return container.limits
    reported = core.Container(resources=status.resources)
    if not has_pod_level(pod):
        return qos.limits_of(reported)
    limits = qos.limits_of(reported, pod.status.resources.limits)
    if container.limits is None:
        return limits
    # The pod's status changes only when the whole resize is done, so it can be older than a restarted container.
    restarting = _restarting_resources(spec)
    fields = zip(FIELD_RESOURCES, container.limits, limits, strict=True)
    return Limits(*(initial if name in restarting else value for name, initial, value in fields))


def in_effect(pod: core.Pod, spec: core.Container, limits: Limits | None) -> bool:
    """Return whether a container's current limits match its spec. Unknown limits (None) count as matching."""
    return not _changed_resources(pod, spec, limits)


def needs_restart(pod: core.Pod, spec: core.Container, limits: Limits | None) -> bool:
    """Whether the container's resizePolicy requires a restart for its new resources."""
    return bool(_changed_resources(pod, spec, limits) & _restarting_resources(spec))


def has_outdated_request(spec: core.Container, container: Container) -> bool:
    """Return whether a container's memory request has changed and its resizePolicy requires a restart for that."""
    return "memory" in _restarting_resources(spec) and container.memory_request not in (None, qos.memory_request(spec))


def _restarting_resources(spec: core.Container) -> set[str]:
    return {policy.resourceName for policy in spec.resizePolicy if policy.restartPolicy == "RestartContainer"}


def _changed_resources(pod: core.Pod, spec: core.Container, limits: Limits | None) -> set[str]:
    if limits is None:
        return set()
    fields = zip(FIELD_RESOURCES, qos.limits_of(spec, pod.spec.resources.limits), limits, strict=True)
    return {name for name, desired, actual in fields if desired not in (0, actual)}  # a limit cannot be removed


def pod_needs_resize(pod: core.Pod, runtime: PodRuntime, limits: Limits | None) -> bool:
    """Return whether a running pod's cgroup must be updated to match its pod-level resources.

    ``limits`` holds the limits that were last applied, or None if they were applied before the kubelet started.
    """
    if not has_pod_level(pod) or not runtime.has_started_containers:
        return False
    return limits != qos.pod_limits_of(pod) if limits is not None else pod.status.resources != total_resources(pod)


def total_resources(pod: core.Pod) -> core.ResourceRequirements:
    """Return a pod's total requests and limits, without overhead. Pod-level values override the containers' sum."""
    if pod.spec.overhead:
        pod = meta.copy_of(pod)
        pod.spec.ClearField("overhead")
    return core.ResourceRequirements(
        requests={**quantities(pod_requests(pod)), **pod.spec.resources.requests},
        limits={**quantities(enforced_limits(pod)), **pod.spec.resources.limits},
    )


def quantities(values: Amounts) -> dict[str, Quantity]:
    """Convert numeric resource amounts to Kubernetes quantities."""
    return {name: Quantity(string=quantity.canonical(text_of(name, value))) for name, value in values.items()}


def requests_more(pod: core.Pod) -> bool:
    """Whether the pod or one of its containers requests more than is allocated according to its status."""
    if has_pod_level(pod) and pod.status.allocatedResources:
        requested = pod_requests(pod)
        allocated = amounts(pod.status.allocatedResources)
        if any(requested.get(name, 0) > allocated.get(name, 0) for name in qos.COMPUTE):
            return True
    for spec in (*pod.spec.initContainers, *pod.spec.containers):
        status = _status(pod, spec.name)
        if status is not None and status.HasField("resources"):
            requests = amounts(spec.resources.requests)
            granted = amounts(status.allocatedResources)
            if any(requests.get(name, 0) > granted.get(name, 0) for name in qos.COMPUTE):
                return True
    return False


def with_actual_resources(pod: core.Pod, spec: core.Container) -> core.Container:
    """Return the container spec with the resources from the container's status, ignoring a pending resize."""
    status = _status(pod, spec.name)
    if status is None or not status.HasField("resources"):
        return spec
    result = core.Container()
    result.CopyFrom(spec)
    result.resources.CopyFrom(status.resources)
    return result


def with_actual_pod_resources(pod: core.Pod) -> core.Pod:
    """Return the pod with the pod-level resources from its status, ignoring a pending resize."""
    if not has_pod_level(pod) or not pod.status.HasField("resources"):
        return pod
    result: core.Pod = meta.copy_of(pod)
    result.spec.resources.CopyFrom(pod.status.resources)
    return result


def allocated_cpu(pod: core.Pod, is_resize_refused: bool) -> int:
    """Return the CPU allocated to a pod, in millicores. If a resize was refused, the previous request counts."""
    if is_resize_refused:
        pod = meta.copy_of(with_actual_pod_resources(pod))
        for spec in (*pod.spec.initContainers, *pod.spec.containers):
            if (status := _status(pod, spec.name)) is not None and status.HasField("resources"):
                granted = status.allocatedResources or status.resources.requests
                spec.resources.CopyFrom(core.ResourceRequirements(requests=granted))
    return pod_requests(pod).get("cpu", 0)


def _status(pod: core.Pod, name: str) -> core.ContainerStatus | None:
    reported = (*pod.status.initContainerStatuses, *pod.status.containerStatuses)
    return next((status for status in reported if status.name == name), None)
