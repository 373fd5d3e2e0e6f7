"""The judgment of health, and its agreement with ``ctl why`` and ``ctl tree``."""

import json
import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.control.insight.health.containers import judge_container
from knarr.control.insight.health.custom import judge_custom
from knarr.control.insight.object_health import health_of
from knarr.control.insight.overview import overview
from knarr.control.insight.tree import state_of
from knarr.control.insight.why import why
from tests.unit.control.insight.conftest import NOW_S


def ago(seconds):
    return time.strftime("%FT%TZ", time.gmtime(NOW_S - seconds))


def running(uptime_s, ready=True, restarts=0, code=1):
    last = {"terminated": {"exitCode": code, "startedAt": ago(uptime_s + 5), "finishedAt": ago(uptime_s)}}
    state = {"running": {"startedAt": ago(uptime_s)}}
    return {"state": state, "ready": ready, "restartCount": restarts, "lastState": last if restarts else {}}


def waiting(reason):
    return {"state": {"waiting": {"reason": reason}}}


def pod(main, sidecar=None, probe=False, phase="Running", node="a", age_s=30, **metadata):
    """The manifest of a pod of the workload with the UID ``owner``."""
    container = {"image": "box", "readinessProbe": {"exec": {"command": ["true"]}} if probe else None}
    spec = {"nodeName": node, "containers": [{"name": "main", **container}]}
    is_ready = all(item.get("ready") for item in (main, sidecar or main))
    status = {"phase": phase, "conditions": [{"type": "Ready", "status": str(is_ready)}]}
    status["containerStatuses"] = [{"name": "main", **main}]
    if sidecar:
        spec["initContainers"] = [{"name": "side", "restartPolicy": "Always", **container}]
        status["initContainerStatuses"] = [{"name": "side", **sidecar}]
    owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "owner", "controller": True}
    metadata = {"name": "p", "creationTimestamp": ago(age_s), "ownerReferences": [owner], **metadata}
    return json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec, "status": status})


EXITED = {"state": {"terminated": {"exitCode": 3}}}
OWNER = "{apiVersion: apps/v1, kind: ReplicaSet, metadata: {name: web, uid: owner}, spec: {replicas: 1}}"
LOST_NODE = "{apiVersion: v1, kind: Node, metadata: {name: lost}}"
PODS = {
    "ready": (pod(running(20)), "ready", "ready"),
    "being created": (pod(waiting("ContainerCreating"), phase="Pending"), "starting", "starting"),
    "slow to be created": (pod(waiting("ContainerCreating"), phase="Pending", age_s=90), "unknown", "pending"),
    "without its image": (pod(waiting("ErrImagePull"), phase="Pending"), "failing", "failing"),
    "warming up": (pod(running(39, ready=False), probe=True), "starting", "starting"),
    "warming up after a reboot": (pod(running(5, False, 1, code=143), probe=True), "starting", "starting"),
    "never ready": (pod(running(40, ready=False), probe=True), "failing", "failing"),
    "down": (pod(EXITED), "failing", "failing"),
    "just restarted": (pod(running(2, restarts=1)), "failing", "failing"),
    "restarted and probed": (pod(running(2, restarts=1), probe=True), "ready", "ready"),
    "between crashes": (pod(running(2, restarts=2), probe=True), "failing", "failing"),
    "recovered": (pod(running(20, restarts=2)), "ready", "ready"),
    "sidecar just restarted": (pod(running(20), running(2, restarts=1)), "failing", "failing"),
    "sidecar warming up": (pod(running(5), running(5, ready=False), probe=True), "starting", "starting"),
    "sidecar never starts": (
        pod(waiting("PodInitializing"), running(50, ready=False), probe=True, phase="Pending"),
        "failing",
        "failing",
    ),
    "not scheduled": (pod({}, phase="Pending", node=""), "pending", "pending"),
    "on a lost node": (pod(running(20), node="lost"), "unreachable", "unreachable"),
    "killed by its deletion": (pod(EXITED, phase="Failed", deletionTimestamp=ago(1)), "terminating", "starting"),
    "stuck in its deletion": (pod(running(20), deletionTimestamp=ago(20)), "failing", "failing"),
}


@pytest.fixture
def view(make_world, node):
    return lambda *manifests, hidden=(): make_world("\n---\n".join([node("a"), *manifests]), hidden)


def assert_judged(cluster, plural, state):
    [obj] = cluster.list(plural)
    health = health_of(obj, cluster)
    response = why(obj, cluster)
    assert health.state == state
    assert response.is_problem == state_of(obj, cluster)[1] == health.is_problem, response.summary
    assert response.is_progressing == (state in ("starting", "terminating")), response.summary


@pytest.mark.parametrize("name", PODS)
def test_why_and_tree_agree_with_the_judgment_of_a_pod_and_its_workload(view, name):
    manifest, pod_state, workload_state = PODS[name]
    cluster = view(manifest, OWNER, LOST_NODE)
    assert_judged(cluster, "pods", pod_state)
    assert_judged(cluster, "replicasets", workload_state)


def test_a_failed_pod_no_longer_counts_once_it_is_replaced(view):
    failed = pod(EXITED, phase="Failed", name="old")
    assert_judged(view(OWNER, failed), "replicasets", "failing")
    assert_judged(view(OWNER, failed, pod(running(20))), "replicasets", "ready")


def test_a_job_that_has_succeeded_after_a_retry_is_not_failing(view):
    status = "{failed: 1, conditions: [{type: Complete, status: 'True'}]}"
    job = f"{{apiVersion: batch/v1, kind: Job, metadata: {{name: web, uid: owner}}, status: {status}}}"
    assert_judged(view(job, pod(EXITED, phase="Failed")), "jobs", "completed")


@pytest.mark.parametrize(
    ("app", "reason", "state"),
    [("web", "ContainerCreating", "starting"), ("web", "ErrImagePull", "failing"), ("other", "", "failing")],
)
def test_a_service_without_endpoints_is_failing_unless_its_pods_are_starting(view, app, reason, state):
    service = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}}}"
    assert_judged(view(service, pod(waiting(reason), phase="Pending", labels={"app": app})), "services", state)


def test_the_overview_mentions_other_namespaces_on_request(view):
    cluster = view(pod(EXITED, namespace="shop"), pod(running(20), namespace="blog"))
    assert not overview(cluster, "default").reasons
    response = overview(cluster, "default", with_other_namespaces=True)
    assert [reason.text for reason in response.reasons] == ["In namespace shop, pod/p needs attention."]
    assert [step.command for step in response.next] == ["ctl why -A"]
    assert not response.is_problem
    assert not overview(cluster, "shop", with_other_namespaces=True).next


@pytest.mark.parametrize(
    ("state", "restarts", "expected"),
    [
        ({"Status": "running"}, 1, "ready"),
        ({"Status": "running"}, 2, "failing"),
        ({"Status": "running", "Health": {"Status": "starting"}}, 0, "starting"),
        ({"Status": "running", "Health": {"Status": "unhealthy"}}, 0, "failing"),
        ({"Status": "restarting"}, 1, "failing"),
        ({"Status": "created"}, 0, "stopped"),
        ({"Status": "created", "Error": "port is already allocated"}, 0, "failing"),
        ({"Status": "exited"}, 0, "completed"),
        ({"Status": "exited", "ExitCode": 1}, 0, "failing"),
        ({"Status": "exited", "ExitCode": 137}, 0, "stopped"),
        ({"Status": "exited", "ExitCode": 137, "OOMKilled": True}, 0, "failing"),
    ],
)
def test_a_docker_container(state, restarts, expected):
    assert judge_container({"ExitCode": 0, **state}, restarts, uptime_s=1).state == expected


def conditions(*entries, **fields):
    """A status whose conditions are given as "TYPE STATUS [REASON [OBSERVED_GENERATION]]"."""
    keys = ("type", "status", "reason", "observedGeneration")
    return {"conditions": [dict(zip(keys, entry.split(), strict=False)) for entry in entries], **fields}


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        (None, "unknown"),
        ({"cargo": 7, "phase": "Sailing"}, "unknown"),
        (conditions("Ready True", "Degraded False", "Paused False", "NoErrors True"), "ready"),
        (conditions("Ready False IssuerMissing"), "failing"),
        (conditions("Ready False Creating"), "starting"),
        (conditions("Ready False ProvisioningFailed"), "failing"),
        (conditions("Ready False Suspended"), "stopped"),
        (conditions("Ready Unknown"), "unknown"),
        (conditions("Ready False", "Ready True"), "ready"),
        (conditions("Ready True", "Stalled True"), "failing"),
        (conditions("Ready True", "Synced False ReconcileError"), "failing"),
        (conditions("UpgradeAvailable False", "Ready True"), "ready"),
        (conditions("Available True", "Progressing False ProgressDeadlineExceeded"), "failing"),
        (conditions("Ready True", observedGeneration=1), "unknown"),
        (conditions("Ready False Failed 1"), "unknown"),
        (conditions("Ready False Failed 2", observedGeneration=1), "failing"),
        (conditions("Ready True", observedGeneration="a1b2"), "ready"),
        ({"ancestors": [conditions("Accepted False Conflicted")]}, "failing"),
        ({"phase": "Failed", "observedGeneration": 1}, "unknown"),
        ({"state": "CREATE_FAILED"}, "failing"),
        ({"state": "Failed: not found"}, "failing"),
        ({"state": "NotReady"}, "failing"),
        ({"state": "Failover"}, "unknown"),
        ({"phase": "Done"}, "ready"),
        ({"state": "FINISHED"}, "ready"),
        ({"phase": "NotDone"}, "unknown"),
        ({"phase": "Running", "lastState": "Failed"}, "ready"),
        ({"phase": "Running", "health": {"status": "Degraded"}}, "failing"),
        ({"phase": "Running", "ready": False}, "unknown"),
        ({"failureMessage": "out of quota"}, "failing"),
    ],
)
def test_the_second_generation_of_a_custom_resource(status, expected):
    assert judge_custom(status, generation=2).state == expected


KEYS = st.sampled_from(["conditions", "type", "status", "reason", "message", "observedGeneration", "health", "parents"])
SCALARS = st.none() | st.booleans() | st.floats() | st.sampled_from(["", "Ready", "False", "²", "Failed"])


@given(st.recursive(SCALARS, lambda values: st.lists(values) | st.dictionaries(KEYS, values), max_leaves=12))
def test_a_status_of_any_shape_can_be_described(status):
    assert judge_custom(status, generation=1).describe()
