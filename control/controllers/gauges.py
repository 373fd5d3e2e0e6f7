"""Reads what other programs measure for autoscalers: custom and external metrics, as of prometheus-adapter and KEDA.

Their servers have the API groups ``custom.metrics.k8s.io`` and ``external.metrics.k8s.io``, behind API services.
Source: kubernetes.io, Horizontal Pod Autoscaling, "Support for metrics APIs"; the types of k8s.io/metrics.
"""

from fractions import Fraction
from typing import Any
from urllib.parse import quote, urlencode

from control.api.kinds import by_name
from control.api.quantity import parse
from control.api.selectors import from_message
from control.client import Client, errors
from control.controllers.scaling import Unmeasured, Values
from protos.k8s import autoscaling_v2_pb2 as autoscaling

CUSTOM, EXTERNAL = "custom.metrics.k8s.io", "external.metrics.k8s.io"
FOREIGN = ("Pods", "Object", "External")
"""The types of metrics that other programs measure."""


async def read_values(client: Client, namespace: str, metric: autoscaling.MetricSpec, pods: str) -> Values | Unmeasured:
    """The values of a metric that other programs measure, or why there are none. ``pods``: the workload's selector."""
    reason, group = f"FailedGet{metric.type}Metric", EXTERNAL if metric.type == "External" else CUSTOM
    try:
        served = await client.read_elsewhere(f"/apis/{group}")
    except errors.NotFound:
        return Unmeasured(reason, f"nothing serves {group}: install what measures it, such as prometheus-adapter")
    except errors.ApiError as err:
        return Unmeasured(reason, err.message)
    try:
        version = served["preferredVersion"]["groupVersion"]
        measurements = values(await client.read_elsewhere(f"/apis/{version}/{place(metric, namespace, pods)}"))
    except errors.ApiError as err:
        return Unmeasured(reason, err.message)
    except (LookupError, ValueError) as err:  # an unknown kind of object, a selector or an answer that cannot be read
        return Unmeasured(reason, str(err))
    return measurements or Unmeasured(reason, f"{group} has no value for it now")


def place(metric: autoscaling.MetricSpec, namespace: str, pods: str) -> str:
    """Where the API group has a metric. Raises UnknownKind, SelectorError."""
    source = metric.external if metric.type == "External" else metric.object if metric.type == "Object" else metric.pods
    name, series, root = quote(source.metric.name, safe=""), str(from_message(source.metric.selector)), "namespaces"
    if metric.type == "External":
        return _asking(f"{root}/{namespace}/{name}", labelSelector=series)
    if metric.type == "Pods":
        return _asking(f"{root}/{namespace}/pods/*/{name}", labelSelector=pods, metricLabelSelector=series)
    described = metric.object.describedObject
    group = described.apiVersion.rpartition("/")[0]
    if described.kind == "Namespace" and not group:
        return _asking(f"{root}/{namespace}/metrics/{name}", metricLabelSelector=series)
    kind = by_name(f"{described.kind}.{group}".rstrip("."))
    return _asking(f"{root}/{namespace}/{kind.resource}/{described.name}/{name}", metricLabelSelector=series)


def values(listed: dict[str, Any]) -> Values:
    """The values in a MetricValueList or an ExternalMetricValueList. Raises ValueError, LookupError."""
    totals: dict[str, Fraction] = {}
    for item in listed.get("items") or ():
        name = (item.get("describedObject") or {}).get("name") or ""
        totals[name] = totals.get(name, Fraction(0)) + parse(item["value"])
    return totals


def _asking(path: str, **query: str) -> str:
    given = urlencode({name: text for name, text in query.items() if text})
    return f"{path}?{given}" if given else path
