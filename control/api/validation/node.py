"""Validation of runtime classes."""

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.meta import equal
from knarr.control.api.validation.objectmeta import validate_labels
from knarr.control.api.validation.placement import validate_tolerations
from knarr.control.api.validation.resources import validate_requirements
from knarr.protos.k8s.core_v1_pb2 import ResourceRequirements
from knarr.protos.k8s.node_v1_pb2 import RuntimeClass


def validate_runtime_class(class_: RuntimeClass, errors: FieldErrors) -> None:
    """Check the handler name, the pod overhead and the scheduling constraints."""
    errors.name("handler", class_.handler, names.short_name)
    validate_requirements(ResourceRequirements(limits=class_.overhead.podFixed), "overhead", errors)
    validate_labels(class_.scheduling.nodeSelector, "scheduling.nodeSelector", errors)
    validate_tolerations(class_.scheduling.tolerations, "scheduling.tolerations", errors)
    for index, toleration in enumerate(class_.scheduling.tolerations):
        check_budget(index)
        if any(equal(toleration, other) for other in class_.scheduling.tolerations[:index]):
            errors.duplicate(f"scheduling.tolerations[{index}]", toleration)


def validate_runtime_class_update(new: RuntimeClass, old: RuntimeClass, errors: FieldErrors) -> None:
    """Forbid changes to a RuntimeClass's handler, because existing pods use that handler."""
    errors.unchanged("handler", new.handler, old.handler)
