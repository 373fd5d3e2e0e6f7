"""In-place resize: new requests and limits for a running pod and its containers. Pure.

The pod's status records the actual resources of its containers, so that a restarted kubelet knows what is left to do.
Resources that the node cannot allocate remain only in the spec, as the desired state.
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
"""The resource of each field of ``Limits``."""


class PendingResize(NamedTuple):
    """Why a resize has to wait. ``reason``: Infeasible, or Deferred until other pods have gone."""

    reason: str
    message: str


def applied_limits(
    pod: core.Pod, spec: core.Container, container: Container, resized: Mapping[str, Limits]
) -> Limits | None:
    """The limits that the kubelet set for a container in its last resize, or else when it created the container.

    The runtime may report different ones, since its plugins can change them. ``resized``: the resizes since the kubelet
    started, by container id.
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
    """Whether a running container with these limits has those of its spec. Unknown ones (None) count as such."""
    return not _changed_resources(pod, spec, limits)


def needs_restart(pod: core.Pod, spec: core.Container, limits: Limits | None) -> bool:
    """Whether the container's resizePolicy requires a restart for its new resources."""
    return bool(_changed_resources(pod, spec, limits) & _restarting_resources(spec))


def has_outdated_request(spec: core.Container, container: Container) -> bool:
    """Whether the resizePolicy requires a restart for a new memory request, which changes no cgroup limit."""
    return "memory" in _restarting_resources(spec) and container.memory_request not in (None, qos.memory_request(spec))


def _restarting_resources(spec: core.Container) -> set[str]:
    return {policy.resourceName for policy in spec.resizePolicy if policy.restartPolicy == "RestartContainer"}


def _changed_resources(pod: core.Pod, spec: core.Container, limits: Limits | None) -> set[str]:
    if limits is None:
        return set()
    fields = zip(FIELD_RESOURCES, qos.limits_of(spec, pod.spec.resources.limits), limits, strict=True)
    return {name for name, desired, actual in fields if desired not in (0, actual)}  # a limit cannot be removed


def pod_needs_resize(pod: core.Pod, runtime: PodRuntime, limits: Limits | None) -> bool:
    """Whether the cgroup of a pod with pod-level resources needs different limits than at its first container's start.

    ``limits``: the limits that were last set; None if that was before the kubelet started.
    """
    if not has_pod_level(pod) or not runtime.has_started_containers:
        return False
    return limits != qos.pod_limits_of(pod) if limits is not None else pod.status.resources != total_resources(pod)


def total_resources(pod: core.Pod) -> core.ResourceRequirements:
    """``status.resources`` of a pod without a pending resize: its own resources, or else its containers' total."""
    if pod.spec.overhead:
        pod = meta.copy_of(pod)
        pod.spec.ClearField("overhead")
    return core.ResourceRequirements(
        requests={**quantities(pod_requests(pod)), **pod.spec.resources.requests},
        limits={**quantities(enforced_limits(pod)), **pod.spec.resources.limits},
    )


def quantities(values: Amounts) -> dict[str, Quantity]:
    """Amounts as a resource list."""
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
    """``spec`` with the container's actual resources, for a start while its resize is pending."""
    status = _status(pod, spec.name)
    if status is None or not status.HasField("resources"):
        return spec
    result = core.Container()
    result.CopyFrom(spec)
    result.resources.CopyFrom(status.resources)
    return result


def with_actual_pod_resources(pod: core.Pod) -> core.Pod:
    """``pod`` with its actual pod-level resources, for a start while its resize is pending."""
    if not has_pod_level(pod) or not pod.status.HasField("resources"):
        return pod
    result: core.Pod = meta.copy_of(pod)
    result.spec.resources.CopyFrom(pod.status.resources)
    return result


def allocated_cpu(pod: core.Pod, is_resize_refused: bool) -> int:
    """The millicores that the node has granted to the pod: its request, or the one before a refused resize."""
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
