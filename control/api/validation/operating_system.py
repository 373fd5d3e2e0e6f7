"""Validation of the fields of a pod that depend on ``spec.os``."""

from typing import Any

from control.api.checks.field_errors import FieldErrors
from control.api.validation.containers import all_containers
from protos.k8s import core_v1_pb2 as core

WINDOWS_SECURITY = ("windowsOptions", "runAsNonRoot")
"""The only fields of a security context that apply to Windows."""


def validate_for_system(spec: core.PodSpec, path: str, errors: FieldErrors) -> None:
    """A pod that names its operating system cannot have the settings of the other one."""
    owners: list[tuple[str, Any]] = [(path, spec), *all_containers(spec, path)]
    for at, owner in owners:
        for field, _ in owner.securityContext.ListFields():
            if spec.os.name == "linux" and field.name == "windowsOptions":
                errors.forbidden(f"{at}.securityContext.{field.name}", "windows options cannot be set for a linux pod")
            elif spec.os.name == "windows" and field.name not in WINDOWS_SECURITY:
                errors.forbidden(f"{at}.securityContext.{field.name}", "cannot be set for a windows pod")
    for name in ("hostUsers", "hostPID", "hostIPC", "shareProcessNamespace"):
        if spec.os.name == "windows" and spec.HasField(name):
            errors.forbidden(f"{path}.{name}", "cannot be set for a windows pod")
