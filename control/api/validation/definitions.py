"""Validate CustomResourceDefinitions. Their OpenAPI schemas are checked in schemas.py."""

import re
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import NULL, FieldErrors
from knarr.control.api.custom.definitions import has_rules
from knarr.control.api.meta import condition_is, equal
from knarr.control.api.serialization.encode import encode
from knarr.control.api.serialization.fields import enum_of
from knarr.control.api.validation.schemas import check_schema, schema_warnings
from knarr.control.api.validation.webhooks import validate_client, validate_review_versions
from knarr.protos.k8s import apiextensions_v1_pb2 as pb
lazy from knarr.control.api.custom.cel_rules import validate_rules

COLUMN_TYPES = enum_of(pb.CustomResourceColumnDefinition, "type")
COLUMN_FORMATS = enum_of(pb.CustomResourceColumnDefinition, "format")
WARNING_BYTES_MAX, SELECTABLE_MAX = 256, 8
SELECTABLE = ("string", "boolean", "integer")
NOT_SELECTABLE = (
    "must point to a field of type string, boolean or integer. Enum string fields and strings with formats are allowed."
)
PROTECTED = (".k8s.io", ".kubernetes.io")
APPROVED = "api-approved.kubernetes.io"
NOT_APPROVED = (
    f'protected groups must have approval annotation "{APPROVED}", '
    "see https://github.com/kubernetes/enhancements/pull/1111"
)
STORED_VERSION_MISSING = (
    "missing from spec.versions; {0} was previously a storage version, and must remain in spec.versions until a "
    "storage migration ensures no data remains persisted in {0} and removes {0} from status.storedVersions"
)


def validate_definition(definition: pb.CustomResourceDefinition, errors: FieldErrors) -> None:
    """Check the names, scope, versions and conversion."""
    spec = definition.spec
    if definition.metadata.name not in ("", f"{spec.names.plural}.{spec.group}"):
        errors.invalid("metadata.name", definition.metadata.name, 'must be spec.names.plural+"."+spec.group')
    if not spec.group:
        errors.required("spec.group")
    elif problems := names.dns_subdomain(spec.group):
        errors.invalid("spec.group", spec.group, ",".join(problems))
    elif "." not in spec.group:
        errors.invalid("spec.group", spec.group, "should be a domain with at least one dot")
    is_protected = f".{spec.group}".endswith(PROTECTED)
    if is_protected and APPROVED not in definition.metadata.annotations:
        errors.required(f"metadata.annotations[{APPROVED}]", NOT_APPROVED)
    elif is_protected and not re.match(r"unapproved|\w+://[^/]", approval := definition.metadata.annotations[APPROVED]):
        message = NOT_APPROVED.replace(", see", ' with either a URL or a reason starting with "unapproved", see')
        errors.invalid(f"metadata.annotations[{APPROVED}]", approval, message)
    errors.one_of("spec.scope", spec.scope, enum_of(spec, "scope"))
    _validate_names(spec.names, errors)
    _validate_versions(definition, errors)
    if spec.preserveUnknownFields:
        message = (
            "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead"
        )
        errors.invalid("spec.preserveUnknownFields", True, message)
    _validate_conversion(spec.conversion, errors)


def _validate_conversion(conversion: pb.CustomResourceConversion, errors: FieldErrors) -> None:
    path = "spec.conversion"
    versions = conversion.webhook.conversionReviewVersions
    errors.one_of(f"{path}.strategy", conversion.strategy, enum_of(conversion, "strategy"))
    if conversion.strategy != "Webhook":
        has_client = conversion.webhook.HasField("clientConfig")
        for name, is_set in (("webhookClientConfig", has_client), ("conversionReviewVersions", bool(versions))):
            if is_set:
                errors.forbidden(f"{path}.{name}", "should not be set when strategy is not set to Webhook")
        return
    if conversion.webhook.HasField("clientConfig"):
        validate_client(conversion.webhook.clientConfig, f"{path}.webhookClientConfig", errors)
    else:
        errors.required(f"{path}.webhookClientConfig", "required when strategy is set to Webhook")
    if not versions:
        errors.required(f"{path}.conversionReviewVersions")
    else:
        validate_review_versions(versions, f"{path}.conversionReviewVersions", errors)


def _validate_names(crd_names: pb.CustomResourceDefinitionNames, errors: FieldErrors) -> None:
    for name in ("plural", "singular", "kind", "listKind"):
        value = getattr(crd_names, name)
        path = f"spec.names.{name}"
        if not value:
            errors.required(path)
        elif name in ("kind", "listKind"):
            errors.invalid_for_each(path, value, names.kind(value))
        else:
            errors.invalid_for_each(path, value, names.joined(names.dns_1035(value)))
    if crd_names.kind and crd_names.kind == crd_names.listKind:
        errors.invalid("spec.names.listKind", crd_names.listKind, "kind and listKind may not be the same")
    for name in ("shortNames", "categories"):
        for index, value in enumerate(getattr(crd_names, name)):
            errors.invalid_for_each(f"spec.names.{name}[{index}]", value, names.joined(names.dns_1035(value)))


def _validate_versions(definition: pb.CustomResourceDefinition, errors: FieldErrors) -> None:
    versions = definition.spec.versions
    version_names = [version.name for version in versions]
    path = "spec.versions"
    if len(set(version_names)) != len(version_names):
        errors.invalid(path, version_names, "must contain unique version names")
    if sum(version.storage for version in versions) != 1:
        errors.invalid(path, version_names or NULL, "must have exactly one version marked as storage version")
    for index, version in enumerate(versions):
        _validate_version(version, f"{path}[{index}]", errors)
    _validate_parts(versions, errors)
    if not definition.status.storedVersions and not any(version.storage for version in versions):
        errors.invalid("status.storedVersions", NULL, "must have at least one stored version")
    if version_names and version_names[0]:
        errors.invalid_for_each("spec.version", version_names[0], names.joined(names.dns_1035(version_names[0])))
    for index, name in enumerate(definition.status.storedVersions):
        if name not in version_names:
            errors.invalid(f"status.storedVersions[{index}]", name, STORED_VERSION_MISSING.format(name))


def _validate_version(version: pb.CustomResourceDefinitionVersion, path: str, errors: FieldErrors) -> None:
    errors.invalid_for_each(f"{path}.name", version.name, names.dns_1035(version.name))
    if version.HasField("deprecationWarning") and not version.deprecated:
        message = "can only be set for deprecated versions"
        errors.invalid(f"{path}.deprecationWarning", version.deprecationWarning, message)
    elif version.HasField("deprecationWarning"):
        text = version.deprecationWarning
        for is_violated, message in (
            (len(text.encode()) > WARNING_BYTES_MAX, f"must be <= {WARNING_BYTES_MAX} characters long"),
            (not text, "must not be an empty string"),
            (not text.isprintable(), "must only contain printable UTF-8 characters"),
        ):
            if is_violated:
                errors.invalid(f"{path}.deprecationWarning", text, message)
    if not version.schema.HasField("openAPIV3Schema"):
        errors.required(f"{path}.schema.openAPIV3Schema")


def _validate_parts(versions: Sequence[pb.CustomResourceDefinitionVersion], errors: FieldErrors) -> None:
    """Validate each CRD version's schema, subresources, printer columns and selectable fields."""
    for name, (shared, validate) in PARTS.items():
        isolated = [type(version)(**{name: getattr(version, name)}) for version in versions]
        are_equal = all(equal(other, isolated[0]) for other in isolated)
        # As in Kubernetes, a setting that is the same in all versions is reported once, directly under spec.
        for index, version in enumerate(versions[:1] if are_equal else versions):
            validate(version, f"spec.{shared}" if are_equal else f"spec.versions[{index}].{name}", errors)


def _validate_schema(version: pb.CustomResourceDefinitionVersion, path: str, errors: FieldErrors) -> None:
    if not version.schema.HasField("openAPIV3Schema"):
        return
    schema = encode(version.schema.openAPIV3Schema)
    path = f"{path}.openAPIV3Schema"
    known = len(errors.causes)
    check_schema(schema, path, errors, version.subresources.HasField("status"))
    if len(errors.causes) == known and has_rules(schema):
        validate_rules(schema, path, errors)


def _validate_subresources(version: pb.CustomResourceDefinitionVersion, path: str, errors: FieldErrors) -> None:
    if version.subresources.HasField("scale"):
        _validate_scale(version.subresources.scale, f"{path}.scale", errors)


def _validate_columns(version: pb.CustomResourceDefinitionVersion, path: str, errors: FieldErrors) -> None:
    for index, column in enumerate(version.additionalPrinterColumns):
        _validate_column(column, f"{path}[{index}]", errors)


def _validate_selectable(version: pb.CustomResourceDefinitionVersion, path: str, errors: FieldErrors) -> None:
    paths = [field.jsonPath for field in version.selectableFields]
    if len(paths) > SELECTABLE_MAX:
        errors.too_many(path, len(paths), SELECTABLE_MAX)
        return
    for index, field in enumerate(version.selectableFields):
        check_budget(index)
        at = f"{path}[{index}].jsonPath"
        if field.jsonPath in paths[:index]:
            errors.duplicate(at, field.jsonPath)
        if not field.jsonPath.startswith("."):
            errors.name(at, field.jsonPath, lambda text: [f"is an invalid path: expected [ or . but got: {text}"])
            continue
        if field.jsonPath.startswith(".metadata."):
            errors.invalid(at, field.jsonPath, "must not point to fields in metadata")
            continue
        schema = encode(version.schema.openAPIV3Schema)
        for name in field.jsonPath.split(".")[1:]:
            others = schema.get("additionalProperties")
            schema = schema.get("properties", {}).get(name, others if isinstance(others, dict) else {})
        if not schema:
            errors.invalid(at, field.jsonPath, "is an invalid path: does not refer to a valid field")
        elif schema.get("type") not in SELECTABLE:
            errors.invalid(at, field.jsonPath, NOT_SELECTABLE)


PARTS: dict[str, tuple[str, Callable[[Any, str, FieldErrors], None]]] = {
    "schema": ("validation", _validate_schema),
    "subresources": ("subresources", _validate_subresources),
    "additionalPrinterColumns": ("additionalPrinterColumns", _validate_columns),
    "selectableFields": ("selectableFields", _validate_selectable),
}
"""Maps each per-version CRD field to (top-level field name, validator).

Errors are reported under the top-level name if all versions have the same value.
"""


def _validate_path(value: str, path: str, errors: FieldErrors) -> bool:
    """Check a path such as ``.spec.replicas``. Returns whether it is valid."""
    if not value:
        errors.required(path)
    elif not value.startswith("."):
        errors.invalid(path, value, "must be a simple json path starting with .")
    return value.startswith(".")


def _validate_scale(scale: pb.CustomResourceSubresourceScale, path: str, errors: FieldErrors) -> None:
    for name, part in (("specReplicasPath", ".spec"), ("statusReplicasPath", ".status")):
        value = getattr(scale, name)
        if _validate_path(value, f"{path}.{name}", errors) and not value.startswith(f"{part}."):
            errors.invalid(f"{path}.{name}", value, f"should be a json path under {part}")
    selector = scale.labelSelectorPath
    if (
        selector
        and _validate_path(selector, f"{path}.labelSelectorPath", errors)
        and not selector.startswith((".spec.", ".status."))
    ):
        message = "should be a json path under either .spec or .status"
        errors.invalid(f"{path}.labelSelectorPath", scale.labelSelectorPath, message)


def _validate_column(column: pb.CustomResourceColumnDefinition, path: str, errors: FieldErrors) -> None:
    if not column.name:
        errors.required(f"{path}.name")
    types = f"must be one of {','.join(COLUMN_TYPES)}"
    if not column.type:
        errors.required(f"{path}.type", types)
    elif column.type not in COLUMN_TYPES:
        errors.invalid(f"{path}.type", column.type, types)
    if column.format and column.format not in COLUMN_FORMATS:
        errors.invalid(f"{path}.format", column.format, f"must be one of {','.join(COLUMN_FORMATS)}")
    _validate_path(column.jsonPath, f"{path}.JSONPath", errors)


def validate_definition_update(
    new: pb.CustomResourceDefinition, old: pb.CustomResourceDefinition, errors: FieldErrors
) -> None:
    """Forbid changes to a CRD's group and plural name, and to its scope and kind once it is established."""
    errors.immutable("spec.group", new.spec.group, old.spec.group)
    errors.immutable("spec.names.plural", new.spec.names.plural, old.spec.names.plural)
    if condition_is(old.status.conditions, "Established"):
        errors.immutable("spec.scope", new.spec.scope, old.spec.scope)
        errors.immutable("spec.names.kind", new.spec.names.kind, old.spec.names.kind)


def definition_warnings(definition: pb.CustomResourceDefinition, is_new: bool) -> Iterator[str]:
    """Yield the warnings about a CRD's schemas."""
    for version in definition.spec.versions:
        yield from schema_warnings(version.schema.openAPIV3Schema)
