"""The replica calculator: how many replicas an autoscaled workload needs, given the usage of its pods.

Source: kubernetes.io, Horizontal Pod Autoscaling, "Algorithm details".

This module is pure (it does no I/O).
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from fractions import Fraction
from typing import Any, NamedTuple

from knarr.control.api import meta
from knarr.control.api.formats.quantity import format_value, parse, resource_value
from knarr.control.api.pods.resources import pod_requests
from knarr.control.controllers.workloads.ownership import is_active
from knarr.protos.k8s import autoscaling_v2_pb2 as autoscaling
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.metrics_v1_pb2 import PodMetrics

TOLERANCE = "0.1"
"""How far usage may differ from the target, as a fraction of it, before the number of replicas changes."""
INITIALIZATION_S = 300
"""For this many seconds after its start, a pod that is not ready counts as starting, and its CPU usage is ignored."""
FIRST_READINESS_S = 30
"""A pod that has been unready since its first 30 seconds is assumed never to have been ready."""


TARGETS = {
    "Resource": ("averageValue", "averageUtilization"),
    "ContainerResource": ("averageValue", "averageUtilization"),
    "Pods": ("averageValue",),
    "Object": ("value", "averageValue"),
    "External": ("value", "averageValue"),
}
"""The allowed target types for each metric type."""

Values = Mapping[str, Fraction]
"""The values of a custom or external metric by object name. An external metric uses the empty name."""


class MetricUnavailable(Exception):
    """A metric currently has no value. ``reason`` is the reason for the event and the condition."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason


@dataclass(frozen=True)
class Proposal:
    """The replica count that one metric proposes, the measured value, and the metric's name for messages."""

    replicas: int
    measured: autoscaling.MetricStatus
    metric: str


class Load(NamedTuple):
    """A pod's usage, target and resource request. The request is 0 unless the target is a utilization percentage."""

    used: Fraction
    target: Fraction
    requested: Fraction


def propose(
    spec: autoscaling.HorizontalPodAutoscalerSpec,
    metric: autoscaling.MetricSpec,
    replicas: int,
    pods: Iterable[core.Pod],
    usage: Mapping[str, PodMetrics],
    now: float,
    values: Values | None = None,
    existing: int = 0,
) -> Proposal:
    """The replica count that one metric of ``spec`` proposes. ``usage`` is by pod name. Raises MetricUnavailable.

    ``values`` is only needed for custom and external metrics, that is, types other than (Container)Resource.
    ``existing`` is the replica count in the target's status, over which a metric of the whole workload is averaged.
    """
    active = [pod for pod in pods if is_active(pod)]
    target = _source_of(metric, metric).target
    if not any(target.HasField(name) for name in TARGETS[metric.type]):
        raise MetricUnavailable(
            f"FailedGet{metric.type}Metric", f"its target has no {' or '.join(TARGETS[metric.type])}"
        )
    if metric.type in ("Object", "External"):
        count = existing if existing and target.HasField("averageValue") else replicas
        return _propose_for_total(spec, metric, count, active, sum((values or {}).values(), Fraction(0)))
    known, starting, missing = _loads(metric, active, usage, now, values or {})
    if not known:
        message = f"no ready pod has reported its {_name(metric)} usage"
        raise MetricUnavailable(f"FailedGet{metric.type}Metric", message)
    proposed = _replicas(spec.behavior, replicas, known, starting, missing)
    return Proposal(proposed, _status(metric, known), _title(metric))


def _loads(
    metric: autoscaling.MetricSpec,
    pods: Iterable[core.Pod],
    usage: Mapping[str, PodMetrics],
    now: float,
    values: Values,
) -> tuple[list[Load], list[Load], list[Load]]:
    """Return the pods' usage and targets in three groups: measured pods, starting pods, and pods without metrics."""
    known: list[Load] = []
    starting: list[Load] = []
    missing: list[Load] = []
    source = _source_of(metric, metric)
    only = metric.containerResource.container
    for pod in pods:
        name = pod.metadata.name
        is_early = pod.status.phase == "Pending"
        if metric.type == "Pods":
            used = values.get(name)
            load = _amount(source.target)
        else:
            measured = usage.get(name)
            load = _load(pod, source.name, source.target, only)
            used = None if measured is None else _resource_usage(measured, source.name, only)
            is_early = is_early or bool(measured and source.name == "cpu" and _is_starting(pod, measured, now))
        if is_early:
            starting.append(load)
        elif used is None:
            missing.append(load)
        else:
            known.append(load._replace(used=used))
    return known, starting, missing


def _source_of(metric: autoscaling.MetricSpec, message: autoscaling.MetricSpec | autoscaling.MetricStatus) -> Any:
    """Return the field of ``message`` that corresponds to the metric's type, such as ``resource`` or ``external``."""
    return getattr(message, metric.type[:1].lower() + metric.type[1:])


def _amount(target: autoscaling.MetricTarget) -> Load:
    """Return the per-pod Load for a metric whose target is an average value."""
    return Load(Fraction(0), parse(target.averageValue.string), Fraction(0))


def _resource_usage(measured: PodMetrics, name: str, only: str) -> Fraction:
    """Sum a pod's usage of a resource. If ``only`` is a container name, count only that container."""
    counted = (container for container in measured.containers if only in ("", container.name))
    return sum((resource_value(container.usage, name) for container in counted), Fraction(0))


def _load(pod: core.Pod, name: str, target: autoscaling.MetricTarget, only: str) -> Load:
    """Return a pod's target usage and request. If ``only`` is a container name, count only that container.

    Raises MetricUnavailable if a required request is missing.
    """
    if not target.HasField("averageUtilization"):
        return _amount(target)
    if pod.spec.resources.requests and not only:
        if not (total := Fraction(pod_requests(pod).get(name, 0), 1000 if name == "cpu" else 1)):
            message = f"missing pod-level request for {name} in Pod {pod.metadata.name}"
            raise MetricUnavailable("FailedGetResourceMetric", message)
        return Load(Fraction(0), total * target.averageUtilization / 100, total)
    sidecars = (spec for spec in pod.spec.initContainers if spec.restartPolicy == "Always")
    counted = [spec for spec in (*sidecars, *pod.spec.containers) if only in ("", spec.name)]
    reason = "FailedGetContainerResourceMetric" if only else "FailedGetResourceMetric"
    if not counted:
        raise MetricUnavailable(reason, f"Pod {pod.metadata.name} has no container {only}")
    requested = Fraction(0)
    for spec in counted:
        if not (value := resource_value(spec.resources.requests, name)):
            message = f"missing request for {name} in container {spec.name} of Pod {pod.metadata.name}"
            raise MetricUnavailable(reason, message)
        requested += value
    return Load(Fraction(0), requested * target.averageUtilization / 100, requested)


def _propose_for_total(
    spec: autoscaling.HorizontalPodAutoscalerSpec,
    metric: autoscaling.MetricSpec,
    replicas: int,
    pods: Sequence[core.Pod],
    value: Fraction,
) -> Proposal:
    """Propose a replica count for a metric that describes the whole workload, such as a queue length."""
    source = _source_of(metric, metric)
    by_pod = source.target.HasField("averageValue")
    shares = max(replicas, 1)
    target = parse(source.target.averageValue.string) * shares if by_pod else parse(source.target.value.string)
    ratio = value / target
    ready = replicas if by_pod else sum(pod.status.phase == "Running" and meta.pod_is_ready(pod) for pod in pods)
    if not replicas:
        proposed = math.ceil(ratio)
    elif abs(ratio - 1) <= _tolerance(spec.behavior, ratio > 1):
        proposed = replicas
    else:
        proposed = math.ceil(ratio * ready)
    # Do not scale back to zero while the metric is positive, because the first pod needs time to become ready.
    if value > 0 and not spec.minReplicas:
        proposed = max(proposed, 1)
    status = autoscaling.MetricStatus(type=metric.type)
    part = _source_of(metric, status)
    part.metric.CopyFrom(source.metric)
    if metric.type == "Object":
        part.describedObject.CopyFrom(source.describedObject)
    current = part.current.averageValue if by_pod else part.current.value
    current.string = _format_milli(Fraction(math.ceil(1000 * value / shares), 1000) if by_pod else value)
    return Proposal(proposed, status, _title(metric))


def _is_starting(pod: core.Pod, measured: PodMetrics, now: float) -> bool:
    """Whether the pod is starting, so that its CPU usage is not representative."""
    ready = meta.find_condition(pod.status.conditions, "Ready")
    if ready is None or not pod.status.HasField("startTime"):
        return True
    started = pod.status.startTime.seconds
    changed = ready.lastTransitionTime.seconds
    if now - started < INITIALIZATION_S:
        return ready.status != "True" or measured.timestamp.seconds < changed + measured.window.duration / 10**9
    return ready.status != "True" and changed - started < FIRST_READINESS_S


def _replicas(
    behavior: autoscaling.HorizontalPodAutoscalerBehavior,
    replicas: int,
    known: Sequence[Load],
    starting: Sequence[Load],
    missing: Sequence[Load],
) -> int:
    """Return the replica count that would meet the target, making conservative assumptions for pods without metrics."""
    if _ratio(known) == 1:
        return replicas
    up = _ratio(known) > 1
    assumed = (
        [*starting, *missing] if up else [load._replace(used=max(load.requested, load.target)) for load in missing]
    )
    loads = [*known, *assumed]
    ratio = _ratio(loads)
    if abs(ratio - 1) <= _tolerance(behavior, up) or (ratio > 1) != up:
        return replicas
    proposed = math.ceil(ratio * len(loads))
    if not assumed:
        return proposed
    return max(proposed, replicas) if up else min(proposed, replicas)


def _tolerance(behavior: autoscaling.HorizontalPodAutoscalerBehavior, up: bool) -> Fraction:
    rules = behavior.scaleUp if up else behavior.scaleDown
    return parse(rules.tolerance.string if rules.HasField("tolerance") else TOLERANCE)


def _ratio(loads: Iterable[Load]) -> Fraction:
    """The pods' usage as a fraction of their target.

    As in Kubernetes, a utilization is first rounded down to a whole percentage, and an average to a thousandth.
    """
    loads = list(loads)
    unit = Fraction(sum(load.requested for load in loads), 100) or Fraction(len(loads), 1000)
    used = sum((load.used for load in loads), Fraction(0))
    return used // unit * unit / sum((load.target for load in loads), Fraction(0))


def _status(metric: autoscaling.MetricSpec, known: Sequence[Load]) -> autoscaling.MetricStatus:
    """Build a MetricStatus that reports the pods' average usage."""
    used = sum((load.used for load in known), Fraction(0))
    status = autoscaling.MetricStatus(type=metric.type)
    source = _source_of(metric, metric)
    notation = "binary" if metric.type != "Pods" and source.name == "memory" else "decimal"
    reported = _source_of(metric, status)
    reported.current.averageValue.string = _format_milli(used / len(known), notation)
    if metric.type == "Pods":
        reported.metric.CopyFrom(source.metric)
        return status
    reported.name = source.name
    if metric.type == "ContainerResource":
        reported.container = source.container
    if source.target.HasField("averageUtilization"):
        reported.current.averageUtilization = int(used * 100 / sum(load.requested for load in known))
    return status


def _format_milli(value: Fraction, notation: str = "decimal") -> str:
    return format_value(Fraction(int(value * 1000), 1000), notation)


def _name(metric: autoscaling.MetricSpec) -> str:
    """Return the metric's name, or the resource name for a resource metric."""
    source = _source_of(metric, metric)
    name: str = source.name if metric.type in ("Resource", "ContainerResource") else source.metric.name
    return name


def _title(metric: autoscaling.MetricSpec) -> str:
    """The metric as it is named in Kubernetes' messages."""
    name = _name(metric)
    source = _source_of(metric, metric)
    if metric.type == "Object":
        return f"{source.describedObject.kind} metric {name}"
    if metric.type in ("Pods", "External"):
        return f"{metric.type.lower()} metric {name}"
    container = " container" if metric.type == "ContainerResource" else ""
    share = " utilization (percentage of request)" if source.target.HasField("averageUtilization") else ""
    return f"{name}{container} resource{share}"
