"""When ``ctl dev`` reports a workload as ready, and when it stops waiting for an optional dependency."""

import time
from types import SimpleNamespace

import pytest

from knarr.ctl.dev.targets.pods.report import Reporter
from knarr.ctl.dev.targets.pods.templates import prepare
from knarr.ctl.dev.targets.start_order import has_failed
from knarr.protos.k8s.batch_v1_pb2 import Job
from knarr.protos.k8s.core_v1_pb2 import Pod

READY = Pod(status={"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]})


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
    reporter = Reporter(None, None, SimpleNamespace(of_revision=lambda _: pods, all=list, terminating=list))
    reporter.expect(prepare([document], "shop", lambda *_: None, {}), [])
    reporter.poll()
    assert [status.state for status in reporter.statuses()] == [expected]


@pytest.mark.parametrize("field", ["completions", "parallelism"])
def test_a_job_of_several_pods_has_not_completed_with_its_first(field):
    spec = {field: 3, "template": {"spec": {"containers": [{"name": "web", "image": "web"}]}}}
    document = {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "web", "namespace": "a"}, "spec": spec}
    job, pods = Job(), [Pod(status={"phase": "Succeeded"})]

    async def get(*identity):
        assert identity == (Job, "web", "a")
        return job

    listed = SimpleNamespace(of_revision=lambda _: pods, all=list, terminating=list)
    reporter = Reporter(None, SimpleNamespace(get=get), listed)
    reporter.expect(prepare([document], "shop", lambda *_: None, {}), [])
    for expected in ("starting", "completed"):
        reporter.poll()
        assert [status.state for status in reporter.statuses()] == [expected]
        job.status.conditions.add(type="Complete", status="True")


@pytest.mark.parametrize(
    ("age_s", "is_ready", "expected"), [(None, False, False), (5, False, False), (95, True, False), (95, False, True)]
)
def test_a_dependency_has_failed_once_its_health_checks_are_used_up(age_s, is_ready, expected):
    state = {"running": {"startedAt": {"seconds": int(time.time()) - age_s}}} if age_s else {"waiting": {}}
    assert has_failed([Pod(status={"containerStatuses": [{"state": state, "ready": is_ready}]})], {}) is expected
