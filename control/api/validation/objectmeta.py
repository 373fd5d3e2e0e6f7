"""Validation of the metadata that all objects have, and of label selectors."""

from collections.abc import Mapping, Sequence

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import IMMUTABLE, FieldErrors
from knarr.control.api.fieldmanager.managedfields import MANAGER_BYTES_MAX, SUBRESOURCE_BYTES_MAX
from knarr.control.api.kind import Kind, load
from knarr.control.api.serialization.fields import enum_of
from knarr.protos.k8s.core_v1_pb2 import NodeSelectorRequirement
from knarr.protos.k8s.meta_v1_pb2 import LabelSelector, LabelSelectorRequirement, ObjectMeta

ANNOTATIONS_BYTES_MAX = 256 << 10
STATIC_SUFFIX = ".static.k8s.io"
SELECTOR_OPERATORS = enum_of(LabelSelectorRequirement, "operator")
FINALIZERS = ("kubernetes", "orphan", "foregroundDeletion")
"""The standard finalizers, which are allowed without a domain prefix."""


def validate_meta(meta: ObjectMeta, kind: Kind, errors: FieldErrors) -> None:
    """Check names, labels, annotations, owner references and finalizers."""
    rule = load(kind.names)
    if meta.generateName:
        prefix = meta.generateName
        masked = f"{prefix[:-2]}a" if len(prefix) > 1 and prefix.endswith("-") else prefix
        errors.invalid_for_each("metadata.generateName", prefix, rule(masked))
    if meta.name:
        errors.invalid_for_each("metadata.name", meta.name, rule(meta.name))
    elif not meta.generateName:
        errors.required("metadata.name", "name or generateName is required")
    if kind.group == "admissionregistration.k8s.io" and meta.name.endswith(STATIC_SUFFIX):
        reserved = "are reserved for static manifest-based configurations and cannot be managed via the API"
        errors.invalid("metadata.name", meta.name, f'names ending with "{STATIC_SUFFIX}" {reserved}')
    _validate_namespace(meta, kind, errors)
    validate_common_meta(meta, "metadata", errors)
    for index, finalizer in enumerate(() if kind.custom else meta.finalizers):  # old operators use bare names
        validate_finalizer_domain(finalizer, f"metadata.finalizers[{index}]", errors)


def validate_common_meta(meta: ObjectMeta, path: str, errors: FieldErrors) -> None:
    """Check the metadata whose rules do not depend on the kind."""
    errors.at_least(f"{path}.generation", meta.generation, 0)
    validate_labels(meta.labels, f"{path}.labels", errors)
    validate_annotations(meta.annotations, f"{path}.annotations", errors)
    _validate_owners(meta, f"{path}.ownerReferences", errors)
    _validate_finalizers(meta.finalizers, f"{path}.finalizers", errors)


def _validate_namespace(meta: ObjectMeta, kind: Kind, errors: FieldErrors) -> None:
    if not kind.namespaced:
        if meta.namespace:
            errors.forbidden("metadata.namespace", "not allowed on this type")
    elif not meta.namespace:
        errors.required("metadata.namespace")
    else:
        errors.invalid_for_each("metadata.namespace", meta.namespace, names.dns_label(meta.namespace))


def validate_labels(labels: Mapping[str, str], path: str, errors: FieldErrors) -> None:
    """Validate the syntax of label keys and values."""
    for key, value in labels.items():
        errors.invalid_for_each(path, key, names.qualified(key))
        errors.invalid_for_each(path, value, names.label_value(value))


def validate_annotations(annotations: Mapping[str, str], path: str, errors: FieldErrors) -> None:
    """Validate annotation keys, and check that the annotations total at most 256 KiB."""
    for key in annotations:
        errors.invalid_for_each(path, key, names.qualified(key.lower()))
    if sum(len(key.encode()) + len(value.encode()) for key, value in annotations.items()) > ANNOTATIONS_BYTES_MAX:
        errors.too_long(path, ANNOTATIONS_BYTES_MAX)


def _validate_owners(meta: ObjectMeta, path: str, errors: FieldErrors) -> None:
    controller = ""
    for index, owner in enumerate(meta.ownerReferences):
        at = f"{path}[{index}]"
        if owner.apiVersion and (owner.apiVersion.endswith("/") or names.group_version(owner.apiVersion)):
            errors.invalid(f"{at}.apiVersion", owner.apiVersion, "must be <group>/<version> or <version>")
        for name in ("apiVersion", "kind", "name", "uid"):
            if not getattr(owner, name):
                errors.required(f"{at}.{name}", "must not be empty")
        if (owner.apiVersion, owner.kind) == ("v1", "Event"):
            errors.invalid(at, owner, "/v1, Kind=Event is disallowed from being an owner")
        if owner.controller and controller:
            both = f"{controller} and {owner.kind}/{owner.name}"
            message = f'Only one reference can have Controller set to true. Found "true" in references for {both}'
            errors.invalid(path, meta.ownerReferences, message)
        elif owner.controller:
            controller = f"{owner.kind}/{owner.name}"


def _validate_finalizers(finalizers: Sequence[str], path: str, errors: FieldErrors) -> None:
    for finalizer in finalizers:
        errors.invalid_for_each(path, finalizer, names.qualified(finalizer))
    if {"orphan", "foregroundDeletion"} <= set(finalizers):
        message = "finalizer orphan and foregroundDeletion cannot be both set"
        errors.invalid(path, list(finalizers), message)


def validate_finalizer_domain(finalizer: str, path: str, errors: FieldErrors) -> None:
    """Check that a finalizer either has a standard name or starts with a domain prefix."""
    if "/" not in finalizer and finalizer not in FINALIZERS:
        errors.invalid(path, finalizer, "name is neither a standard finalizer name nor is it fully qualified")


def validate_managed_fields(meta: ObjectMeta, errors: FieldErrors) -> None:
    """Validate the manager and subresource names in ``metadata.managedFields``."""
    for index, entry in enumerate(meta.managedFields):
        path = f"metadata.managedFields[{index}]"
        validate_field_manager(entry.manager, f"{path}.manager", errors)
        if len(entry.subresource.encode()) > SUBRESOURCE_BYTES_MAX:
            errors.too_long(f"{path}.subresource", SUBRESOURCE_BYTES_MAX)


def validate_field_manager(name: str, path: str, errors: FieldErrors) -> None:
    """Check that a field manager's name is printable and at most 128 bytes long."""
    if len(name.encode()) > MANAGER_BYTES_MAX:
        errors.too_long(path, MANAGER_BYTES_MAX)
    for index, char in enumerate(name[:MANAGER_BYTES_MAX]):
        if not char.isprintable():
            errors.invalid(
                path, name, f"invalid character U+{ord(char):04X} (at position {len(name[:index].encode())})"
            )


def validate_selector(selector: LabelSelector, path: str, errors: FieldErrors) -> None:
    """Check the labels, operators and values of a LabelSelector."""
    validate_labels(selector.matchLabels, f"{path}.matchLabels", errors)
    for index, term in enumerate(selector.matchExpressions):
        validate_requirement(term, f"{path}.matchExpressions[{index}]", SELECTOR_OPERATORS, errors)


def validate_requirement(
    term: LabelSelectorRequirement | NodeSelectorRequirement,
    path: str,
    operators: Sequence[str],
    errors: FieldErrors,
    any_values: bool = False,
) -> None:
    """Validate one selector requirement. If ``any_values`` is true, its values need not be valid label values."""
    if term.operator not in operators:
        errors.invalid(f"{path}.operator", term.operator, "not a valid selector operator")
    elif term.operator in ("Gt", "Lt") and len(term.values) != 1:
        errors.required(f"{path}.values", "must be specified single value when `operator` is 'Lt' or 'Gt'")
    else:
        validate_values(term.operator, term.values, f"{path}.values", errors)
    errors.invalid_for_each(f"{path}.key", term.key, names.qualified(term.key))
    for index, value in enumerate(() if any_values else term.values):
        errors.invalid_for_each(f"{path}.values[{index}]", value, names.label_value(value))


def validate_values(operator: str, values: Sequence[str], path: str, errors: FieldErrors) -> None:
    """Check that a selector requirement has values if its operator needs them, and none if it takes none."""
    if operator in ("In", "NotIn") and not values:
        errors.required(path, "must be specified when `operator` is 'In' or 'NotIn'")
    elif operator in ("Exists", "DoesNotExist") and values:
        errors.forbidden(path, "may not be specified when `operator` is 'Exists' or 'DoesNotExist'")


def validate_domain_path(text: str, path: str, errors: FieldErrors) -> None:
    """Validate a controller name of the form ``domain/path``."""
    domain, _, rest = text.partition("/")
    if not text:
        errors.required(path)
    elif not domain or not rest:
        errors.invalid(path, text, 'must be a domain-prefixed path (such as "acme.io/foo")')
    else:
        errors.invalid_for_each(path, domain, names.dns_subdomain(domain))
        errors.invalid_for_each(path, rest, names.url_path(rest))


def validate_meta_update(new: ObjectMeta, old: ObjectMeta, errors: FieldErrors) -> None:
    """Forbid changes to immutable metadata, and forbid adding finalizers to an object that is being deleted."""
    if old.HasField("deletionTimestamp"):
        added = sorted({*new.finalizers} - {*old.finalizers})
        if added:
            go_list = "[]string{" + ", ".join(f'"{item}"' for item in added) + "}"
            message = f"no new finalizers can be added if the object is being deleted, found new finalizers {go_list}"
            errors.forbidden("metadata.finalizers", message)
    for name in ("name", "namespace", "uid", "creationTimestamp"):
        errors.immutable(f"metadata.{name}", getattr(new, name), getattr(old, name))
    for name in ("deletionTimestamp", "deletionGracePeriodSeconds"):
        if new.HasField(name) and not old.HasField(name):
            errors.invalid(f"metadata.{name}", getattr(new, name), IMMUTABLE)
