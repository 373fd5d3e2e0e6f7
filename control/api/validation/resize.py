"""Validate in-place changes to the resource requests and limits of a pod.

Source: kubernetes.io, Resize CPU and Memory Resources assigned to Containers.
"""

from collections.abc import Iterator, Sequence

from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.meta import copy_of, equal
from knarr.control.api.pods.qos import RESOURCES, qos_class
from knarr.control.api.serialization.fields import enum_of
from knarr.protos.k8s import core_v1_pb2 as core

RESTARTS = enum_of(core.ContainerResizePolicy, "restartPolicy")


def validate_resize_policy(
    policies: Sequence[core.ContainerResizePolicy], pod_restarts: str, path: str, errors: FieldErrors
) -> None:
    """Validate a container's ``resizePolicy``. ``pod_restarts`` is the pod's restart policy."""
    seen = set()
    for index, policy in enumerate(policies):
        if policy.resourceName in seen:
            errors.duplicate(f"{path}[{index}]", policy.resourceName)
        seen.add(policy.resourceName)
        errors.one_of(path, policy.resourceName, RESOURCES)
        errors.one_of(path, policy.restartPolicy, RESTARTS)
        if policy.restartPolicy != "NotRequired" and pod_restarts == "Never":
            errors.invalid(path, policy.restartPolicy, "must be 'NotRequired' when pod `restartPolicy` is 'Never'")


def validate_resize(new: core.Pod, old: core.Pod, errors: FieldErrors) -> None:
    """Check that a resize changes only CPU and memory, and keeps the pod's QoS class."""
    if [path for path, _ in _containers(new)] != [path for path, _ in _containers(old)] or any(
        one.name != other.name for (_, one), (_, other) in zip(_containers(new), _containers(old), strict=True)
    ):
        errors.forbidden("spec.containers", "a resize may not add, remove, rename or reorder containers")
        return
    for (path, container), (_, before) in zip(_containers(new), _containers(old), strict=True):
        is_resized = not equal(container.resources, before.resources)
        if is_resized and path.startswith("spec.initContainers") and container.restartPolicy != "Always":
            errors.forbidden(
                f"{path}.resources", "init containers can only be resized if their restartPolicy is Always"
            )
        _validate_change(container.resources, before.resources, f"{path}.resources", errors)
    _validate_change(new.spec.resources, old.spec.resources, "spec.resources", errors)
    if qos_class(new) != qos_class(old):
        detail = f"the pod's QoS class may not change: it is {qos_class(old)} and would be {qos_class(new)}"
        errors.invalid("spec", qos_class(new), detail)


def _validate_change(
    new: core.ResourceRequirements, old: core.ResourceRequirements, path: str, errors: FieldErrors
) -> None:
    if not equal(_immutable_part(new), _immutable_part(old)):
        errors.forbidden(path, "only cpu and memory can be resized")
    for field in ("requests", "limits"):
        for name in RESOURCES:
            if name in getattr(old, field) and name not in getattr(new, field):
                errors.forbidden(f"{path}.{field}[{name}]", "can be changed, but not removed")


def _immutable_part(resources: core.ResourceRequirements) -> core.ResourceRequirements:
    """Return a copy of the resource requirements without CPU and memory."""
    fixed: core.ResourceRequirements = copy_of(resources)
    for amounts in (fixed.requests, fixed.limits):
        for name in RESOURCES:
            amounts.pop(name, None)
    return fixed


def _containers(pod: core.Pod) -> Iterator[tuple[str, core.Container]]:
    for field in ("initContainers", "containers"):
        for index, container in enumerate(getattr(pod.spec, field)):
            yield f"spec.{field}[{index}]", container
