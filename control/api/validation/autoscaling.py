"""Validation of HorizontalPodAutoscalers. Source: the API reference."""

from typing import Any

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.formats.quantity import QuantityError, parse
from knarr.control.api.serialization.fields import enum_of
from knarr.control.api.validation.references import validate_object_reference
from knarr.control.api.validation.resources import validate_resource
from knarr.protos.k8s import autoscaling_v2_pb2 as autoscaling

METRICS = {
    "Object": "object",
    "External": "external",
    "Pods": "pods",
    "Resource": "resource",
    "ContainerResource": "containerResource",
}
"""Maps each metric type to its field name, in the order in which Kubernetes checks the fields."""
TARGETS = enum_of(autoscaling.MetricTarget, "type")
WINDOW_S_MAX, PERIOD_S_MAX = 3600, 1800


def validate_autoscaler(scaler: autoscaling.HorizontalPodAutoscaler, errors: FieldErrors) -> None:
    """Check the scale target, the replica limits, the metrics and the scaling behavior."""
    spec = scaler.spec
    errors.at_least("spec.minReplicas", spec.minReplicas, 0)
    if not spec.maxReplicas:
        errors.required("spec.maxReplicas")
    else:
        errors.at_least("spec.maxReplicas", spec.maxReplicas, 1)
    if spec.maxReplicas < spec.minReplicas:
        errors.invalid("spec.maxReplicas", spec.maxReplicas, "must be greater than or equal to `minReplicas`")
    _validate_reference(spec.scaleTargetRef, "spec.scaleTargetRef", errors)
    target = spec.scaleTargetRef
    if target.kind != "ReplicationController" and not target.apiVersion.rpartition("/")[0]:
        errors.invalid("spec.scaleTargetRef.apiVersion", target.apiVersion, "apiVersion must specify API group")
    for index, metric in enumerate(spec.metrics):
        _validate_metric(metric, f"spec.metrics[{index}]", errors)
    if not spec.minReplicas and not any(metric.type in ("Object", "External") for metric in spec.metrics):
        message = "must specify at least one Object or External metric to support scaling to zero replicas"
        errors.forbidden("spec.metrics", message)
    for name in ("scaleUp", "scaleDown"):
        if spec.behavior.HasField(name):
            _validate_scaling(getattr(spec.behavior, name), f"spec.behavior.{name}", errors)


def _validate_reference(reference: autoscaling.CrossVersionObjectReference, path: str, errors: FieldErrors) -> None:
    validate_object_reference(reference, path, errors)
    version = reference.apiVersion
    errors.invalid_for_each(f"{path}.apiVersion", version, names.group_version(version))


def _validate_metric(metric: autoscaling.MetricSpec, path: str, errors: FieldErrors) -> None:
    if not metric.type:
        errors.required(f"{path}.type", "must specify a metric source type")
    if metric.type not in METRICS:
        errors.not_supported(f"{path}.type", metric.type, METRICS)
    present = [name for name in METRICS.values() if metric.HasField(name)]
    for name in present[:1]:
        _validate_source(name, getattr(metric, name), f"{path}.{name}", errors)
    expected = METRICS.get(metric.type, "")
    if expected and expected not in present:
        errors.required(f"{path}.{expected}", "must populate information for the given metric source")
    if not expected:
        errors.not_supported(f"{path}.type", metric.type, METRICS)
    if len(present) != 1:
        for name in present:
            if name != expected:
                errors.forbidden(f"{path}.{name}", "must populate the given metric source only")


def _validate_source(name: str, source: Any, path: str, errors: FieldErrors) -> None:
    target = source.target
    if name == "object":
        _validate_reference(source.describedObject, f"{path}.describedObject", errors)
    if name in ("object", "external", "pods"):
        metric = source.metric.name
        if not metric:
            errors.required(f"{path}.metric.name", "must specify a metric name")
        else:
            errors.invalid_for_each(f"{path}.metric.name", metric, names.path_segment(metric))
    elif not source.name:
        errors.required(f"{path}.name", "must specify a resource name")
    if name == "containerResource":
        _validate_container(source, path, errors)
    _validate_target(target, f"{path}.target", errors)
    _validate_target_values(name, target, f"{path}.target", errors)


def _validate_container(source: autoscaling.ContainerResourceMetricSource, path: str, errors: FieldErrors) -> None:
    if source.name:
        validate_resource(source.name, f"{path}.name", "for containers", errors)
    if not source.container:
        errors.required(f"{path}.container", "must specify a container")
    else:
        errors.invalid_for_each(f"{path}.container", source.container, names.dns_label(source.container))


def _validate_target(target: autoscaling.MetricTarget, path: str, errors: FieldErrors) -> None:
    if not target.type:
        errors.required(f"{path}.type", "must specify a metric target type")
    if target.type not in TARGETS:
        errors.invalid(f"{path}.type", target.type, "must be either Utilization, Value, or AverageValue")
    for name in ("value", "averageValue"):
        if target.HasField(name) and not _is_positive(getattr(target, name).string):
            errors.invalid(f"{path}.{name}", getattr(target, name), "must be positive")
    if target.HasField("averageUtilization") and target.averageUtilization < 1:
        errors.invalid(f"{path}.averageUtilization", target.averageUtilization, "must be greater than 0")


def _validate_target_values(name: str, target: autoscaling.MetricTarget, path: str, errors: FieldErrors) -> None:
    """Check that a metric's target sets the value fields that suit the metric's type."""
    value, average, utilization = map(target.HasField, ("value", "averageValue", "averageUtilization"))
    if name == "pods" and not average:
        errors.required(f"{path}.averageValue", "must specify a positive target averageValue")
    if name in ("object", "external") and not value and not average:
        choices = "value or averageValue" if name == "object" else "value for metric or a per-pod target"
        errors.required(f"{path}.averageValue", f"must set either a target {choices}")
    if name == "external" and value and average:
        errors.forbidden(f"{path}.value", "may not set both a target value for metric and a per-pod target")
    if name in ("resource", "containerResource"):
        if not utilization and not average:
            errors.required(f"{path}.averageUtilization", "must set either a target raw value or a target utilization")
        if utilization and average:
            errors.forbidden(f"{path}.averageValue", "may not set both a target raw value and a target utilization")


def _is_positive(text: str) -> bool:
    try:
        return parse(text) > 0
    except QuantityError:
        return False


def _validate_scaling(rules: autoscaling.HPAScalingRules, path: str, errors: FieldErrors) -> None:
    window_s = rules.stabilizationWindowSeconds
    if window_s < 0:
        errors.invalid(f"{path}.stabilizationWindowSeconds", window_s, "must be greater than or equal to zero")
    if window_s > WINDOW_S_MAX:
        message = f"must be less than or equal to {WINDOW_S_MAX}"
        errors.invalid(f"{path}.stabilizationWindowSeconds", window_s, message)
    errors.enum(path, rules, "selectPolicy")
    if not rules.policies:
        errors.required(f"{path}.policies", "must specify at least one Policy")
    for index, policy in enumerate(rules.policies):
        at = f"{path}.policies[{index}]"
        errors.enum(at, policy, "type")
        for name in ("value", "periodSeconds"):
            if getattr(policy, name) <= 0:
                errors.invalid(f"{at}.{name}", getattr(policy, name), "must be greater than zero")
        if policy.periodSeconds > PERIOD_S_MAX:
            errors.invalid(f"{at}.periodSeconds", policy.periodSeconds, f"must be less than or equal to {PERIOD_S_MAX}")
    if rules.tolerance.string.startswith("-"):
        errors.invalid(f"{path}.tolerance", rules.tolerance.string, "must be greater than or equal to 0")
