"""Validation of ConfigMaps, Secrets and ServiceAccounts."""

import json
from collections.abc import Mapping

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.protos.k8s import core_v1_pb2 as core

SIZE_MAX = 1 << 20

REQUIRED_KEYS = {
    "kubernetes.io/tls": ("tls.crt", "tls.key"),
    "kubernetes.io/dockerconfigjson": (".dockerconfigjson",),
    "kubernetes.io/dockercfg": (".dockercfg",),
}
"""The data keys that certain Secret types require."""
JSON_KEYS = (".dockerconfigjson", ".dockercfg")
LOGIN = ("username", "password")
"""The keys of a basic-auth Secret, which must contain at least one of them."""


def validate_config_map(config: core.ConfigMap, errors: FieldErrors) -> None:
    """Check that a ConfigMap's keys are valid and unique, and that its values total at most 1 MiB."""
    for key in sorted(config.data):
        errors.invalid_for_each(f"data[{key}]", key, names.config_key(key))
        if key in config.binaryData:
            errors.invalid(f"data[{key}]", key, "duplicate of key present in binaryData")
    for key in sorted(config.binaryData):
        errors.invalid_for_each(f"binaryData[{key}]", key, names.config_key(key))
    if sum(len(value.encode()) for value in config.data.values()) + _size(config.binaryData) > SIZE_MAX:
        errors.too_long("", SIZE_MAX)


def validate_secret(secret: core.Secret, errors: FieldErrors) -> None:
    """Check that a Secret has valid keys, the entries that its type requires, and at most 1 MiB of data."""
    for key in sorted(secret.data):
        errors.invalid_for_each(f"data[{key}]", key, names.config_key(key))
    if _size(secret.data) > SIZE_MAX:
        errors.too_long("data", SIZE_MAX)
    for key in REQUIRED_KEYS.get(secret.type, ()):
        if key not in secret.data:
            errors.required(f"data[{key}]")
        elif key in JSON_KEYS and not _is_object(secret.data[key]):
            errors.invalid(f"data[{key}]", "<secret contents redacted>", "must be a JSON object")
    if secret.type == "kubernetes.io/ssh-auth" and not secret.data.get("ssh-privatekey"):
        errors.required("data[ssh-privatekey]")
    if secret.type == "kubernetes.io/basic-auth" and not any(key in secret.data for key in LOGIN):
        for key in LOGIN:
            errors.required(f"data[{key}]")
    if secret.type == "kubernetes.io/service-account-token":
        name = "kubernetes.io/service-account.name"
        if not secret.metadata.annotations.get(name):
            errors.required(f"metadata.annotations[{name}]")


def _is_object(data: bytes) -> bool:
    try:
        return isinstance(json.loads(data), dict | type(None))
    except ValueError:
        return False


def _size(data: Mapping[str, str] | Mapping[str, bytes]) -> int:
    return sum(map(len, data.values()))


def validate_service_account(account: core.ServiceAccount, errors: FieldErrors) -> None:
    """Do nothing, because only a ServiceAccount's metadata needs validation."""


def validate_immutable_update(
    new: core.ConfigMap | core.Secret, old: core.ConfigMap | core.Secret, errors: FieldErrors
) -> None:
    """Forbid changing the data of an immutable ConfigMap or Secret, or making the object mutable again."""
    if not old.immutable:
        return
    if not new.immutable:
        errors.forbidden("immutable", "field is immutable when `immutable` is set")
    for name in ("data", "binaryData"):
        if name in old.DESCRIPTOR.fields_by_name and getattr(new, name) != getattr(old, name):
            errors.forbidden(name, "field is immutable when `immutable` is set")


def validate_secret_update(new: core.Secret, old: core.Secret, errors: FieldErrors) -> None:
    """Forbid changing a Secret's type, or the data of an immutable Secret."""
    errors.immutable("type", new.type, old.type)
    validate_immutable_update(new, old, errors)
