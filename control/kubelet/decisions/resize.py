"""In-place resize: new requests and limits for containers that run. Pure.

The pod's status has the resources that its containers got, so that a restarted kubelet knows what is left to do. What
the node cannot give stays in the spec as a wish.
"""

from collections.abc import Mapping
from typing import NamedTuple

from control.api.resources import amounts
from control.kubelet.decisions import qos
from control.kubelet.decisions.state import Container, Limits
from protos.k8s import core_v1_pb2 as core


class Refusal(NamedTuple):
    """Why a resize has to wait. ``reason``: Infeasible, or Deferred until other pods have gone."""

    reason: str
    message: str


def applied(pod: core.Pod, container: Container, resized: Mapping[str, Limits]) -> Limits | None:
    """The limits that the kubelet gave a container with its last resize, or else when it created the container.

    The runtime may tell others, since its plugins can change them. ``resized``: the resizes since the kubelet started,
    by container id.
    """
    if container.id in resized:
        return resized[container.id]
    status = _status(pod, container.name)
    if status is not None and status.HasField("resources") and status.containerID.endswith(f"/{container.id}"):
        return qos.limits_of(core.Container(resources=status.resources))
    return container.limits


def in_effect(spec: core.Container, limits: Limits | None) -> bool:
    """Whether a running container with these limits has those of its spec. Unknown ones (None) count as such."""
    return not _changed(spec, limits)


def needs_restart(spec: core.Container, limits: Limits | None) -> bool:
    """Whether the container has to be restarted for its new resources, as its resizePolicy says."""
    policies = {policy.resourceName: policy.restartPolicy for policy in spec.resizePolicy}
    return any(policies.get(name) == "RestartContainer" for name in _changed(spec, limits))


def _changed(spec: core.Container, limits: Limits | None) -> set[str]:
    if limits is None:
        return set()
    wanted = qos.limits_of(spec)
    pairs = zip(("cpu", "cpu", "memory"), wanted, limits, strict=True)
    return {name for name, want, has in pairs if want not in (0, has)}  # no limit: it cannot be taken away again


def grows(pod: core.Pod) -> bool:
    """Whether a container requests more than its status says it got."""
    for spec in (*pod.spec.initContainers, *pod.spec.containers):
        status = _status(pod, spec.name)
        if status is not None and status.HasField("resources"):
            wanted, got = amounts(spec.resources.requests), amounts(status.allocatedResources)
            if any(wanted.get(name, 0) > got.get(name, 0) for name in qos.COMPUTE):
                return True
    return False


def allotted(pod: core.Pod, spec: core.Container) -> core.Container:
    """``spec`` with the resources that the container got, for a start while its resize is refused."""
    status = _status(pod, spec.name)
    if status is None or not status.HasField("resources"):
        return spec
    result = core.Container()
    result.CopyFrom(spec)
    result.resources.CopyFrom(status.resources)
    return result


def _status(pod: core.Pod, name: str) -> core.ContainerStatus | None:
    reported = (*pod.status.initContainerStatuses, *pod.status.containerStatuses)
    return next((status for status in reported if status.name == name), None)
