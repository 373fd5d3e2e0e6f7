"""Validation of PersistentVolumeClaims and their templates."""

from collections.abc import Sequence

from knarr.control.api import meta
from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import NULL, FieldErrors, Verbatim
from knarr.control.api.serialization.fields import enum_of
from knarr.control.api.storage import claims
from knarr.control.api.validation.objectmeta import validate_annotations, validate_labels, validate_selector
from knarr.control.api.validation.resources import validate_positive
from knarr.protos.k8s import core_v1_pb2 as core

ACCESS_MODES = enum_of(core.PersistentVolumeClaimSpec, "accessModes")
IMMUTABLE_SPEC = (
    "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims"
)
IN_TEMPLATES = ("annotations", "labels")
"""The only metadata fields that an ephemeral volume's claim template may set."""


def validate_claim(claim: core.PersistentVolumeClaim, errors: FieldErrors) -> None:
    """Validate the spec of a PersistentVolumeClaim."""
    validate_claim_spec(claim.spec, "spec", errors)


def validate_claim_template(template: core.PersistentVolumeClaimTemplate, path: str, errors: FieldErrors) -> None:
    """Check the claim template of an ephemeral volume."""
    validate_annotations(template.metadata.annotations, f"{path}.metadata.annotations", errors)
    validate_labels(template.metadata.labels, f"{path}.metadata.labels", errors)
    for field, _ in template.metadata.ListFields():
        if field.name not in IN_TEMPLATES:
            errors.forbidden(f"{path}.metadata.{field.name}", "cannot be set")
    validate_claim_spec(template.spec, f"{path}.spec", errors)


def validate_claim_spec(spec: core.PersistentVolumeClaimSpec, path: str, errors: FieldErrors) -> None:
    """Check the access modes, the selector, the requested size, the classes and the data source."""
    if not spec.accessModes:
        errors.required(f"{path}.accessModes", "at least 1 access mode is required")
    validate_selector(spec.selector, f"{path}.selector", errors)
    validate_modes(spec.accessModes, f"{path}.accessModes", errors)
    if "storage" not in spec.resources.requests:
        errors.required(f"{path}.resources[storage]")
    else:
        validate_positive(spec.resources.requests["storage"], f"{path}.resources[storage]", errors)
    validate_class(spec, "storageClassName", path, errors)
    errors.enum(path, spec, "volumeMode")
    _validate_data(spec, path, errors)
    validate_class(spec, "volumeAttributesClassName", path, errors)


def validate_modes(modes: Sequence[str], path: str, errors: FieldErrors) -> None:
    """Check that all access modes are known, and that ReadWriteOncePod is not combined with another mode."""
    for mode in modes:
        if mode not in ACCESS_MODES:
            errors.not_supported(path, mode, ACCESS_MODES)
    if "ReadWriteOncePod" in modes and len({*modes} & {*ACCESS_MODES}) > 1:
        errors.forbidden(path, "may not use ReadWriteOncePod with other access modes")


def validate_class(
    spec: core.PersistentVolumeClaimSpec | core.PersistentVolumeSpec, field: str, path: str, errors: FieldErrors
) -> None:
    """Validate the StorageClass or VolumeAttributesClass name in ``field``, if it is set."""
    name = getattr(spec, field)
    if name:
        errors.invalid_for_each(f"{path}.{field}", name, names.dns_subdomain(name))


def _validate_data(spec: core.PersistentVolumeClaimSpec, path: str, errors: FieldErrors) -> None:
    """Check ``dataSource`` and ``dataSourceRef``, which must agree."""
    for field in ("dataSource", "dataSourceRef"):
        if spec.HasField(field):
            _validate_source(getattr(spec, field), f"{path}.{field}", errors)
    if not spec.HasField("dataSource") or not spec.HasField("dataSourceRef"):
        return
    source = spec.dataSource
    ref = spec.dataSourceRef
    placeholder = Verbatim("{}")
    if ref.namespace:
        errors.invalid(path, placeholder, "may not be specified when dataSourceRef.namespace is specified")
    elif (source.apiGroup, source.kind, source.name) != (ref.apiGroup, ref.kind, ref.name):
        errors.invalid(path, placeholder, "must match dataSourceRef")


def _validate_source(
    source: core.TypedLocalObjectReference | core.TypedObjectReference, path: str, errors: FieldErrors
) -> None:
    for field in ("name", "kind"):
        if not getattr(source, field):
            errors.required(f"{path}.{field}")
    if not source.apiGroup and source.kind != "PersistentVolumeClaim":
        errors.invalid(path, source.kind, "must be 'PersistentVolumeClaim' when referencing the default apiGroup")
    if source.apiGroup:
        errors.invalid_for_each(f"{path}.apiGroup", source.apiGroup, names.dns_subdomain(source.apiGroup))


def validate_claim_update(
    new: core.PersistentVolumeClaim, old: core.PersistentVolumeClaim, errors: FieldErrors
) -> None:
    """Check that a PVC update changes only mutable fields.

    A bound claim may change its size and VolumeAttributesClass. The volume name and StorageClass may be set only once.
    """
    allowed: core.PersistentVolumeClaimSpec = meta.copy_of(old.spec)
    mutable = ["volumeName"] if not old.spec.volumeName else []
    mutable += ["storageClassName"] if not old.spec.HasField("storageClassName") else []
    if old.status.phase == "Bound":
        mutable.append("volumeAttributesClassName")
        if "storage" in new.spec.resources.requests:
            allowed.resources.requests["storage"].CopyFrom(new.spec.resources.requests["storage"])
    for name in mutable:
        allowed.ClearField(name)
        if new.spec.HasField(name):
            setattr(allowed, name, getattr(new.spec, name))
    if not meta.equal(new.spec, allowed):
        errors.forbidden("spec", IMMUTABLE_SPEC)
    requested = claims.size(new.spec.resources.requests)
    before = claims.size(old.spec.resources.requests)
    if requested < before and requested <= claims.size(old.status.capacity):
        errors.forbidden("spec.resources.requests.storage", "field can not be less than status.capacity")
    modes = [spec.volumeMode if spec.HasField("volumeMode") else NULL for spec in (new.spec, old.spec)]
    errors.immutable("volumeMode", *modes)
    is_removed = old.spec.volumeAttributesClassName and not new.spec.volumeAttributesClassName
    if is_removed and old.status.HasField("currentVolumeAttributesClassName"):
        value = "empty string" if new.spec.HasField("volumeAttributesClassName") else "nil"
        message = f"update to {value} is forbidden when status.currentVolumeAttributesClassName is not nil"
        errors.forbidden("spec.volumeAttributesClassName", message)
