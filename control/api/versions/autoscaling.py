"""Convert HorizontalPodAutoscalers between autoscaling/v1 and the storage version, autoscaling/v2.

The only metric in v1 is CPU utilization. Everything else that v1 cannot express is kept in annotations as JSON. Source:
kubernetes, apis/autoscaling/v1/conversion.go.
"""

import json
from collections.abc import Iterator, MutableMapping
from typing import TYPE_CHECKING, Any

from knarr.control.api.serialization.decode import DecodeError, from_json
from knarr.control.api.serialization.encode import encode
from knarr.control.api.serialization.fields import fields_of
from knarr.control.api.serialization.parsing import parse_json
from knarr.control.api.serialization.scalars import JSON, describe
from knarr.protos.k8s import autoscaling_v1_pb2 as v1
from knarr.protos.k8s import autoscaling_v2_pb2 as v2

if TYPE_CHECKING:
    from knarr.control.api.kind import MessageLike

PREFIX = "autoscaling.alpha.kubernetes.io/"
METRICS, CURRENT, CONDITIONS, BEHAVIOR = (
    f"{PREFIX}{name}" for name in ("metrics", "current-metrics", "conditions", "behavior")
)
SPEC, STATUS = ("minReplicas", "maxReplicas"), ("observedGeneration", "currentReplicas", "desiredReplicas")
"""The integer fields of the spec and the status that are the same in autoscaling/v1 and v2."""
MEMBERS = {
    "target": {
        "object": "target metricName targetValue! selector averageValue",
        "pods": "metricName targetAverageValue! selector",
        "resource": "name targetAverageUtilization targetAverageValue",
        "containerResource": "name targetAverageUtilization targetAverageValue container",
        "external": "metricName metricSelector targetValue targetAverageValue",
    },
    "current": {
        "object": "target metricName currentValue! selector averageValue",
        "pods": "metricName currentAverageValue! selector",
        "resource": "name currentAverageUtilization currentAverageValue!",
        "containerResource": "name currentAverageUtilization currentAverageValue! container",
        "external": "metricName metricSelector currentValue! currentAverageValue",
    },
}
"""The fields of each metric source in a v1 annotation. A trailing "!" marks a quantity that defaults to "0"."""


def to_stored(scaler: v1.HorizontalPodAutoscaler) -> v2.HorizontalPodAutoscaler:
    """Convert to autoscaling/v2. Raises DecodeError for a malformed annotation."""
    new = v2.HorizontalPodAutoscaler(metadata=scaler.metadata)
    _copy(scaler, new)
    annotations = new.metadata.annotations
    for metric in _pop(annotations, METRICS, list):
        new.spec.metrics.append(_read_target(metric))
    for metric in _pop(annotations, CURRENT, list):
        new.status.currentMetrics.append(_read(_nest(metric, "current"), v2.MetricStatus))
    for condition in _pop(annotations, CONDITIONS, list):
        new.status.conditions.append(_read(condition, v2.HorizontalPodAutoscalerCondition))
    behavior = _read(_with_json_names(_pop(annotations, BEHAVIOR, dict)), v2.HorizontalPodAutoscalerBehavior)
    if behavior.ListFields():
        new.spec.behavior.CopyFrom(behavior)
    if scaler.spec.HasField("targetCPUUtilizationPercentage"):
        target = {"type": "Utilization", "averageUtilization": scaler.spec.targetCPUUtilizationPercentage}
        new.spec.metrics.add(type="Resource", resource={"name": "cpu", "target": target})
    if scaler.status.HasField("currentCPUUtilizationPercentage") and not new.status.currentMetrics:
        current = {"averageUtilization": scaler.status.currentCPUUtilizationPercentage}
        new.status.currentMetrics.add(type="Resource", resource={"name": "cpu", "current": current})
    return new


def from_stored(scaler: v2.HorizontalPodAutoscaler) -> v1.HorizontalPodAutoscaler:
    """Convert to autoscaling/v1. This must never fail, because one unconvertible object would break every list."""
    new = v1.HorizontalPodAutoscaler(metadata=scaler.metadata)
    _copy(scaler, new)
    metrics = [*scaler.spec.metrics]
    if cpu := next((metric for metric in metrics if _is_cpu_utilization(metric, "target")), None):
        metrics.remove(cpu)
        new.spec.targetCPUUtilizationPercentage = cpu.resource.target.averageUtilization
    for used in scaler.status.currentMetrics:
        if _is_cpu_utilization(used, "current"):
            new.status.currentCPUUtilizationPercentage = used.resource.current.averageUtilization
    annotated = {
        METRICS: [_flatten(encode(metric), "target") for metric in metrics],
        CURRENT: [_flatten(encode(metric), "current") for metric in scaler.status.currentMetrics],
        CONDITIONS: [encode(condition) for condition in scaler.status.conditions],
        BEHAVIOR: _with_go_names(scaler.spec.behavior) if scaler.spec.HasField("behavior") else None,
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


def _is_cpu_utilization(metric: v2.MetricSpec | v2.MetricStatus, part: str) -> bool:
    is_cpu = metric.type == "Resource" and metric.resource.name == "cpu"
    return is_cpu and bool(getattr(metric.resource, part).HasField("averageUtilization"))


# -- annotations -------------------------------------------------------------------------------------------------


def _pop(annotations: MutableMapping[str, str], name: str, expected: type) -> Any:
    """Remove an annotation and return its parsed JSON, or an empty ``expected`` if it is absent. Raises DecodeError."""
    if name not in annotations:
        return expected()
    path = f"metadata.annotations[{name}]"
    try:
        value = parse_json(annotations.pop(name), duplicates=[]) or expected()
    except DecodeError as err:
        raise DecodeError([(path, str(err))]) from err
    if not isinstance(value, expected):
        raise DecodeError([(path, f"expected {describe(expected())}, got {describe(value)}")])
    return value


def _read[MessageT: MessageLike](data: JSON, message: type[MessageT]) -> MessageT:
    result: MessageT = from_json(data, message, unknown=[])
    return result


def _with_go_names(message: Any) -> JSON:
    """Encode a scaling behavior as Kubernetes does, with capitalized names and with null for unset fields."""
    data = encode(message)
    result = {}
    for field in fields_of(message.DESCRIPTOR).ordered:
        value = data.get(field.json)
        if isinstance(value, dict):
            value = _with_go_names(getattr(message, field.name))
        elif isinstance(value, list):
            value = [_with_go_names(item) for item in getattr(message, field.name)]
        result[field.json[0].upper() + field.json[1:]] = value
    return result


def _with_json_names(data: JSON) -> JSON:
    """Start every field name with a lowercase letter. Kubernetes reads a scaling behavior in either spelling."""
    if isinstance(data, dict):
        return {_lower_first(name): _with_json_names(value) for name, value in data.items()}
    return [_with_json_names(item) for item in data] if isinstance(data, list) else data


def _lower_first(name: str) -> str:
    return name[:1].lower() + name[1:]


def _members(source: str, part: str) -> Iterator[tuple[str, tuple[str, ...], str | None]]:
    """Yield each field of a metric source as (name in v1, path in v2, default). ``part`` is "target" or "current"."""
    paths = {
        "target": ("describedObject",),
        "metricName": ("metric", "name"),
        "metricSelector" if source == "external" else "selector": ("metric", "selector"),
        f"{part}Value": (part, "value"),
        f"{part}AverageUtilization": (part, "averageUtilization"),
        "averageValue" if source == "object" else f"{part}AverageValue": (part, "averageValue"),
    }
    for member in MEMBERS[part][source].split():
        name = member.removesuffix("!")
        yield name, paths.get(name, (name,)), "0" if member.endswith("!") else None


def _read_target(data: JSON) -> v2.MetricSpec:
    """Decode a metric of the spec, and derive the type of its target, which v1 does not record."""
    metric = _read(_nest(data, "target"), v2.MetricSpec)
    source: Any = _lower_first(metric.type)
    if source not in MEMBERS["target"] or not metric.HasField(source):
        raise DecodeError([("metadata.annotations", f"a metric needs a type, and a member of that name: {data}")])
    target = getattr(metric, source).target
    types = {"averageUtilization": "Utilization", "averageValue": "AverageValue", "value": "Value"}
    target.type = next((type_ for name, type_ in types.items() if target.HasField(name)), "")
    if source == "object" and target.HasField("averageValue") and target.value.string == "0":
        target.ClearField("value")  # v1 cannot omit this field, and zero would be invalid
    return metric


def _nest(metric: JSON, part: str) -> JSON:
    """Convert a metric to its autoscaling/v2 form. Values of the wrong type are left for the decoder to report."""
    if not isinstance(metric, dict):
        return metric
    result = dict(metric)
    for source in MEMBERS[part]:
        if isinstance(metric.get(source), dict):
            nested = result[source] = {}
            for name, (*outer, last), default in _members(source, part):
                inner = nested.setdefault(outer[0], {}) if outer else nested
                inner[last] = metric[source].get(name, default)
    return result


def _flatten(metric: JSON, part: str) -> JSON:
    """Convert an autoscaling/v2 metric to the form that is used in the annotations of autoscaling/v1.

    A metric in the status is not validated, so its sources need not match its type. An unavailable metric has no type
    and no source.
    """
    result = dict(metric)
    for source in metric.keys() & MEMBERS[part].keys():
        flat = result[source] = {}
        for name, (*outer, last), default in _members(source, part):
            inner = metric[source][outer[0]] if outer else metric[source]
            if (value := inner.get(last, default)) is not None:
                flat[name] = value
    return result
