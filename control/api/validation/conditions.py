"""Validation of the conditions in a status."""

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.serialization.fields import enum_of
from knarr.protos.k8s.meta_v1_pb2 import Condition

if TYPE_CHECKING:
    from knarr.protos.k8s.apiregistration_v1_pb2 import APIService
    from knarr.protos.k8s.flowcontrol_v1_pb2 import (
        FlowSchema,
        FlowSchemaCondition,
        PriorityLevelConfiguration,
        PriorityLevelConfigurationCondition,
    )

STATUSES = enum_of(Condition, "status")
REASON_MAX = 1 << 10
MESSAGE_MAX = 32 << 10
REASON = "[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?"
REASON_RULE = names.regex_error(
    "a condition reason must start with alphabetic character, optionally followed by a string of alphanumeric "
    "characters or '_,:', and must end with an alphanumeric character or '_'",
    REASON,
    "my_name",
    "MY_NAME",
    "MyName",
    "ReasonA,ReasonB",
    "ReasonA:ReasonB",
)


def validate_conditions(conditions: Sequence[Condition], errors: FieldErrors, path: str = "status.conditions") -> None:
    """Check standard conditions (``metav1.Condition``). Types must be unique."""
    seen: set[str] = set()
    for index, condition in enumerate(conditions):
        at = f"{path}[{index}]"
        if condition.type in seen:
            errors.duplicate(at, condition.type)
        seen.add(condition.type)
        _validate_condition(condition, at, errors)


def _validate_condition(condition: Condition, path: str, errors: FieldErrors) -> None:
    errors.name(f"{path}.type", condition.type, names.qualified, "is required")
    errors.one_of(f"{path}.status", condition.status, STATUSES)
    if condition.observedGeneration < 0:
        message = "must be greater than or equal to zero"
        errors.invalid(f"{path}.observedGeneration", condition.observedGeneration, message)
    if not condition.HasField("lastTransitionTime"):
        errors.required(f"{path}.lastTransitionTime")
    if not condition.reason:
        errors.required(f"{path}.reason")
    elif not re.fullmatch(REASON, condition.reason):
        errors.invalid(f"{path}.reason", condition.reason, REASON_RULE)
    for name, max_bytes in (("reason", REASON_MAX), ("message", MESSAGE_MAX)):
        if len(getattr(condition, name).encode()) > max_bytes:
            errors.too_long(f"{path}.{name}", max_bytes)


def validate_named_conditions(
    new: FlowSchema | PriorityLevelConfiguration, old: FlowSchema | PriorityLevelConfiguration, errors: FieldErrors
) -> None:
    """Check that each condition of a FlowSchema or PriorityLevelConfiguration has a unique, non-empty type."""
    seen: set[str] = set()
    conditions: Sequence[FlowSchemaCondition | PriorityLevelConfigurationCondition] = new.status.conditions
    for index, condition in enumerate(conditions):
        path = f"status.conditions[{index}].type"
        if condition.type in seen:
            errors.duplicate(path, condition.type)
        seen.add(condition.type)
        if not condition.type:
            errors.required(path)


def validate_condition_statuses(new: APIService, old: APIService, errors: FieldErrors) -> None:
    """Check that the status of each APIService condition is True, False or Unknown."""
    for index, condition in enumerate(new.status.conditions):
        if condition.status not in STATUSES:
            errors.not_supported(f"status.conditions[{index}].status", condition.status, STATUSES)
