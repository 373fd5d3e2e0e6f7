"""Error messages for JSON values of the wrong type."""

from typing import Any

import pytest

from knarr.control.apiserver.objects.type_errors import type_error_message
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core


def pod(**container: Any) -> Any:
    return {"spec": {"containers": [{"name": "a", **container}]}}


@pytest.mark.parametrize(
    ("message", "data", "path", "expected"),
    [
        (
            apps.Deployment,
            {"spec": {"replicas": "two"}},
            "spec.replicas",
            "json: cannot unmarshal string into Go struct field DeploymentSpec.spec.replicas of type int32",
        ),
        (
            core.Pod,
            {"metadata": {"labels": ["a"]}},
            "metadata.labels",
            "json: cannot unmarshal array into Go struct field ObjectMeta.metadata.labels of type map[string]string",
        ),
        (
            core.Pod,
            {"spec": True},
            "spec",
            "json: cannot unmarshal bool into Go struct field Pod.spec of type v1.PodSpec",
        ),
        (
            core.Pod,
            pod(env=[{"name": "A", "value": 8080}]),
            "spec.containers[0].env[0].value",
            "json: cannot unmarshal number into Go struct field EnvVar.spec.containers.env.value of type string",
        ),
        (
            core.Pod,
            pod(resources={"limits": {"cpu": "much"}}),
            "spec.containers[0].resources.limits[cpu]",
            "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'",
        ),
        (core.Secret, {"data": {"a": "a b"}}, "data[a]", "illegal base64 data at input byte 1"),
    ],
)
def test_a_type_error_has_the_same_message_as_in_go(message: Any, data: Any, path: str, expected: str) -> None:
    assert type_error_message(data, message, path) == expected
