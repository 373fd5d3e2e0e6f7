"""Validate in-place changes to the resource requests and limits of a pod.

Source: ValidatePodResize in Kubernetes' pkg/apis/core/validation.
"""

from collections.abc import Sequence

from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.meta import copy_of, equal
from knarr.control.api.pods.qos import RESOURCES, qos_class
from knarr.control.api.pods.staticpods import is_mirror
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
    is_static = is_mirror(old)
    if is_static or old.spec.os.name == "windows":
        errors.forbidden("[]", f"{'static' if is_static else 'windows'} pods cannot be resized")
        return
    if qos_class(new) != qos_class(old):
        errors.invalid("spec", new.status.qosClass, "Pod QOS Class may not change as a result of resizing")
    _validate_removals(new.spec.resources, old.spec.resources, "spec.resources", "pod-level resource", errors)
    if not equal(_immutable_part(new.spec.resources), _immutable_part(old.spec.resources)):
        errors.forbidden("spec", "only cpu and memory resources are mutable at pod-level")
    known = len(errors.causes)
    for field in ("containers", "initContainers"):
        _validate_names(getattr(new.spec, field), getattr(old.spec, field), field, errors)
    if len(errors.causes) > known:
        return
    for index, (container, before) in enumerate(zip(new.spec.initContainers, old.spec.initContainers, strict=True)):
        _validate_init_container(container, before, f"spec.initContainers[{index}]", errors)
    for index, (container, before) in enumerate(zip(new.spec.containers, old.spec.containers, strict=True)):
        _validate_removals(
            container.resources, before.resources, f"spec.containers[{index}].resources", "resource", errors
        )
        if not equal(_immutable_part(container.resources), _immutable_part(before.resources)):
            errors.forbidden("spec", "only cpu and memory resources are mutable")


def _validate_names(
    new: Sequence[core.Container], old: Sequence[core.Container], field: str, errors: FieldErrors
) -> None:
    if len(new) != len(old):
        errors.forbidden(f"spec.{field}", f"{field} may not be added or removed on resize")
        return
    for index, (container, before) in enumerate(zip(new, old, strict=True)):
        if container.name != before.name:
            errors.forbidden(f"spec.{field}[{index}].name", f"{field} may not be renamed or reordered on resize")


def _validate_init_container(new: core.Container, old: core.Container, path: str, errors: FieldErrors) -> None:
    _validate_removals(new.resources, old.resources, f"{path}.resources", "resource", errors)
    if not equal(_immutable_part(new.resources), _immutable_part(old.resources)):
        errors.forbidden(path, "only cpu and memory resources for init or sidecar containers are mutable")
    needs_restart = any(policy.restartPolicy == "RestartContainer" for policy in new.resizePolicy)
    if needs_restart and new.restartPolicy != "Always" and not equal(new, old):
        errors.forbidden(path, "non-sidecar init containers with a resize policy of RestartContainer cannot be resized")


def _validate_removals(
    new: core.ResourceRequirements, old: core.ResourceRequirements, path: str, subject: str, errors: FieldErrors
) -> None:
    for field in ("requests", "limits"):
        if {*getattr(old, field)} - {*getattr(new, field)}:
            errors.forbidden(f"{path}.{field}", f"{subject} {field} cannot be removed")


def _immutable_part(resources: core.ResourceRequirements) -> core.ResourceRequirements:
    """Return a copy of the resource requirements without CPU and memory."""
    fixed: core.ResourceRequirements = copy_of(resources)
    for amounts in (fixed.requests, fixed.limits):
        for name in RESOURCES:
            amounts.pop(name, None)
    return fixed
