"""A client for the custom and external metrics of autoscalers, such as those of prometheus-adapter and KEDA.

Their servers provide the API groups ``custom.metrics.k8s.io`` and ``external.metrics.k8s.io``, through APIServices.
Source: kubernetes.io, Horizontal Pod Autoscaling, "Support for metrics APIs"; the types of k8s.io/metrics.
"""

from fractions import Fraction
from typing import Any
from urllib.parse import quote, urlencode

from knarr.control.api.formats.quantity import parse
from knarr.control.api.formats.selectors import from_message
from knarr.control.api.kinds import by_name
from knarr.control.client import Client, errors
from knarr.control.controllers.autoscaling.replica_calculator import MetricUnavailable, Values
from knarr.protos.k8s import autoscaling_v2_pb2 as autoscaling

CUSTOM = "custom.metrics.k8s.io"
EXTERNAL = "external.metrics.k8s.io"
ADAPTER_METRIC_TYPES = ("Pods", "Object", "External")
"""The metric types that are served by the custom and external metrics APIs."""


async def read_values(
    client: Client, namespace: str, metric: autoscaling.MetricSpec, pods: str
) -> Values | MetricUnavailable:
    """Fetch a custom or external metric, returning MetricUnavailable on failure.

    ``pods`` is the pods' label selector.
    """
    reason = f"FailedGet{metric.type}Metric"
    group = EXTERNAL if metric.type == "External" else CUSTOM
    try:
        served = await client.read_elsewhere(f"/apis/{group}")
    except errors.NotFound:
        return MetricUnavailable(
            reason, f"nothing serves {group}: install a metrics adapter, such as prometheus-adapter"
        )
    except errors.ApiError as err:
        return MetricUnavailable(reason, err.message)
    try:
        version = served["preferredVersion"]["groupVersion"]
        measurements = parse_values(
            await client.read_elsewhere(f"/apis/{version}/{metric_path(metric, namespace, pods)}")
        )
    except errors.ApiError as err:
        return MetricUnavailable(reason, err.message)
    except (LookupError, ValueError) as err:  # an unknown kind, or a selector or response that cannot be parsed
        return MetricUnavailable(reason, str(err))
    return measurements or MetricUnavailable(reason, f"{group} returned no value for the metric")


def metric_path(metric: autoscaling.MetricSpec, namespace: str, pods: str) -> str:
    """The path and query of a metric within its API group. Raises UnknownKind, SelectorError."""
    source: autoscaling.ExternalMetricSource | autoscaling.ObjectMetricSource | autoscaling.PodsMetricSource
    if metric.type == "External":
        source = metric.external
    elif metric.type == "Object":
        source = metric.object
    else:
        source = metric.pods
    name = quote(source.metric.name, safe="")
    series = str(from_message(source.metric.selector))
    root = "namespaces"
    if metric.type == "External":
        return _with_query(f"{root}/{namespace}/{name}", labelSelector=series)
    if metric.type == "Pods":
        return _with_query(f"{root}/{namespace}/pods/*/{name}", labelSelector=pods, metricLabelSelector=series)
    described = metric.object.describedObject
    group = described.apiVersion.rpartition("/")[0]
    if described.kind == "Namespace" and not group:
        return _with_query(f"{root}/{namespace}/metrics/{name}", metricLabelSelector=series)
    kind = by_name(f"{described.kind}.{group}".rstrip("."))
    return _with_query(f"{root}/{namespace}/{kind.resource}/{described.name}/{name}", metricLabelSelector=series)


def parse_values(value_list: dict[str, Any]) -> Values:
    """The values in a MetricValueList or an ExternalMetricValueList. Raises ValueError, LookupError."""
    totals: dict[str, Fraction] = {}
    for item in value_list.get("items") or ():
        name = (item.get("describedObject") or {}).get("name") or ""
        totals[name] = totals.get(name, Fraction(0)) + parse(item["value"])
    return totals


def _with_query(path: str, **query: str) -> str:
    encoded = urlencode({name: text for name, text in query.items() if text})
    return f"{path}?{encoded}" if encoded else path
