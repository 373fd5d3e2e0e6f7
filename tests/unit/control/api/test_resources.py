"""A pod's requests and limits."""

from knarr.control.api.codec import from_json
from knarr.control.api.pods.resources import pod_limits, pod_requests


def test_the_overhead_of_a_runtime_class_adds_to_requests_and_to_existing_limits() -> None:
    container = {"name": "a", "resources": {"requests": {"cpu": "100m"}, "limits": {"memory": "1Ki"}}}
    spec = {"containers": [container], "overhead": {"cpu": "250m", "memory": "1Ki"}}
    pod = from_json({"apiVersion": "v1", "kind": "Pod", "spec": spec})
    assert pod_requests(pod) == {"cpu": 350, "memory": 1024}
    assert pod_limits(pod) == {"memory": 2048}
