"""The verdicts that the server gives on the objects that the web UI sends."""

import json
from typing import Any

import pytest

from knarr.control.api import errors
from knarr.control.apiserver.ui.verdicts import answer
from tests.support import crash_loops
from tests.support.crash_loops import NOW

LONG_AGO = "2020-01-01T00:00:00Z"
SELECTING = {"spec": {"selector": {"app": "web"}}}


def health(resource: str, obj: dict[str, Any], time: float | None = None, **facts: Any) -> str:
    api_version, _, plural = resource.rpartition("/")
    subject = {"apiVersion": api_version, "plural": plural, "object": {"metadata": {}, **obj}, **facts}
    [verdict] = answer(json.dumps({"time": time, "subjects": [subject]}).encode(), NOW)["verdicts"]
    return verdict["health"]


def pods(*states: str) -> list[dict[str, Any]]:
    return [{"object": {}, "verdict": {"health": state, "reason": "", "message": ""}} for state in states]


def test_a_pod_is_judged_at_the_moment_that_is_shown_and_with_its_node() -> None:
    pod = crash_loops.restarted(2, last_run_s=20, uptime_s=100)
    pod["status"]["conditions"] = [{"type": "Ready", "status": "True"}]
    pod["spec"]["fieldOfALaterRelease"] = True
    assert health("v1/pods", pod) == "ready"
    assert health("v1/pods", pod, time=NOW - 99) == "failing"
    assert health("v1/pods", pod, isNodeDown=True) == "unreachable"


def test_a_service_is_not_judged_by_lists_that_the_user_may_not_read() -> None:
    assert health("v1/services", SELECTING, readyEndpoints=0, pods=pods("ready"), refusal="forbidden") == "unknown"
    assert health("v1/services", SELECTING, readyEndpoints=1, refusal="forbidden") == "ready"


def test_a_pod_always_has_a_state() -> None:
    pod = crash_loops.pod({"waiting": {}})
    pod["status"] |= {"phase": "Pending", "startTime": LONG_AGO}
    assert health("v1/pods", pod) == "unknown"


def test_a_replaced_pod_and_a_completed_task_are_not_failing() -> None:
    def exited(phase: str, code: int, **metadata: Any) -> str:
        pod = crash_loops.pod({"terminated": {"exitCode": code}}) | {"metadata": metadata}
        pod["status"]["phase"] = phase
        return health("v1/pods", pod)

    kept = {"knarr.dev/keep-completed": "true"}
    assert exited("Failed", 137, deletionTimestamp="2027-01-15T08:00:00Z") == "terminating"
    assert exited("Running", 0, annotations=kept) == "completed"
    assert exited("Failed", 137) == exited("Running", 1, annotations=kept) == "failing"


def test_a_workload_is_judged_by_its_pods_or_else_by_its_status() -> None:
    short = {"spec": {"replicas": 2}, "status": {"readyReplicas": 1}}
    assert health("apps/v1/deployments", short, pods=pods("ready", "starting")) == "starting"
    assert health("apps/v1/deployments", short, pods=pods("ready", "failing")) == "failing"
    assert health("apps/v1/deployments", short) == "failing"
    assert health("apps/v1/deployments", short | {"spec": {"replicas": 1}}) == "ready"
    assert health("batch/v1/jobs", {"spec": {"completions": 1}}, pods=pods("ready")) == "ready"


@pytest.mark.parametrize(
    ("service", "facts", "expected"),
    [
        (SELECTING, {"readyEndpoints": 1, "pods": pods("ready", "failing")}, "ready"),
        (SELECTING, {"pods": pods("starting", "failing")}, "failing"),
        (SELECTING, {"pods": pods("starting", "terminating")}, "starting"),
        (SELECTING, {"pods": pods("completed")}, "completed"),
        (SELECTING, {"projectHealth": "starting"}, "starting"),
        (SELECTING, {}, "failing"),
        ({"spec": {"type": "ExternalName"}}, {}, "ready"),
        ({"metadata": {"namespace": "kube-system", "name": "kube-dns"}}, {}, "ready"),
        ({"metadata": {"namespace": "kube-system", "name": "other"}}, {}, "failing"),
    ],
)
def test_a_service_needs_one_ready_endpoint(service: dict[str, Any], facts: dict[str, Any], expected: str) -> None:
    assert health("v1/services", service, **{"readyEndpoints": 0, **facts}) == expected


def test_other_kinds_are_judged_by_their_status_if_they_have_one() -> None:
    unready = {"status": {"conditions": [{"type": "Ready", "status": "False"}]}}
    assert health("v1/nodes", unready) == health("example.com/v1/pods", unready) == "failing"
    assert health("example.com/v1/widgets", {"metadata": {"deletionTimestamp": LONG_AGO}}) == "failing"
    assert health("example.com/v1/widgets", {}) == health("v1/serviceaccounts", {}) == ""


@pytest.mark.parametrize("body", [None, {}, {"subjects": [3]}, {"subjects": [{"apiVersion": "v1", "plural": "pods"}]}])
def test_a_malformed_request_is_rejected(body: Any) -> None:
    with pytest.raises(errors.BadRequest):
        answer(json.dumps(body).encode(), NOW)


def test_a_killed_pod_is_failing_only_if_the_kubelet_has_backed_off() -> None:
    pod = crash_loops.restarted(2, last_run_s=100, uptime_s=20, exitCode=143)
    pod["status"]["conditions"] = [{"type": "Ready", "status": "True"}]
    assert [health("v1/pods", pod, backedOffAt=time) for time in (0, NOW - 20)] == ["ready", "failing"]


def test_a_failed_pod_is_no_problem_once_its_workload_has_recovered() -> None:
    def named(name: str, owner: str = "", **fields: Any) -> dict[str, Any]:
        owners = [{"kind": owner, "name": owner, "uid": owner, "controller": True}] if owner else []
        return {"metadata": {"namespace": "a", "name": name, "uid": name, "ownerReferences": owners}, **fields}

    def job(outcome: str) -> dict[str, Any]:
        return named("Job", "CronJob", status={"conditions": [{"type": outcome, "status": "True"}]})

    def of_pod(owner: str, **related: Any) -> str:
        return health("v1/pods", named("old", owner, status={"phase": "Failed"}), related=related)

    assert [of_pod("Job", jobs=[job(outcome)]) for outcome in ("Complete", "Failed")] == ["stopped", "failing"]
    assert of_pod("Job") == of_pod("") == of_pod("ReplicaSet", replicasets=[named("ReplicaSet")]) == "failing"
    assert of_pod("ReplicaSet", replicasets=[named("ReplicaSet")], pods=[named("new", "ReplicaSet")]) == "stopped"
    cronjob = named("CronJob", status={"lastSuccessfulTime": LONG_AGO})
    assert of_pod("Job", jobs=[job("Failed")], cronjobs=[cronjob]) == "stopped"


@pytest.mark.parametrize(("replicas", "expected"), [([0, 0], "stopped"), ([0, 1], "failing"), ([], "failing")])
def test_the_service_of_a_workload_at_zero_is_no_problem(replicas: list[int], expected: str) -> None:
    template = {"metadata": {"labels": {"app": "web"}}}
    sets = [
        {"metadata": {"name": f"r{at}"}, "spec": {"replicas": n, "template": template}} for at, n in enumerate(replicas)
    ]
    assert health("v1/services", SELECTING, readyEndpoints=0, related={"replicasets": sets}) == expected
