"""The paths of custom and external metrics, which follow the API types in k8s.io/metrics."""

from collections.abc import Callable
from fractions import Fraction
from typing import Any, cast

import pytest

from knarr.control.client import Client, errors
from knarr.control.controllers.autoscaling.metrics_client import read_values
from knarr.control.controllers.autoscaling.replica_calculator import MetricUnavailable

Make = Callable[..., Any]
LENGTH = {"name": "length"}
NAMED = {"name": "length", "selector": {"matchLabels": {"queue": "mails"}}}


class Server:
    """A fake client that serves the given paths."""

    def __init__(self, **responses: Any) -> None:
        self._answers = {
            "/apis/custom.metrics.k8s.io": {"preferredVersion": {"groupVersion": "custom.metrics.k8s.io/v1beta2"}},
            "/apis/external.metrics.k8s.io": {"preferredVersion": {"groupVersion": "external.metrics.k8s.io/v1beta1"}},
            **responses,
        }

    async def read_elsewhere(self, path: str) -> Any:
        """Return the response for the path, or raise NotFound."""
        if path not in self._answers:
            raise errors.NotFound(f"nothing at {path}")
        return self._answers[path]


async def read(make: Make, server: Server, type_: str, **source: Any) -> Any:
    metric = {"type": type_, type_.lower(): {"target": {"type": "Value", "value": "1"}, **source}}
    scaler = make({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "spec": {"metrics": [metric]}})
    return await read_values(cast(Client, server), "shop", scaler.spec.metrics[0], "app=web")


def described(kind: str, api_version: str = "") -> dict[str, str]:
    return {"kind": kind, "name": "web", "apiVersion": api_version}


@pytest.mark.parametrize(
    ("type_", "source", "path"),
    [
        ("Pods", {"metric": LENGTH}, "pods/*/length?labelSelector=app%3Dweb"),
        ("Pods", {"metric": NAMED}, "pods/*/length?labelSelector=app%3Dweb&metricLabelSelector=queue%3Dmails"),
        ("Object", {"metric": LENGTH, "describedObject": described("Service", "v1")}, "services/web/length"),
        (
            "Object",
            {"metric": NAMED, "describedObject": described("Ingress", "networking.k8s.io/v1")},
            "ingresses.networking.k8s.io/web/length?metricLabelSelector=queue%3Dmails",
        ),
        ("Object", {"metric": LENGTH, "describedObject": described("Namespace")}, "metrics/length"),
    ],
)
async def test_each_metric_type_is_read_from_its_path(make: Make, type_: str, source: Any, path: str) -> None:
    items = [{"describedObject": {"name": "web"}, "value": "1500m"}]
    server = Server(**{f"/apis/custom.metrics.k8s.io/v1beta2/namespaces/shop/{path}": {"items": items}})
    assert await read(make, server, type_, **source) == {"web": Fraction(3, 2)}


async def test_the_values_of_an_external_metric_are_summed(make: Make) -> None:
    path = "/apis/external.metrics.k8s.io/v1beta1/namespaces/shop/length?labelSelector=queue%3Dmails"
    items = [{"metricName": "length", "value": "1k"}, {"metricName": "length", "value": "5"}]
    assert await read(make, Server(**{path: {"items": items}}), "External", metric=NAMED) == {"": 1005}


async def test_a_missing_value_reports_the_reason(make: Make) -> None:
    no_adapter = Server()
    no_adapter._answers.clear()
    path = "/apis/external.metrics.k8s.io/v1beta1/namespaces/shop/length"
    for server, type_, source, message in (
        (no_adapter, "Pods", {"metric": LENGTH}, "install a metrics adapter, such as prometheus-adapter"),
        (Server(), "Pods", {"metric": LENGTH}, "nothing at /apis/custom.metrics.k8s.io/v1beta2/namespaces/shop/pods"),
        (Server(), "Object", {"metric": LENGTH, "describedObject": described("Nothing")}, "no resource type 'Nothing'"),
        (Server(**{path: {"items": []}}), "External", {"metric": LENGTH}, "returned no value for the metric"),
        (Server(**{path: {"items": [{}]}}), "External", {"metric": LENGTH}, "value"),
    ):
        values = await read(make, server, type_, **source)
        assert isinstance(values, MetricUnavailable) and message in str(values)
        assert values.reason == f"FailedGet{type_}Metric"
