"""Describe HorizontalPodAutoscalers: measured and target values, bounds and conditions."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from knarr.control.api.describers.common import Lines, events, head, indent_lines, table, timestamp
from knarr.control.api.printers.common import UNKNOWN
from knarr.control.api.printers.policy import measurement

if TYPE_CHECKING:
    from knarr.protos.k8s import core_v1_pb2 as core
    from knarr.protos.k8s.autoscaling_v2_pb2 import (
        HorizontalPodAutoscaler,
        HorizontalPodAutoscalerSpec,
        HPAScalingRules,
        MetricSpec,
        MetricStatus,
    )


def describe_autoscaler(
    scaler: HorizontalPodAutoscaler, recent_events: Sequence[core.Event] | None, now_s: float
) -> Lines:
    """Describe a HorizontalPodAutoscaler."""
    spec, status = scaler.spec, scaler.status
    current = [*status.currentMetrics, *([None] * len(spec.metrics))]
    rows = [
        ("Type", "Status", "Reason", "Message"),
        *((c.type, c.status, c.reason, c.message) for c in status.conditions),
    ]
    return [
        *head(scaler),
        f"CreationTimestamp:\t{timestamp(scaler.metadata.creationTimestamp)}",
        f"Reference:\t{spec.scaleTargetRef.kind}/{spec.scaleTargetRef.name}",
        "Metrics:\t( current / target )",
        *(
            f"  {_metric(metric, current_metric)}"
            for metric, current_metric in zip(spec.metrics, current, strict=False)
        ),
        f"Min replicas:\t{spec.minReplicas}",
        f"Max replicas:\t{spec.maxReplicas}",
        *_behavior(spec),
        f"{spec.scaleTargetRef.kind} pods:\t{status.currentReplicas} current / {status.desiredReplicas} desired",
        *(["Conditions:", *table(rows)] if status.conditions else []),
        *events(recent_events, now_s),
    ]


def _metric(metric: MetricSpec, current: MetricStatus | None) -> str:
    source, measured = measurement(metric, current)
    target = source.target
    title = _title(metric, source)
    if target.HasField("averageUtilization"):
        current_text = (
            f"{measured.averageUtilization}% ({measured.averageValue.string})" if measured is not None else UNKNOWN
        )
        return f"{title}  (as a percentage of request):\t{current_text} / {target.averageUtilization}%"
    field, words = ("averageValue", "average value") if target.HasField("averageValue") else ("value", "value")
    current_text = getattr(measured, field).string if measured is not None else UNKNOWN
    shared = f" (target {words})" if metric.type in ("Object", "External") else ""
    return f"{title}{shared}:\t{current_text} / {getattr(target, field).string}"


def _title(metric: MetricSpec, source: Any) -> str:
    """The title of a metric: its name and the object that it measures."""
    if metric.type in ("Resource", "ContainerResource"):
        container = f' of container "{source.container}"' if metric.type == "ContainerResource" else ""
        return f"resource {source.name}{container} on pods"
    on = " on pods" if metric.type == "Pods" else ""
    if metric.type == "Object":
        on = f" on {source.describedObject.kind}/{source.describedObject.name}"
    return f'"{source.metric.name}"{on}'


def _behavior(spec: HorizontalPodAutoscalerSpec) -> Lines:
    if not spec.HasField("behavior"):
        return []
    lines = ["Behavior:"]
    for title, name in (("Scale Up", "scaleUp"), ("Scale Down", "scaleDown")):
        if spec.behavior.HasField(name):
            lines += [f"  {title}:", *indent_lines(2, _rules(getattr(spec.behavior, name)))]
    return lines


def _rules(rules: HPAScalingRules) -> Lines:
    """Format an autoscaler's scale-up or scale-down rules."""
    lines = []
    if rules.HasField("stabilizationWindowSeconds"):
        lines.append(f"Stabilization Window: {rules.stabilizationWindowSeconds} seconds")
    if rules.policies:
        lines += [f"Select Policy: {rules.selectPolicy or 'Max'}", "Policies:"]
        lines += [f"  - Type: {p.type}\tValue: {p.value}\tPeriod: {p.periodSeconds} seconds" for p in rules.policies]
    return lines
