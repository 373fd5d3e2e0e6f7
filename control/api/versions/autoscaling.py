"""Convert HorizontalPodAutoscalers between autoscaling/v1 and the storage version, autoscaling/v2.

The only metric in v1 is CPU utilization. Everything else that v1 cannot express is kept in annotations as JSON. Source:
kubernetes, apis/autoscaling/v1/conversion.go.
"""

from __future__ import annotations

import json
from collections.abc import MutableMapping
from typing import TYPE_CHECKING, Any

from knarr.control.api.serialization.decode import DecodeError, from_json
from knarr.control.api.serialization.encode import encode
from knarr.control.api.serialization.scalars import JSON
from knarr.protos.k8s import autoscaling_v1_pb2 as v1
from knarr.protos.k8s import autoscaling_v2_pb2 as v2

if TYPE_CHECKING:
    from knarr.control.api.kind import MessageT

PREFIX = "autoscaling.alpha.kubernetes.io/"
METRICS, CURRENT, CONDITIONS, BEHAVIOR = (
    f"{PREFIX}{name}" for name in ("metrics", "current-metrics", "conditions", "behavior")
)
SPEC, STATUS = ("minReplicas", "maxReplicas"), ("observedGeneration", "currentReplicas", "desiredReplicas")
"""The integer fields of the spec and the status that are the same in autoscaling/v1 and v2."""


def to_stored(scaler: v1.HorizontalPodAutoscaler) -> v2.HorizontalPodAutoscaler:
    """Convert to autoscaling/v2. Raises DecodeError for a malformed annotation."""
    new = v2.HorizontalPodAutoscaler(metadata=scaler.metadata)
    _copy(scaler, new)
    annotated = {name: _pop(new.metadata.annotations, name) for name in (METRICS, CURRENT, CONDITIONS, BEHAVIOR)}
    new.spec.metrics.extend(_read(_nest(metric, "target"), v2.MetricSpec) for metric in annotated[METRICS] or ())
    new.status.currentMetrics.extend(
        _read(_nest(metric, "current"), v2.MetricStatus) for metric in annotated[CURRENT] or ()
    )
    conditions = annotated[CONDITIONS] or ()
    new.status.conditions.extend(_read(condition, v2.HorizontalPodAutoscalerCondition) for condition in conditions)
    if annotated[BEHAVIOR]:
        new.spec.behavior.CopyFrom(_read(annotated[BEHAVIOR], v2.HorizontalPodAutoscalerBehavior))
    if scaler.spec.HasField("targetCPUUtilizationPercentage"):
        target = {"type": "Utilization", "averageUtilization": scaler.spec.targetCPUUtilizationPercentage}
        new.spec.metrics.add(type="Resource", resource={"name": "cpu", "target": target})
    if scaler.status.HasField("currentCPUUtilizationPercentage"):
        current = {"averageUtilization": scaler.status.currentCPUUtilizationPercentage}
        new.status.currentMetrics.add(type="Resource", resource={"name": "cpu", "current": current})
    return new


def from_stored(scaler: v2.HorizontalPodAutoscaler) -> v1.HorizontalPodAutoscaler:
    """Convert to autoscaling/v1."""
    new = v1.HorizontalPodAutoscaler(metadata=scaler.metadata)
    _copy(scaler, new)
    metrics = [*scaler.spec.metrics]
    current = [*scaler.status.currentMetrics]
    if cpu := next((metric for metric in metrics if _is_cpu_utilization(metric.resource, "target")), None):
        metrics.remove(cpu)
        new.spec.targetCPUUtilizationPercentage = cpu.resource.target.averageUtilization
    if used := next((metric for metric in current if _is_cpu_utilization(metric.resource, "current")), None):
        current.remove(used)
        new.status.currentCPUUtilizationPercentage = used.resource.current.averageUtilization
    annotated = {
        METRICS: [_flatten(encode(metric), "target") for metric in metrics],
        CURRENT: [_flatten(encode(metric), "current") for metric in current],
        CONDITIONS: [encode(condition) for condition in scaler.status.conditions],
        BEHAVIOR: encode(scaler.spec.behavior) if scaler.spec.HasField("behavior") else None,
    }
    for name, value in annotated.items():
        if value:
            new.metadata.annotations[name] = json.dumps(value, separators=(",", ":"))
        elif name in new.metadata.annotations:  # a client wrote it to the stored version, where it has no meaning
            del new.metadata.annotations[name]
    return new


def _copy(
    old: v1.HorizontalPodAutoscaler | v2.HorizontalPodAutoscaler,
    new: v1.HorizontalPodAutoscaler | v2.HorizontalPodAutoscaler,
) -> None:
    """Copy the fields that both versions have."""
    reference = old.spec.scaleTargetRef
    for name in ("kind", "name", "apiVersion"):
        if reference.HasField(name):
            setattr(new.spec.scaleTargetRef, name, getattr(reference, name))
    for part, names in (("spec", SPEC), ("status", STATUS)):
        for name in names:
            if getattr(old, part).HasField(name):
                setattr(getattr(new, part), name, getattr(getattr(old, part), name))
    if old.status.HasField("lastScaleTime"):
        new.status.lastScaleTime.CopyFrom(old.status.lastScaleTime)


def _is_cpu_utilization(resource: v2.ResourceMetricSource | v2.ResourceMetricStatus, part: str) -> bool:
    return bool(resource.name == "cpu" and getattr(resource, part).HasField("averageUtilization"))


# -- annotations -------------------------------------------------------------------------------------------------


def _pop(annotations: MutableMapping[str, str], name: str) -> Any:
    """Remove an annotation and return its parsed JSON, or None if it is missing. Invalid JSON raises DecodeError."""
    if name not in annotations:
        return None
    text = annotations.pop(name)
    try:
        return json.loads(text)
    except ValueError as err:
        raise DecodeError([(f"metadata.annotations[{name}]", f"must be JSON: {err}")]) from err


def _read(data: JSON, message: type[MessageT]) -> MessageT:
    result: MessageT = from_json(data, message, unknown=[])
    return result


def _member_paths(kind: str, part: str) -> dict[str, tuple[str, ...]]:
    """Map a metric's field names in the v1 annotation to their paths in v2. ``part`` is "target" or "current"."""
    paths = {
        "name": ("name",),
        "container": ("container",),
        "metricName": ("metric", "name"),
        "metricSelector" if kind == "external" else "selector": ("metric", "selector"),
        f"{part}Value": (part, "value"),
        f"{part}AverageUtilization": (part, "averageUtilization"),
        "averageValue" if kind == "object" else f"{part}AverageValue": (part, "averageValue"),
    }
    return {**paths, "target": ("describedObject",)} if kind == "object" else paths


def _kind_of(metric: Any) -> str:
    """Return the name of the field that holds a metric's details, such as ``containerResource``.

    Raises DecodeError if that field is missing.
    """
    type_ = str(metric.get("type", "")) if isinstance(metric, dict) else ""
    kind = type_[:1].lower() + type_[1:]
    if not kind or not isinstance(metric.get(kind), dict):
        raise DecodeError([("metadata.annotations", f"a metric needs a type, and a member of that name: {metric}")])
    return kind


def _nest(metric: Any, part: str) -> JSON:
    """Convert a metric to its autoscaling/v2 form."""
    kind = _kind_of(metric)
    result: dict[str, Any] = {part: {}}
    for name, (*outer, last) in _member_paths(kind, part).items():
        if name in metric[kind]:
            inner = result.setdefault(outer[0], {}) if outer else result
            inner[last] = metric[kind][name]
    if part == "target":
        types = {"averageUtilization": "Utilization", "averageValue": "AverageValue", "value": "Value"}
        result[part]["type"] = next((type_ for name, type_ in types.items() if name in result[part]), "")
    return {"type": metric["type"], kind: result}


def _flatten(metric: dict[str, Any], part: str) -> JSON:
    """Convert a metric to its annotation form."""
    kind = _kind_of(metric)
    result = {}
    for name, (*outer, last) in _member_paths(kind, part).items():
        inner = metric[kind].get(outer[0], {}) if outer else metric[kind]
        if last in inner:
            result[name] = inner[last]
    return {"type": metric["type"], kind: result}
