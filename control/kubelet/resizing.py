"""Applies resource limits to the cgroups of running containers and pods."""

import logging

from knarr.control.kubelet.cri.runtime import RuntimeCallUnimplemented
from knarr.control.kubelet.decisions import hugepages, qos
from knarr.control.kubelet.decisions.actions import ResizeContainer, ResizePod
from knarr.control.kubelet.decisions.plan import is_terminal
from knarr.control.kubelet.decisions.resize import allocated_cpu
from knarr.control.kubelet.decisions.state import Limits
from knarr.control.kubelet.shared_state import PodState
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr.pods_pb2 import SetLimitsRequest

log = logging.getLogger(__name__)


async def resize_container(subject: PodState, action: ResizeContainer) -> None:
    """Change the limits of a running container. Raises RuntimeCallError, OSError."""
    runtime = subject.services.runtime
    limits = action.limits
    if limits.memory_bytes:
        response = await runtime.call("ContainerStats", cri.ContainerStatsRequest(container_id=action.id))
        _check_usage(f'container "{action.name}"', limits, response.stats.memory.working_set_bytes.value)
    request = cri.UpdateContainerResourcesRequest(container_id=action.id, linux=qos.to_cri(limits))
    await runtime.call("UpdateContainerResources", request)
    log.info("resized container", extra={"pod": subject.key, "container": action.name})


async def resize_pod(subject: PodState, pod: core.Pod, action: ResizePod) -> None:
    """Change the limits of a running pod. Raises RuntimeCallError, OSError."""
    if action.limits.memory_bytes:
        request = cri.ListContainerStatsRequest(filter=cri.ContainerStatsFilter(pod_sandbox_id=action.id))
        response = await subject.services.runtime.call("ListContainerStats", request)
        _check_usage("pod", action.limits, sum(stats.memory.working_set_bytes.value for stats in response.stats))
    await limit_pod(subject, pod, action.id, action.limits)
    log.info("resized pod", extra={"pod": subject.key})


async def limit_pod(subject: PodState, pod: core.Pod, sandbox_id: str, limits: Limits) -> None:
    """Set the limits of a pod's cgroup, which must already exist.

    Only knarr's runtime supports this. Raises RuntimeCallError.
    """
    request = SetLimitsRequest(pod_sandbox_id=sandbox_id, resources=qos.to_cri(limits))
    request.resources.hugepage_limits.extend(hugepages.limits(pod, None, ()))
    try:
        await subject.services.runtime.call("SetLimits", request)
    except RuntimeCallUnimplemented:
        if pod.spec.resources.limits and len(pod.spec.initContainers) + len(pod.spec.containers) > 1:
            message = "The runtime cannot limit the pod as a whole: spec.resources.limits applies to each container"
            subject.event("Warning", "PodLimitsNotShared", message)
    subject.pod_limits = limits


def sync_cpu_weight(subject: PodState) -> None:
    """Set the pod's CPU weight from its CPU request, or release the weight if the pod has finished."""
    weights = subject.services.cpu_weights
    pod = subject.pod
    if weights is None:
        return
    try:
        if pod is None or is_terminal(pod):
            weights.release(subject.uid)
        elif subject.runtime is not None and subject.runtime.containers:
            weights.assign(pod, allocated_cpu(pod, subject.is_resize_refused))
    except OSError as err:
        subject.event("Warning", "FailedCPUWeight", f"The pod's CPU request has no effect on other pods: {err}")


def _check_usage(what: str, limits: Limits, used: int) -> None:
    """Raise OSError if a new memory limit is below the current usage."""
    if used > limits.memory_bytes:
        raise OSError(f"cannot set {what} memory limit ({limits.memory_bytes}) below current usage ({used})")
