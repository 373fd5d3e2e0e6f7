"""Pod-level resources: their defaults, and the pod's quality of service class."""

from typing import Any

import pytest

from knarr.control.api.codec import from_json, to_json
from knarr.control.api.defaults import set_defaults
from knarr.control.api.pods.pod_level import default_pod_level
from knarr.control.api.pods.qos import assigned_qos_class, qos_class
from knarr.control.api.pods.resources import pod_requests

BOTH = {"cpu": "1", "memory": "1Gi"}


def pod(pod_resources: dict[str, Any] | None, *containers: dict[str, Any]) -> Any:
    specs = [
        {"name": f"c{index}", "image": "i", "resources": resources}
        for index, resources in enumerate(containers or ({},))
    ]
    spec = {"containers": specs, **({} if pod_resources is None else {"resources": pod_resources})}
    obj = from_json({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}, "spec": spec})
    set_defaults(obj)
    default_pod_level(obj)
    return obj


@pytest.mark.parametrize(
    ("own", "containers", "requests"),
    [
        ({"limits": BOTH}, [], BOTH),
        ({"limits": BOTH}, [{"requests": {"cpu": "100m"}}, {"requests": {"cpu": "200m"}}], BOTH | {"cpu": "300m"}),
        ({"limits": {"cpu": "2"}}, [{"requests": {"memory": "64Mi"}}], {"cpu": "2", "memory": "64Mi"}),
        ({"requests": {"cpu": "1"}}, [{"requests": {"memory": "64Mi"}}], {"cpu": "1", "memory": "64Mi"}),
        ({}, [{"requests": {"cpu": "1"}}], None),
    ],
)
def test_pod_requests_default_to_container_requests_or_pod_limits(
    own: dict[str, Any], containers: list[dict[str, Any]], requests: dict[str, str] | None
) -> None:
    assert to_json(pod(own, *containers))["spec"]["resources"].get("requests") == requests


@pytest.mark.parametrize(
    ("own", "containers", "kind"),
    [
        (None, [{"limits": BOTH}], "Guaranteed"),
        (None, [{"limits": BOTH}, {}], "Burstable"),
        ({"limits": BOTH}, [{}], "Guaranteed"),
        ({"limits": BOTH}, [{"requests": {"cpu": "100m"}}], "Burstable"),
        ({"requests": {"cpu": "1"}}, [{"limits": BOTH}], "Guaranteed"),
        ({"requests": {"cpu": "1"}}, [{"limits": BOTH}, {}], "Burstable"),
        ({}, [{"limits": BOTH}], "Guaranteed"),
        ({"requests": {}}, [{}], "BestEffort"),
    ],
)
def test_pod_level_resources_determine_the_qos_class(
    own: dict[str, Any] | None, containers: list[dict[str, Any]], kind: str
) -> None:
    assert qos_class(pod(own, *containers)) == kind


def test_a_pod_keeps_the_class_that_an_earlier_release_gave_it() -> None:
    stored = pod({}, {"limits": BOTH})
    assert assigned_qos_class(stored) == "Guaranteed"
    stored.status.qosClass = "BestEffort"
    assert assigned_qos_class(stored) == "BestEffort"


def test_the_scheduler_uses_pod_level_requests() -> None:
    assert pod_requests(pod({"requests": {"cpu": "1"}}, {"requests": {"cpu": "2", "memory": "1Ki"}})) == {
        "cpu": 1000,
        "memory": 1024,
    }
