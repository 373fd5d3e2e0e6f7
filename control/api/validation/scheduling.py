"""Validation of priority classes."""

from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.pods import priorities
from knarr.control.api.validation.pod import PREEMPTION_POLICIES
from knarr.protos.k8s.scheduling_v1_pb2 import PriorityClass


def validate_priority_class(priority_class: PriorityClass, errors: FieldErrors) -> None:
    """Validate a PriorityClass.

    The ``system-`` prefix and values above one billion are reserved for built-in classes.
    """
    name = priority_class.metadata.name
    value = priority_class.value
    if name.startswith("system-"):
        known = priorities.SYSTEM.get(name)
        problem = f"{name} is not a known system priority class"
        if known is not None:
            problem = f"value of {name} PriorityClass must be {known}" if value != known else ""
        if problem:
            message = "priority class names with 'system-' prefix are reserved for system use only"
            errors.forbidden("metadata.name", f"{message}. error: {problem}")
    elif value > priorities.USER_MAX:
        detail = f"maximum allowed value of a user defined priority is {priorities.USER_MAX}"
        errors.forbidden("value", detail)
    errors.one_of("preemptionPolicy", priority_class.preemptionPolicy, PREEMPTION_POLICIES, in_order=True)


def validate_priority_class_update(new: PriorityClass, old: PriorityClass, errors: FieldErrors) -> None:
    """Forbid changes to the value and the preemption policy, because both are copied into existing pods."""
    if new.value != old.value:
        errors.forbidden("value", "may not be changed in an update.")
    errors.immutable("preemptionPolicy", new.preemptionPolicy, old.preemptionPolicy)
