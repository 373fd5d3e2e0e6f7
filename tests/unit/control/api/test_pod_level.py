"""Pod-level resources and env files in the API: validation, quotas, limit ranges, scoring and ``describe``."""

from typing import Any

import pytest

from knarr.control.api.admission import limits, quotas
from knarr.control.api.codec import from_json
from knarr.control.api.defaults import set_defaults
from knarr.control.api.describers.pod import describe_pod
from knarr.control.api.pods.resources import scoring_requests
from knarr.control.api.validation import validate, validate_resize_update


def build(kind: str, spec: dict[str, Any]) -> Any:
    obj = from_json({"apiVersion": "v1", "kind": kind, "metadata": {"name": "x", "namespace": "default"}, "spec": spec})
    set_defaults(obj)
    return obj


def container(name: str = "c", **members: Any) -> dict[str, Any]:
    return {"name": name, "image": "i", **members}


def pod(resources: Any = None, own: Any = None, **spec: Any) -> Any:
    return build("Pod", {"containers": [container(resources=own or {})], "resources": resources, **spec})


CPU = {"requests": {"cpu": "600m"}}
SIDECAR = container("side", restartPolicy="Always", resources=CPU)
FROM_FILE = container(env=[{"name": "A", "valueFrom": {"fileKeyRef": {"volumeName": "v", "path": "p", "key": "K"}}}])


@pytest.mark.parametrize(
    ("obj", "field", "message"),
    [
        (
            pod({"requests": {"cpu": "1"}}, CPU, initContainers=[SIDECAR]),
            "resources.requests[cpu]",
            "requests of 1200m",
        ),
        (
            pod({"limits": {"memory": "1Gi"}}, {"requests": {"memory": "1Mi"}, "limits": {"memory": "2Gi"}}),
            "resources.containers[0][memory].limits",
            "less than or equal to pod limits of 1Gi",
        ),
        (pod(CPU, os={"name": "windows"}), "resources", "windows pod"),
        (pod(containers=[FROM_FILE]), "containers[0].env[0].valueFrom.fileKeyRef.volumeName", "Not found"),
        (
            pod(containers=[FROM_FILE], volumes=[{"name": "v", "hostPath": {"path": "/"}}]),
            "containers[0].env[0].valueFrom.fileKeyRef.volumeName",
            "must be of type emptyDir",
        ),
    ],
)
def test_invalid_pods(obj: Any, field: str, message: str) -> None:
    (cause,) = validate(obj)
    assert cause.field == f"spec.{field}" and message in cause.message


def test_a_resize_changes_amounts_but_removes_none() -> None:
    old = pod({**CPU, "limits": {"cpu": "1"}})
    assert not validate_resize_update(pod({**CPU, "limits": {"cpu": "2", "memory": "1Gi"}}), old)
    assert [cause.field for cause in validate_resize_update(pod(CPU), old)] == ["spec.resources.limits"]


def test_quotas_and_limit_ranges_count_the_pods_own_resources() -> None:
    quota = build("ResourceQuota", {"hard": {"limits.cpu": "1"}})
    assert "must specify limits.cpu" in quotas.violation(quota, pod(), [])
    assert quotas.violation(quota, pod({"limits": {"cpu": "1"}}), []) == ""
    assert "requested: limits.cpu=2" in quotas.violation(quota, pod({"limits": {"cpu": "2"}}), [])
    ranges = [build("LimitRange", {"limits": [{"type": "Pod", "max": {"cpu": "1"}}]})]
    assert limits.violations(pod({"limits": {"cpu": "2"}}), ranges) == [
        "maximum cpu usage per Pod is 1, but limit is 2"
    ]


def test_scoring_uses_the_pods_own_requests() -> None:
    assert scoring_requests(pod(CPU)) == (600, 200 << 20)


def test_describe_shows_pod_level_resources_and_env_files() -> None:
    web = pod(CPU, containers=[FROM_FILE], volumes=[{"name": "v"}])
    assert not validate(web)
    text = "\n".join(describe_pod(web, None, 0))
    assert "Resources:\n  Requests:\n    cpu:\t600m\nContainers:" in text
    assert "A:\t<set to the key 'K' of file 'p' in volume 'v'>" in text
