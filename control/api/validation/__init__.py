"""Validate objects and report every invalid field. Defaults must be applied first.

``validate`` checks a single object, and ``validate_update`` also checks that immutable fields do not change. Each group
of kinds has its own module, and objectmeta.py checks the metadata of all kinds.
"""

from collections.abc import Callable
from functools import reduce
from typing import TYPE_CHECKING, Any

from knarr.control.api.checks.field_errors import NULL, ROOT, FieldErrors
from knarr.control.api.custom.correlation import ABSENT, old_member
from knarr.control.api.errors import Cause
from knarr.control.api.kind import Custom, Kind, load
from knarr.control.api.kinds import by_message
from knarr.control.api.serialization.encode import to_json
from knarr.control.api.serialization.scalars import JSON, MAX_INT32
from knarr.control.api.validation.cluster import validate_finalize_update
from knarr.control.api.validation.custom import check, check_part
from knarr.control.api.validation.objectmeta import validate_meta, validate_meta_update
from knarr.control.api.validation.podupdates import validate_ephemeral_update as validate_ephemeral_update_of
from knarr.control.api.validation.resize import validate_resize
lazy from knarr.control.api.custom.cel_rules import check_rules

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject
    from knarr.protos.k8s import core_v1_pb2 as core

DUPLICATE = "FieldValueDuplicate"
BLOCKING = tuple(f"FieldValue{name}" for name in ("NotSupported", "Required", "TooLong", "TooMany", "TypeInvalid"))
"""The schema errors that prevent CEL rules from running, because the rules assume valid types and sizes."""
ONLY_CHECKED_ON_CREATE = {
    "ControllerRevision": ("data",),
    "CustomResourceDefinition": ("metadata.name",),
    "PriorityClass": ("preemptionPolicy",),
    "ResourceClaim": ("spec",),
    "ServiceCIDR": ("spec",),
    "StatefulSet": ("spec.volumeClaimTemplates", "spec.serviceName"),
}
"""Immutable fields, by kind, whose content is validated only on creation. An update only checks for changes."""
RULES_SKIPPED = (
    "some validation rules were not checked because the object was invalid; "
    "correct the existing errors to complete validation"
)


def validate(obj: ApiObject, kind: Kind | None = None) -> list[Cause]:
    """Return all validation errors of ``obj``. If ``kind`` is omitted, it is looked up from the object's type."""
    kind = kind or by_message(obj)
    errors = FieldErrors()
    validate_meta(obj.metadata, kind, errors)
    load(kind.validation)(obj, errors)
    if kind.custom:
        _check_custom(kind.custom, obj, None, errors)
    return errors.causes


def validate_new(obj: ApiObject, kind: Kind) -> list[Cause]:
    """Return all validation errors of a new object, including violations of the rules that apply only on creation."""
    errors = FieldErrors()
    load(kind.create_validation)(obj, errors)
    return validate(obj, kind) + errors.causes


def validate_update(new: ApiObject, old: ApiObject, kind: Kind | None = None) -> list[Cause]:
    """Return all validation errors for replacing ``old`` with ``new``.

    Errors that ``old`` also has are ignored, because ``old`` may have been stored before the rule existed.
    """
    kind = kind or by_message(new)
    if kind.custom:
        return _validate_custom_update(new, old, kind, kind.custom).causes
    errors = FieldErrors()
    validate_meta_update(new.metadata, old.metadata, errors)
    all_causes = validate(new, kind)
    known = {*map(_without_version, validate(old, kind) if all_causes else ())}
    immutable = ONLY_CHECKED_ON_CREATE.get(kind.native, ())
    errors.causes += [
        cause for cause in all_causes if _without_version(cause) not in known and not cause.field.startswith(immutable)
    ]
    load(kind.update_validation)(new, old, errors)
    return errors.causes


def _without_version(cause: Cause) -> tuple[str, str]:
    """Return a key for comparing errors that ignores the CRD version's index, which shifts when a version is added."""
    return cause.field.rpartition(".openAPIV3Schema")[2], cause.message


def _validate_custom_update(
    new: ApiObject, old: ApiObject, kind: Kind, custom: Custom, only_status: bool = False
) -> FieldErrors:
    errors = FieldErrors()
    validate_meta_update(new.metadata, old.metadata, errors)
    validate_meta(new.metadata, kind, errors)
    _check_custom(custom, new, old, errors, only_status)
    return errors


def validate_part(
    new: Any, old: Any, kind: Kind, subresource: str, warn: Callable[[str], None] = lambda text: None
) -> list[Cause]:
    """Return all validation errors for an update through ``subresource``, which is "" for the main resource.

    ``warn`` is called for each rule that an unchanged value of a custom object violates.
    """
    if kind.custom:
        errors = _validate_custom_update(new, old, kind, kind.custom, only_status=subresource == "status")
        for cause in errors.tolerated.causes:
            warn(f"{cause.field}: {cause.message}")
        return errors.causes
    if not subresource or kind.status_is_checked:
        return validate_update(new, old, kind)
    if subresource == "status":
        return _validate_status(new, old, kind)
    if subresource == "ephemeralcontainers":
        return validate_ephemeral_update(new, old)
    if subresource == "resize":
        return validate_resize_update(new, old)
    errors = FieldErrors()
    if subresource == "finalize":
        validate_finalize_update(new, errors)
    return errors.causes


def _validate_status(new: ApiObject, old: ApiObject, kind: Kind) -> list[Cause]:
    """Return all errors in the status and metadata of ``new``. Metadata errors that ``old`` also has are allowed."""
    errors = FieldErrors()
    known = FieldErrors()
    validate_meta(new.metadata, kind, errors)
    if errors.causes:
        validate_meta(old.metadata, kind, known)
        errors.causes = [cause for cause in errors.causes if cause not in known.causes]
    load(kind.status_validation)(new, old, errors)
    return errors.causes


def _check_custom(
    custom: Custom, new: ApiObject, old: ApiObject | None, errors: FieldErrors, only_status: bool = False
) -> None:
    """Check a custom object against its schema, then against the schema's CEL rules.

    Values that ``old`` also has may be invalid, because ``old`` may have been stored under another schema.
    """
    data = to_json(new)
    before = None if old is None else to_json(old)
    causes = _schema_errors(data, custom.schema, only_status)
    if causes and before is not None:
        causes = _schema_errors(data, custom.schema, only_status, before)
        if any(cause.reason == DUPLICATE for cause in _schema_errors(before, custom.schema)):
            causes = [cause for cause in causes if cause.reason != DUPLICATE]
    errors.causes += causes
    if custom.version.subresources.HasField("scale"):
        _check_scale(custom, data, before, errors)
    if not custom.has_rules:
        return
    if any(cause.reason in BLOCKING for cause in errors.causes):
        errors.invalid(ROOT, NULL, RULES_SKIPPED)
    else:
        check_rules(data, before, custom.schema, errors)


def _schema_errors(data: JSON, schema: dict[str, Any], only_status: bool = False, old: JSON = ABSENT) -> list[Cause]:
    errors = FieldErrors()
    if not only_status:
        check(data, schema, "", errors, old)
    elif "status" in data:
        check_part(
            data["status"], schema.get("properties", {}).get("status", {}), "status", errors, old_member(old, "status")
        )
    return errors.causes


def _check_scale(custom: Custom, new: JSON, old: JSON, errors: FieldErrors) -> None:
    """Check that changed replica counts are non-negative 32-bit integers, as the scale subresource requires."""
    scale = custom.version.subresources.scale
    for path in (scale.specReplicasPath, scale.statusReplicasPath):
        count, before = (reduce(old_member, path.split(".")[1:], data) for data in (new, old))
        if count in (ABSENT, None, before):
            continue
        if type(count) is not int:
            errors.invalid(path, 0, f"{path} accessor error: {count} is not of the type int64")
        elif count < 0:
            errors.invalid(path, count, "should be a non-negative integer")
        elif count > MAX_INT32:
            errors.invalid(path, count, f"should be less than or equal to {MAX_INT32}")


def validate_ephemeral_update(new: core.Pod, old: core.Pod) -> list[Cause]:
    """Return all errors in the ephemeral containers that ``new`` adds to the pod ``old``."""
    errors = FieldErrors()
    validate_ephemeral_update_of(new, old, errors)
    known = validate(old)
    return [cause for cause in validate(new) if cause not in known] + errors.causes


def validate_resize_update(new: core.Pod, old: core.Pod) -> list[Cause]:
    """Return all validation errors for an in-place resize of the pod ``old`` to the resources in ``new``."""
    errors = FieldErrors()
    validate_resize(new, old, errors)
    known = validate(old)
    return errors.causes + [cause for cause in validate(new) if cause not in known]


__all__ = [
    "FieldErrors",
    "validate",
    "validate_ephemeral_update",
    "validate_new",
    "validate_part",
    "validate_resize_update",
    "validate_update",
]
