"""Validation of nodes, namespaces, leases and events."""

import re
from collections.abc import Sequence

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import NULL, FieldErrors
from knarr.control.api.checks.go_format import go_json
from knarr.control.api.validation.objectmeta import validate_finalizer_domain
from knarr.control.api.validation.placement import EFFECTS
from knarr.control.api.validation.resources import validate_amount
from knarr.control.api.versions.events import validate_reporter
from knarr.protos.k8s import coordination_v1_pb2 as coordination
from knarr.protos.k8s import core_v1_pb2 as core

FEATURE_MAX = 253
NOT_FEATURE = (
    "must start with an UpperCamelCase segment, with subsequent segments separated by '/' (e.g., MyFeature or "
    "MyFeature/mySubFeature), and contain only alphanumeric characters and slashes"
)


def validate_node(node: core.Node, errors: FieldErrors) -> None:
    """Validate a Node's taints, resources, addresses, declared features and pod CIDRs."""
    seen = set()
    for index, taint in enumerate(node.spec.taints):
        path = f"metadata.taints[{index}]"
        errors.invalid_for_each(f"{path}.key", taint.key, names.qualified(taint.key))
        problems = names.label_value(taint.value)
        if problems:
            errors.invalid(f"{path}.value", taint.value, ";".join(problems))
        errors.one_of(f"{path}.effect", taint.effect, EFFECTS, in_order=True)
        if (taint.key, taint.effect) in seen:
            errors.duplicate(path, go_json(taint), "taints must be unique by key and effect pair")
        seen.add((taint.key, taint.effect))
    for field in ("capacity", "allocatable"):
        for name, amount in sorted(getattr(node.status, field).items()):
            validate_amount(name, amount, f"status.{field}.{name}", errors)
    addresses = [(address.type, address.address) for address in node.status.addresses]
    for index, address in enumerate(node.status.addresses):
        check_budget(index)
        if addresses.index(addresses[index]) < index:
            errors.duplicate(f"status.addresses[{index}]", go_json(address))
    _validate_features(node.status.declaredFeatures, errors)
    ranges = [*node.spec.podCIDRs]
    if not ranges and node.spec.podCIDR:
        ranges = [node.spec.podCIDR]
    for index, text in enumerate(ranges):
        errors.invalid_for_each(f"spec.podCIDRs[{index}]", text, names.first_cidr(text))
    if len({":" in text for text in ranges}) < len(ranges):
        errors.invalid("spec.podCIDRs", ranges, "may specify no more than one CIDR for each IP family")


def _validate_features(features: Sequence[str], errors: FieldErrors) -> None:
    for index, feature in enumerate(features):
        path = f"status.declaredFeatures[{index}]"
        if len(feature) > FEATURE_MAX:
            errors.invalid(path, feature, f'invalid feature name "{feature}": {names.too_long(FEATURE_MAX)}')
        elif not re.fullmatch("[A-Z][a-zA-Z0-9]*(/[a-zA-Z][a-zA-Z0-9]*)*", feature):
            errors.invalid(path, feature, f'invalid feature name "{feature}": {NOT_FEATURE}')
        if index and feature == features[index - 1]:
            errors.duplicate(path, feature)
        elif index and feature < features[index - 1]:
            errors.invalid(path, feature, "list must be sorted alphabetically")


def validate_node_update(new: core.Node, old: core.Node, errors: FieldErrors) -> None:
    """Forbid changes to a Node's external ID, and to its provider ID and pod CIDRs once they are set."""
    before = [*old.spec.podCIDRs] or [old.spec.podCIDR]
    if any(before) and ([*new.spec.podCIDRs] or [new.spec.podCIDR]) != before:
        errors.forbidden("spec.podCIDRs", 'node updates may not change podCIDR except from "" to valid')
    if old.spec.providerID and new.spec.providerID != old.spec.providerID:
        change = "modified" if new.spec.providerID else "cleared"
        errors.invalid("spec.providerID", NULL, f"field cannot be {change} once set")
    if new.spec.externalID != old.spec.externalID:
        errors.forbidden("spec.externalID", "may not be updated")


def validate_namespace(namespace: core.Namespace, errors: FieldErrors) -> None:
    """Validate the names in a Namespace's ``spec.finalizers``."""
    for finalizer in namespace.spec.finalizers:
        _validate_finalizer(finalizer, "spec.finalizers", errors)


def validate_finalize_update(namespace: core.Namespace, errors: FieldErrors) -> None:
    """Validate a Namespace's finalizers after an update through the ``finalize`` subresource."""
    for index, finalizer in enumerate(namespace.spec.finalizers):
        _validate_finalizer(finalizer, f"spec.finalizers[{index}]", errors)


def _validate_finalizer(finalizer: str, path: str, errors: FieldErrors) -> None:
    errors.invalid_for_each(path, finalizer, names.qualified(finalizer))
    validate_finalizer_domain(finalizer, path, errors)


def validate_lease(lease: coordination.Lease, errors: FieldErrors) -> None:
    """Check that a Lease's duration is positive and its transition count is not negative."""
    if lease.spec.HasField("leaseDurationSeconds") and lease.spec.leaseDurationSeconds <= 0:
        errors.invalid("spec.leaseDurationSeconds", lease.spec.leaseDurationSeconds, "must be greater than 0")
    errors.at_least("spec.leaseTransitions", lease.spec.leaseTransitions, 0)


def validate_event(event: core.Event, errors: FieldErrors) -> None:
    """Validate an Event's reporter fields, and check that its namespace suits the involved object."""
    involved = event.involvedObject
    if event.eventTime.seconds:
        if not event.firstTimestamp.seconds:  # the proxy's events have both, and no reporter
            validate_reporter(event, "reportingComponent", errors)
        if involved.namespace:
            return
    if involved.namespace and involved.namespace != event.metadata.namespace:
        errors.invalid("involvedObject.namespace", involved.namespace, "does not match event.namespace")
    if not involved.namespace and event.metadata.namespace not in ("default", "kube-system"):
        errors.invalid(
            "involvedObject.namespace", "", "an event about a cluster-scoped object must be in namespace default"
        )
