"""Validation of objects inside custom objects (``x-kubernetes-embedded-resource``)."""

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.serialization.decode import DecodeError, from_json
from knarr.control.api.serialization.scalars import JSON
from knarr.control.api.validation.objectmeta import validate_common_meta
from knarr.protos.k8s.meta_v1_pb2 import ObjectMeta


def validate_embedded(obj: dict[str, JSON], path: str, errors: FieldErrors) -> None:
    """Check the apiVersion, the kind and the metadata. The object does not need a name."""
    prefix = f"{path}." if path else ""
    for field, rule in (("apiVersion", names.group_version), ("kind", names.kind)):
        value = obj.get(field)
        if field not in obj:
            errors.required(prefix + field)
        elif not isinstance(value, str):
            errors.invalid(prefix + field, value, "must be a string")
        else:
            errors.invalid_for_each(prefix + field, value, rule(value) if value else ["must not be empty"])
    if obj.get("metadata") is not None:
        _validate_metadata(obj["metadata"], f"{prefix}metadata", errors)


def _validate_metadata(data: JSON, path: str, errors: FieldErrors) -> None:
    try:
        meta = from_json(data, ObjectMeta, unknown=[])
    except DecodeError as err:
        errors.invalid(path, data, str(err))
        return
    for field in ("generateName", "name", "namespace"):
        if value := getattr(meta, field):
            errors.name(f"{path}.{field}", value, names.dns_label if field == "namespace" else names.path_segment)
    validate_common_meta(meta, path, errors)
