"""Validation of status updates for all kinds except pods and jobs, which have their own files."""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.serialization.fields import enum_of
from knarr.control.api.validation.conditions import validate_conditions
from knarr.control.api.validation.resources import is_native, validate_amount, validate_resource, value_of
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import autoscaling_v2_pb2 as autoscaling
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import policy_v1_pb2 as policy
from knarr.protos.k8s.networking_v1_pb2 import Ingress, IngressLoadBalancerIngress

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from knarr.protos.k8s.admissionregistration_v1_pb2 import ValidatingAdmissionPolicy
    from knarr.protos.k8s.resource_pb2 import Quantity

REPLICAS = "cannot be greater than status.replicas"
EXPANSIONS = enum_of(core.PersistentVolumeClaimStatus, "allocatedResourceStatuses")
"""The states of a volume expansion."""

# -- workloads ---------------------------------------------------------------------------------------------------


def validate_deployment_status(new: apps.Deployment, old: apps.Deployment, errors: FieldErrors) -> None:
    """Check the pod counts, and that the collision count does not decrease."""
    subsets = ("updatedReplicas", "readyReplicas", "availableReplicas")
    others = ("unavailableReplicas", "terminatingReplicas", "collisionCount")
    _validate_counts(new.status, ("observedGeneration", "replicas", *subsets, *others), errors)
    _validate_subsets(new.status, subsets, errors)
    _validate_collisions(new, old, errors)


def validate_replicas_status(
    new: apps.ReplicaSet | core.ReplicationController,
    old: apps.ReplicaSet | core.ReplicationController,
    errors: FieldErrors,
) -> None:
    """Validate the replica counts in the status of a ReplicaSet or ReplicationController."""
    subsets = ("fullyLabeledReplicas", "readyReplicas", "availableReplicas")
    others = ["observedGeneration"]
    if isinstance(new, apps.ReplicaSet):
        others.append("terminatingReplicas")
    _validate_counts(new.status, ("replicas", *subsets, *others), errors)
    _validate_subsets(new.status, subsets, errors)


def validate_stateful_set_status(new: apps.StatefulSet, old: apps.StatefulSet, errors: FieldErrors) -> None:
    """Check the pod counts, and that the collision count does not decrease."""
    subsets = ("readyReplicas", "currentReplicas", "updatedReplicas", "availableReplicas")
    _validate_counts(new.status, ("replicas", *subsets, "observedGeneration", "collisionCount"), errors)
    _validate_subsets(new.status, subsets, errors, "status.readyReplicas")
    _validate_collisions(new, old, errors)


def validate_daemon_set_status(new: apps.DaemonSet, old: apps.DaemonSet, errors: FieldErrors) -> None:
    """Check the node counts, and that the collision count does not decrease."""
    scheduled = ("currentNumberScheduled", "numberMisscheduled", "desiredNumberScheduled", "numberReady")
    states = ("updatedNumberScheduled", "numberAvailable", "numberUnavailable", "collisionCount")
    _validate_counts(new.status, (*scheduled, "observedGeneration", *states), errors)
    _validate_collisions(new, old, errors)


def validate_autoscaler_status(
    new: autoscaling.HorizontalPodAutoscaler, old: autoscaling.HorizontalPodAutoscaler, errors: FieldErrors
) -> None:
    """Check that an autoscaler's replica counts and observed generations are not negative."""
    for index, condition in enumerate(new.status.conditions):
        errors.at_least(f"status.conditions[{index}].observedGeneration", condition.observedGeneration, 0)
    _validate_counts(new.status, ("currentReplicas", "desiredReplicas"), errors)


def validate_budget_status(
    new: policy.PodDisruptionBudget, old: policy.PodDisruptionBudget, errors: FieldErrors
) -> None:
    """Validate the conditions and pod counts in a PodDisruptionBudget's status."""
    validate_conditions(new.status.conditions, errors)
    _validate_counts(new.status, ("disruptionsAllowed", "currentHealthy", "desiredHealthy", "expectedPods"), errors)


def _validate_counts(status: Message, fields: Iterable[str], errors: FieldErrors) -> None:
    for name in fields:
        errors.at_least(f"status.{name}", getattr(status, name), 0)


def _validate_subsets(
    status: apps.ReplicaSetStatus | core.ReplicationControllerStatus | apps.DeploymentStatus | apps.StatefulSetStatus,
    fields: Iterable[str],
    errors: FieldErrors,
    ready: str = "readyReplicas",
) -> None:
    """Check that no count in ``fields`` exceeds ``replicas``, and that no more pods are available than are ready.

    ``ready`` is the name of the ready count in the error message.
    """
    for name in fields:
        count = getattr(status, name)
        if count > status.replicas:
            errors.invalid(f"status.{name}", count, REPLICAS)
    if status.availableReplicas > status.readyReplicas:
        errors.invalid("status.availableReplicas", status.availableReplicas, f"cannot be greater than {ready}")


def _validate_collisions(
    new: apps.StatefulSet | apps.DaemonSet | apps.Deployment,
    old: apps.StatefulSet | apps.DaemonSet | apps.Deployment,
    errors: FieldErrors,
) -> None:
    if old.status.HasField("collisionCount") and new.status.collisionCount < old.status.collisionCount:
        errors.invalid("status.collisionCount", new.status.collisionCount, "cannot be decremented")


# -- amounts -----------------------------------------------------------------------------------------------------


def validate_quota_status(new: core.ResourceQuota, old: core.ResourceQuota, errors: FieldErrors) -> None:
    """Validate the resource names and amounts in a ResourceQuota's status."""
    for field in ("hard", "used"):
        for name, amount in sorted(getattr(new.status, field).items()):
            path = f"status.{field}[{name}]"
            validate_resource(name, path, "for quota", errors)
            validate_amount(name, amount, path, errors)


def validate_claim_status(
    new: core.PersistentVolumeClaim, old: core.PersistentVolumeClaim, errors: FieldErrors
) -> None:
    """Validate the capacity and the volume expansion state in a PVC's status."""
    status = new.status
    for name, amount in sorted(status.capacity.items()):
        _validate_capacity(amount, f"status.capacity[{name}]", errors)
    for name, state in sorted(status.allocatedResourceStatuses.items()):
        path = "status.allocatedResourceStatuses"
        _validate_claim_resource(name, path, errors)
        if state not in EXPANSIONS:
            errors.not_supported(path, name, EXPANSIONS)
    for name, amount in sorted(status.allocatedResources.items()):
        if _validate_claim_resource(name, "status.allocatedResources", errors):
            _validate_capacity(amount, f"status.allocatedResources[{name}]", errors)


def _validate_claim_resource(name: str, path: str, errors: FieldErrors) -> bool:
    """Check a resource name in a claim's status: ``storage``, or a name with a third-party domain."""
    problems = names.qualified(name)
    errors.invalid_for_each(path, name, problems)
    is_unknown = not problems and is_native(name) and name != "storage"
    if is_unknown:
        errors.not_supported(path, name, ("storage",))
    return not problems and not is_unknown


def _validate_capacity(amount: Quantity, path: str, errors: FieldErrors) -> None:
    value = value_of(amount, path, errors)
    if value < 0:
        errors.invalid(path, -int(-value), "must be a valid resource quantity")


# -- addresses ---------------------------------------------------------------------------------------------------


def validate_service_status(new: core.Service, old: core.Service, errors: FieldErrors) -> None:
    """Validate the load balancer addresses in a Service's status. Only LoadBalancer Services may have any."""
    entries = new.status.loadBalancer.ingress
    if new.spec.type != "LoadBalancer" and entries:
        message = "may only be used when `spec.type` is 'LoadBalancer'"
        errors.forbidden("status.loadBalancer.ingress", message)
        return
    before = [old_entry.ip for old_entry in old.status.loadBalancer.ingress]
    for index, entry in enumerate(entries):
        path = f"status.loadBalancer.ingress[{index}]"
        _validate_ip(entry, before, path, errors)
        if entry.HasField("ipMode") and not entry.ip:
            errors.forbidden(f"{path}.ipMode", "may not be specified when `ip` is not set")
        elif entry.HasField("ipMode") and entry.ipMode not in enum_of(entry, "ipMode"):
            errors.not_supported(f"{path}.ipMode", entry.ipMode, enum_of(entry, "ipMode"))
        _validate_host(entry, path, errors)


def validate_ingress_status(new: Ingress, old: Ingress, errors: FieldErrors) -> None:
    """Validate the load balancer addresses in an Ingress's status."""
    before = [old_entry.ip for old_entry in old.status.loadBalancer.ingress]
    for index, entry in enumerate(new.status.loadBalancer.ingress):
        path = f"status.loadBalancer.ingress[{index}]"
        _validate_ip(entry, before, path, errors)
        _validate_host(entry, path, errors)


def _validate_ip(
    entry: core.LoadBalancerIngress | IngressLoadBalancerIngress, before: Sequence[str], path: str, errors: FieldErrors
) -> None:
    if entry.ip and entry.ip not in before:
        errors.invalid_for_each(f"{path}.ip", entry.ip, names.ip(entry.ip))


def _validate_host(
    entry: core.LoadBalancerIngress | IngressLoadBalancerIngress, path: str, errors: FieldErrors
) -> None:
    if entry.hostname:
        errors.invalid_for_each(f"{path}.hostname", entry.hostname, names.dns_subdomain(entry.hostname))
        if names.parse_address(entry.hostname) is not None:
            errors.invalid(f"{path}.hostname", entry.hostname, "must be a DNS name, not an IP address")


# -- others ------------------------------------------------------------------------------------------------------


def validate_namespace_status(new: core.Namespace, old: core.Namespace, errors: FieldErrors) -> None:
    """Check that a Namespace's phase is Terminating if it is being deleted, and Active otherwise."""
    is_deleting = new.metadata.HasField("deletionTimestamp")
    expected = "Terminating" if is_deleting else "Active"
    if new.status.phase != expected:
        message = f"may only be '{expected}' if `deletionTimestamp` is {'not empty' if is_deleting else 'empty'}"
        errors.invalid("status.Phase", new.status.phase, message)


def validate_policy_status(new: ValidatingAdmissionPolicy, old: ValidatingAdmissionPolicy, errors: FieldErrors) -> None:
    """Validate the conditions and type-checking warnings in an admission policy's status."""
    for index, warning in enumerate(new.status.typeChecking.expressionWarnings):
        path = f"status.typeChecking.expressionWarnings[{index}]"
        for name in ("warning", "fieldRef"):
            if not getattr(warning, name):
                errors.required(f"{path}.{name}")
    validate_conditions(new.status.conditions, errors)
