"""Validation of status updates, with the same messages as Kubernetes."""

from typing import Any

import pytest

from knarr.control.api.codec import from_json
from knarr.control.api.kinds import by_message
from knarr.control.api.meta import copy_of
from knarr.control.api.validation import validate_part

EXCEEDS_REPLICAS = "cannot be greater than status.replicas"
FINISHED = {"completionTime": "2026-01-01T00:01:00Z", "startTime": "2026-01-01T00:00:00Z"}
ADDRESS = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)"


def true_conditions(*types: str) -> dict[str, Any]:
    return {"conditions": [{"type": type_, "status": "True"} for type_ in types]}


def containers(**state: Any) -> dict[str, Any]:
    return {"containerStatuses": [{"name": "c", "state": state}]}


def status_errors(
    kind: str, status: dict[str, Any], before: dict[str, Any] | None = None, **spec: Any
) -> list[tuple[str, str]]:
    version, _, name = kind.rpartition(".")
    data = {"apiVersion": version, "kind": name, "metadata": {"name": "x", "namespace": "default"}, "spec": spec}
    old = from_json({**data, "status": before or {}})
    new = copy_of(old)
    new.status.CopyFrom(from_json({**data, "status": {**(before or {}), **status}}).status)
    causes = validate_part(new, old, by_message(new), "status")
    return [(cause.field.removeprefix("status."), cause.message) for cause in causes]


@pytest.mark.parametrize(
    ("kind", "status", "field", "message"),
    [
        ("apps/v1.Deployment", {"replicas": -1}, "replicas", "must be greater than or equal to 0"),
        ("apps/v1.Deployment", {"readyReplicas": 1}, "readyReplicas", EXCEEDS_REPLICAS),
        ("apps/v1.ReplicaSet", {"terminatingReplicas": -1}, "terminatingReplicas", "greater than or equal to 0"),
        ("apps/v1.ReplicaSet", {"replicas": 1, "fullyLabeledReplicas": 2}, "fullyLabeledReplicas", EXCEEDS_REPLICAS),
        ("v1.ReplicationController", {"readyReplicas": 1}, "readyReplicas", EXCEEDS_REPLICAS),
        ("apps/v1.StatefulSet", {"updatedReplicas": 1}, "updatedReplicas", EXCEEDS_REPLICAS),
        ("apps/v1.DaemonSet", {"numberReady": -1}, "numberReady", "must be greater than or equal to 0"),
        ("autoscaling/v2.HorizontalPodAutoscaler", {"desiredReplicas": -1}, "desiredReplicas", "or equal to 0"),
        ("policy/v1.PodDisruptionBudget", {"currentHealthy": -1}, "currentHealthy", "greater than or equal to 0"),
        ("policy/v1.PodDisruptionBudget", true_conditions("Fine"), "conditions[0].reason", "Required value"),
        ("v1.ResourceQuota", {"used": {"pods": "-1"}}, "used[pods]", "must be greater than or equal to 0"),
        ("v1.PersistentVolumeClaim", {"capacity": {"storage": "-1"}}, "capacity[storage]", "must be a valid"),
        ("v1.PersistentVolumeClaim", {"allocatedResources": {"cpu": "1"}}, "allocatedResources", '"storage"'),
        ("v1.Namespace", {"phase": "Terminating"}, "Phase", "may only be 'Active' if `deletionTimestamp` is empty"),
        ("v1.Service", {"loadBalancer": {"ingress": [{"ip": "1.1.1.1"}]}}, "loadBalancer.ingress", "may only be used"),
        (
            "networking.k8s.io/v1.Ingress",
            {"loadBalancer": {"ingress": [{"ip": "x"}]}},
            "loadBalancer.ingress[0].ip",
            ADDRESS,
        ),
        ("flowcontrol.apiserver.k8s.io/v1.FlowSchema", true_conditions(""), "conditions[0].type", "Required value"),
        ("batch/v1.Job", {"ready": 1}, "ready", "cannot set more ready pods than active"),
        ("batch/v1.Job", true_conditions("Failed"), "conditions", "without the FailureTarget=true condition"),
        ("batch/v1.Job", {"completedIndexes": "1"}, "completedIndexes", "when non-indexed completion mode"),
        ("v1.Pod", true_conditions("a b"), "conditions[0].Type", "name part must consist of"),
        ("v1.Pod", {"podIPs": [{"ip": "1.1.1.1"}, {"ip": "2.2.2.2"}]}, "podIPs", "no more than one IP for each"),
        ("v1.Pod", {"qosClass": "Guaranteed"}, "qosClass", "field is immutable"),
        ("v1.Pod", {"resourceClaimStatuses": [{"name": "x"}]}, "resourceClaimStatuses[0].name", "must match the name"),
        ("v1.Node", {"capacity": {"cpu": "-1"}}, "capacity.cpu", "must be greater than or equal to 0"),
    ],
)
def test_an_invalid_status_is_rejected(kind: str, status: dict[str, Any], field: str, message: str) -> None:
    causes = status_errors(kind, status)
    assert any(path == field and message in text for path, text in causes), causes


def test_a_valid_status_passes() -> None:
    assert not status_errors("apps/v1.Deployment", {"replicas": 3, "readyReplicas": 2, "availableReplicas": 1})
    assert not status_errors("batch/v1.Job", {**FINISHED, **true_conditions("Complete", "SuccessCriteriaMet")})
    assert not status_errors("v1.Pod", {"phase": "Running", "podIPs": [{"ip": "1.1.1.1"}, {"ip": "::1"}]})


def test_finished_jobs_and_containers_cannot_leave_their_terminal_state() -> None:
    done = {**FINISHED, **true_conditions("Complete", "SuccessCriteriaMet"), "succeeded": 1}
    assert ("conditions", "Invalid value: cannot disable the terminal Complete=True condition") in status_errors(
        "batch/v1.Job", {"conditions": [], "completionTime": None}, done
    )
    assert status_errors("batch/v1.Job", {"succeeded": 0}, done) == [
        ("succeeded", "Invalid value: 0: cannot decrease the succeeded counter")
    ]
    terminated = containers(terminated={"exitCode": 1})
    running = containers(running={})
    spec = {"containers": [{"name": "c"}]}
    message = "Forbidden: may not be transitioned to non-terminated state"
    assert status_errors("v1.Pod", running, terminated, restartPolicy="Never", **spec) == [
        ("containerStatuses[0].state", message)
    ]
    assert not status_errors("v1.Pod", running, terminated, restartPolicy="OnFailure", **spec)


def test_the_collision_count_cannot_decrease() -> None:
    causes = status_errors("apps/v1.DaemonSet", {"collisionCount": 1}, {"collisionCount": 2})
    assert causes == [("collisionCount", "Invalid value: 1: cannot be decremented")]


def test_completed_and_failed_indexes_must_be_disjoint_and_in_range() -> None:
    spec = {"completionMode": "Indexed", "completions": 3, "backoffLimitPerIndex": 1}
    causes = status_errors("batch/v1.Job", {"completedIndexes": "0,1", "failedIndexes": "1,2"}, **spec)
    message = 'Invalid value: "1,2": failedIndexes and completedIndexes overlap at index: 1'
    assert causes == [("failedIndexes", message)]
    assert status_errors("batch/v1.Job", {"completedIndexes": "3"}, **spec)[0][1].endswith('too large index: "3"')
