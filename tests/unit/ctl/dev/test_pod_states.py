"""When ``ctl dev`` reports a workload as ready."""

import time
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from knarr.control.client import errors
from knarr.ctl.client.context import Context
from knarr.ctl.client.urls.listeners import Observation
from knarr.ctl.dev.targets.pods import report
from knarr.ctl.dev.targets.pods.pod_states import is_ready
from knarr.ctl.dev.targets.pods.readiness import judge
from knarr.ctl.dev.targets.pods.report import Reporter
from knarr.ctl.dev.targets.pods.templates import prepare
from knarr.ctl.dev.targets.status import exposed_ports
from knarr.protos.k8s.batch_v1_pb2 import Job
from knarr.protos.k8s.core_v1_pb2 import Pod
from knarr.protos.knarr.insight_pb2 import WhyResponse

RUNNING = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
READY = Pod(spec={"containers": [{"readinessProbe": {}}]}, status=RUNNING)


@pytest.mark.parametrize(
    ("kind", "pods", "expected"),
    [
        ("Deployment", [READY, READY], "ready"),
        ("Deployment", [READY], "starting"),
        ("Deployment", [READY, Pod()], "starting"),
        ("Job", [READY, READY], "starting"),
        ("Job", [Pod(status={"phase": "Succeeded"})], "completed"),
    ],
)
def test_a_deployment_needs_all_its_replicas_and_a_job_must_succeed(kind, pods, expected):
    version, spec = ("batch/v1", {}) if kind == "Job" else ("apps/v1", {"replicas": 2})
    spec["template"] = {"spec": {"containers": [{"name": "web", "image": "web"}]}}
    document = {"apiVersion": version, "kind": kind, "metadata": {"name": "web", "namespace": "a"}, "spec": spec}
    reporter = Reporter(
        Context(server="127.0.0.1:1"), None, SimpleNamespace(of_revision=lambda _: pods, all=list, terminating=list)
    )
    reporter.expect(prepare([document], "shop", lambda *_: None, {}), [])
    reporter.poll()
    assert [status.state for status in reporter.statuses()] == [expected]


@pytest.mark.parametrize("field", ["completions", "parallelism"])
def test_a_job_of_several_pods_has_not_completed_with_its_first(field):
    spec = {field: 3, "template": {"spec": {"containers": [{"name": "web", "image": "web"}]}}}
    document = {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "web", "namespace": "a"}, "spec": spec}
    job = Job()
    pods = [Pod(status={"phase": "Succeeded"})]

    async def get(*identity):
        assert identity == (Job, "web", "a")
        return job

    listed = SimpleNamespace(of_revision=lambda _: pods, all=list, terminating=list)
    reporter = Reporter(Context(server="127.0.0.1:1"), SimpleNamespace(get=get), listed)
    reporter.expect(prepare([document], "shop", lambda *_: None, {}), [])
    for expected in ("starting", "completed"):
        reporter.poll()
        assert [status.state for status in reporter.statuses()] == [expected]
        job.status.conditions.add(type="Complete", status="True")


def workload(kind, version="v1", **pod):
    template = {"spec": {"containers": [{"name": "web", "image": "web", **pod.pop("container", {})}], **pod}}
    spec = {"Pod": template["spec"], "CronJob": {"jobTemplate": {"spec": {"template": template}}}}
    metadata = {"name": "web", "namespace": "a"}
    document = {
        "apiVersion": version,
        "kind": kind,
        "metadata": metadata,
        "spec": spec.get(kind, {"template": template}),
    }
    return prepare([document], "shop", lambda *_: None, {})


def reporter_of(pods, client=None):
    return Reporter(
        Context(server="127.0.0.1:1"), client, SimpleNamespace(of_revision=lambda _: pods, all=list, terminating=list)
    )


@pytest.mark.parametrize(
    ("workloads", "pods", "expected"),
    [
        (workload("Pod", restartPolicy="Never"), [READY], "starting"),
        (workload("Pod", restartPolicy="OnFailure"), [Pod(status={"phase": "Succeeded"})], "completed"),
        (workload("Pod", restartPolicy="Never", container={"ports": [{"containerPort": 80}]}), [READY], "ready"),
        (workload("Pod"), [READY], "ready"),
        (workload("CronJob", "batch/v1"), [READY], "starting"),
        (workload("CronJob", "batch/v1"), [], "completed"),
    ],
)
def test_a_task_is_never_ready(workloads, pods, expected):
    reporter = reporter_of(pods)
    reporter.expect(workloads, [])
    reporter.poll()
    assert [status.state for status in reporter.statuses()] == [expected]


@pytest.mark.parametrize(
    ("container", "observed", "running_s", "follows_failure", "caveat"),
    [
        ({}, Observation(), 0.1, False, None),
        ({}, Observation(), 1, False, " (nothing was checked: it has no readiness probe or port)"),
        ({}, Observation(has_exited=True), 9, False, None),
        ({}, Observation(), 4, True, None),
        ({"readinessProbe": {}}, Observation(), 0, True, ""),
        ({"ports": [{}]}, Observation(ports={80}), 0, False, ""),
        ({"ports": [{}]}, Observation(ports={81}), 1, False, None),
        ({"ports": [{}]}, Observation(ports={81}), 9, False, ", but does not listen on port 80 yet"),
        ({"ports": [{"hostPort": 8080}]}, Observation(ports=set()), 9, False, None),
    ],
)
def test_ready_says_what_was_not_checked(container, observed, running_s, follows_failure, caveat):
    ports = [{"containerPort": 80, "protocol": "TCP", **port} for port in container.get("ports", ())]
    verdict = judge(
        Pod(spec={"containers": [container | {"ports": ports}]}), observed, running_s, follows_failure, True
    )
    assert (verdict.caveat if verdict.is_ready else None) == caveat


@pytest.mark.parametrize(
    ("listening", "running_s", "caveat"),
    [({5432}, 0, ""), (set(), 2, None), (set(), 20, ", but does not listen on port 5432 yet")],
)
def test_an_exposed_port_is_checked(listening, running_s, caveat):
    verdict = judge(Pod(spec={"containers": [{}]}), Observation(ports=listening), running_s, False, True, {5432})
    assert (verdict.caveat if verdict.is_ready else None) == caveat


@pytest.mark.parametrize(
    ("service", "expected"),
    [
        ({"command": ["postgres"]}, {5432}),
        ({"build": {"context": "."}, "expose": ["81", "90-99/TCP", "53/udp"]}, {81, 90, 5432}),
        ({"build": {"context": "."}, "command": ["celery"]}, set()),
    ],
)
def test_the_exposed_ports_come_from_the_image_and_the_service(service, expected):
    assert exposed_ports(service, ["5432/tcp", "5353/udp"]) == expected


@pytest.mark.parametrize(
    ("observed", "state", "text"),
    [
        (Observation(ports=set()), "starting", "is still starting: nothing listens on port 80 yet"),
        (Observation(ports={81}), "starting", "It listens on port 81"),
        (Observation(ports=set(), loopback_ports=frozenset({80})), "failed", "0.0.0.0"),
    ],
)
def test_only_a_server_on_localhost_is_told_to_listen_on_all_addresses(capsys, monkeypatch, observed, state, text):
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now)
    monkeypatch.setattr(report, "time", clock)
    ports = [{"containerPort": 80, "hostPort": 80, "protocol": "TCP"}]
    reporter = reporter_of([Pod(spec={"containers": [{"ports": ports}]}, status=RUNNING)])
    reporter._observe = lambda pod: observed
    reporter.expect(workload("Deployment", "apps/v1"), [])
    for clock.now in (1, 40, 50):
        reporter.poll()
    printed = capsys.readouterr().err
    assert printed.count(text) == 1 and ("0.0.0.0" in printed) == (state == "failed")
    assert [status.state for status in reporter.statuses()] == [state]
    observed = Observation(ports={80})
    reporter.poll()
    assert capsys.readouterr().err == "deployment/web is ready\n"


@pytest.mark.parametrize(("last_run_s", "uptime_s", "expected"), [(0, 2, False), (20, 15, False), (20, 60, True)])
def test_a_restarted_container_must_outlive_its_last_run(last_run_s, uptime_s, expected):
    last = {"terminated": {"exitCode": 1, "finishedAt": {"seconds": last_run_s}}}
    running = {"running": {"startedAt": {"seconds": int(time.time()) - uptime_s}}}
    status = {"ready": True, "restartCount": 1, "state": running, "lastState": last}
    assert is_ready(Pod(status={**RUNNING, "containerStatuses": [status]})) is expected


def test_a_crash_is_not_explained_by_a_newer_status_and_its_successor_must_prove_itself(capsys, monkeypatch):
    now = 0
    monkeypatch.setattr(report, "time", SimpleNamespace(monotonic=lambda: now))
    pods = [Pod(status={"containerStatuses": [{"state": {"terminated": {"exitCode": 1}}}]})]
    client = AsyncMock(is_http=False)
    reporter = reporter_of(pods, client)
    reporter.expect(workload("Deployment", "apps/v1"), [])
    restarted = Pod(status={"containerStatuses": [{"state": {"running": {}}, "restartCount": 1}]})
    for live, summary in (restarted, "The node no longer has its container."), (pods[0], "It is crash-looping."):
        client.get.return_value, client.why.return_value = live, WhyResponse(is_problem=True, summary=summary)
        reporter.poll()
    assert capsys.readouterr().err.startswith("deployment/web is not ready: It is crash-looping.")
    pods[:] = [Pod(status=RUNNING)]
    reporter.expect(workload("Deployment", "apps/v1", hostname="next"), [])
    for now in (1, 3, 7):
        reporter.poll()
        assert capsys.readouterr().err.startswith("deployment/web is ready (nothing was checked") == (now == 7)


@pytest.mark.parametrize(("code", "state"), [(1, "failed"), (255, "failed"), (143, "ready")])
def test_a_first_crash_is_reported_even_if_the_container_was_never_seen_down(capsys, monkeypatch, code, state):
    now = 0
    monkeypatch.setattr(report, "time", SimpleNamespace(monotonic=lambda: now))
    pod = Pod(spec=READY.spec, status=READY.status)
    reporter = reporter_of([pod])
    reporter.expect(workload("Pod"), [])
    reporter.poll()
    last = {"terminated": {"exitCode": code, "finishedAt": {"seconds": 20}}}
    pod.status.containerStatuses.add(name="web", ready=True, restartCount=1, state={"running": {}}, lastState=last)
    for seconds, expected in (1, state), (25, state), (40, "ready"):
        now = seconds
        reporter.poll()
        assert [status.state for status in reporter.statuses()] == [expected]
    assert capsys.readouterr().err.count(f"exited with code {code}") == (state == "failed")


@pytest.mark.parametrize(
    ("lookup_error", "state", "text"),
    [(errors.NotFound("gone"), "failed", "was deleted"), (None, "starting", "scaled to 0")],
)
def test_a_workload_is_no_longer_ready_once_its_pods_are_gone(monkeypatch, lookup_error, state, text):
    now = 0
    monkeypatch.setattr(report, "time", SimpleNamespace(monotonic=lambda: now))
    client = AsyncMock(is_http=False)
    client.get.side_effect = lookup_error
    client.why.return_value = WhyResponse(summary="It is scaled to 0.")
    pods = []
    reporter = reporter_of(pods, client)
    reporter.expect(workload("Deployment", "apps/v1"), [])
    for seconds, current, expected in (
        (0, [READY], "ready"),
        (1, [], "starting"),
        (9, [], state),
        (10, [READY], "ready"),
    ):
        now = seconds
        pods[:] = current
        reporter.poll()
        [status] = reporter.statuses()
        assert status.state == expected
        assert (text in status.error) == (now == 9)
