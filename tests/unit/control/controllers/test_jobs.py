"""Jobs in a simulated cluster: the test finishes pods, and the controller may crash between any two writes."""

from itertools import chain, repeat
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from knarr.containers.leniencies import Leniency
from knarr.control.api import meta
from knarr.control.api.codec import from_json
from knarr.control.api.defaults import set_defaults
from knarr.control.api.kinds import by_message
from knarr.control.apiserver.admission.strategy import prepare_create
from knarr.control.controllers.jobs.failure_policy import FAILURES, backoff_left
from knarr.control.controllers.jobs.job_plan import CONTROLLER, expires_in, finished_condition, is_managed, reconcile
from knarr.control.controllers.jobs.tracking import INDEX, TRACKING, index_of, is_tracked
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.meta_v1_pb2 import Time

NOW = 1_000_000.0
END = ("Complete", "Failed")


def new_job(**spec: Any) -> Any:
    pod = {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}
    body = {"template": {"spec": pod}, **spec}
    job = from_json(
        {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "pi", "namespace": "default"}, "spec": body}
    )
    prepare_create(by_message(job), job, Time(seconds=int(NOW)))
    set_defaults(job)
    return job


class World:
    """One job and its pods, with a simulated apiserver, node and user."""

    def __init__(self, **spec: Any) -> None:
        self.job = new_job(**spec)
        self.now = NOW
        self.pods: dict[str, core.Pod] = {}
        self.created_count = 0
        self.requeue_after_s: float | None = None

    def step(self, writes: int = 4) -> None:
        """Reconcile once. The controller crashes after ``writes`` kinds of writes."""
        if finished_condition(self.job):
            return
        actions = reconcile(self.job, self.pods.values(), True, self.now)
        self.requeue_after_s = actions.requeue_after_s
        for write in [
            lambda: [self._let_go(pod) for pod in actions.free],
            lambda: [self._create(pod) for pod in actions.create],
            lambda: [self.delete(pod.metadata.name) for pod in actions.delete],
            lambda: actions.status is not None and self.job.status.CopyFrom(actions.status),
        ][:writes]:
            write()

    def settle(self) -> World:
        """Reconcile until the state is stable."""
        before = None
        while before != (before := (self.job.SerializeToString(deterministic=True), str(self.pods))):
            self.step()
        return self

    def _create(self, pod: core.Pod) -> None:
        created = meta.copy_of(pod)
        created.metadata.name = created.metadata.uid = f"p{self.created_count}"
        created.metadata.creationTimestamp.seconds = int(self.now)
        created.status.phase = "Running"
        self.pods[created.metadata.name] = created
        self.created_count += 1

    def _let_go(self, pod: core.Pod) -> None:
        stored = self.pods[pod.metadata.name]
        stored.metadata.finalizers.remove(TRACKING)
        if meta.is_deleting(stored) and not stored.metadata.deletionGracePeriodSeconds:
            del self.pods[pod.metadata.name]

    def delete(self, name: str, grace_s: int = 30) -> None:
        """Request deletion of a pod. A running pod keeps running until ``end`` is called."""
        metadata = self.pods[name].metadata
        if not metadata.HasField("deletionTimestamp"):
            metadata.deletionTimestamp.seconds = int(self.now) + grace_s
            metadata.deletionGracePeriodSeconds = 0 if meta.pod_is_finished(self.pods[name]) else grace_s
        self._remove(name)

    def _remove(self, name: str) -> None:
        metadata = self.pods[name].metadata
        deleted = metadata.HasField("deletionTimestamp") and not metadata.deletionGracePeriodSeconds
        if deleted and not metadata.finalizers:
            del self.pods[name]

    def end(self, name: str, code: int = 0) -> None:
        """Terminate the pod's container."""
        pod = self.pods[name]
        pod.status.phase = "Failed" if code else "Succeeded"
        del pod.status.containerStatuses[:]
        state = pod.status.containerStatuses.add(name="c").state
        state.terminated.exitCode, state.terminated.finishedAt.seconds = code, int(self.now)
        if meta.is_deleting(pod):
            pod.metadata.deletionGracePeriodSeconds = 0
        self._remove(name)

    def running(self) -> list[str]:
        return [name for name, pod in self.pods.items() if not meta.pod_is_finished(pod) and not meta.is_deleting(pod)]

    def conditions(self) -> dict[str, str]:
        return {
            condition.type: condition.reason for condition in self.job.status.conditions if condition.status == "True"
        }

    def counts(self) -> tuple[int, int, int]:
        status = self.job.status
        return status.active, status.succeeded, status.failed


def test_a_job_runs_one_pod_and_completes() -> None:
    cluster = World().settle()
    assert cluster.counts() == (1, 0, 0) and cluster.job.status.startTime.seconds == NOW
    (name,) = cluster.running()
    assert cluster.pods[name].metadata.labels["batch.kubernetes.io/job-name"] == "pi"
    cluster.now += 5
    cluster.end(name)
    cluster.settle()
    assert cluster.counts() == (0, 1, 0)
    assert cluster.conditions() == {"SuccessCriteriaMet": "CompletionsReached", "Complete": "CompletionsReached"}
    assert cluster.job.status.completionTime.seconds == NOW + 5
    assert not is_tracked(cluster.pods[name])


@settings(max_examples=60)
@given(
    parallelism=st.integers(1, 4),
    completions=st.integers(1, 5),
    mode=st.sampled_from(["Indexed", "NonIndexed"]),
    happenings=st.lists(st.tuples(st.sampled_from(["end", "fail", "delete"]), st.integers(0, 3), st.integers(0, 4))),
)
def test_every_pod_is_counted_once_despite_deletions_and_controller_crashes(
    parallelism: int, completions: int, mode: str, happenings: list[tuple[str, int, int]]
) -> None:
    cluster = World(parallelism=parallelism, completions=completions, completionMode=mode, backoffLimit=1000)
    succeeded = failed = 0
    for what, which, writes in chain(happenings, repeat(("end", 0, 4))):
        cluster.now += 700  # longer than any back-off
        cluster.step(writes)
        running = cluster.running()
        assert len(running) <= parallelism
        if succeeded == completions:
            break
        if running:
            name = running[which % len(running)]
            if what != "delete":
                cluster.end(name, code=int(what == "fail"))
            if what == "delete" or which % 2:
                cluster.delete(name)
            succeeded = succeeded + (what == "end")
            failed = failed + (what != "end")
    cluster.settle()
    for name in [name for name, pod in cluster.pods.items() if not meta.pod_is_finished(pod)]:
        cluster.end(name, code=143)
    assert finished_condition(cluster.settle().job) == "Complete"
    assert cluster.counts() == (0, completions, failed)
    assert not any(map(is_tracked, cluster.pods.values()))
    assert not cluster.job.status.uncountedTerminatedPods.ListFields()


def test_pods_without_a_number_of_completions_share_the_work() -> None:
    """The first success means that the work is done; the other pods exit on their own."""
    cluster = World(parallelism=3).settle()
    assert not cluster.job.spec.HasField("completions") and len(cluster.running()) == 3
    cluster.end("p0")
    cluster.settle()
    assert cluster.running() == ["p1", "p2"] and not finished_condition(cluster.job)
    cluster.end("p1")
    cluster.end("p2")
    assert cluster.settle().counts() == (0, 3, 0) and finished_condition(cluster.job) == "Complete"


def test_each_index_succeeds_once() -> None:
    cluster = World(completions=4, parallelism=2, completionMode="Indexed").settle()
    pod = cluster.pods["p1"]
    assert (pod.spec.hostname, pod.metadata.generateName, index_of(pod)) == ("pi-1", "pi-1-", 1)
    assert pod.metadata.labels[INDEX] == "1"
    (variable,) = pod.spec.containers[0].env
    assert variable.valueFrom.fieldRef.fieldPath == f"metadata.labels['{INDEX}']"
    cluster.end("p1")
    assert cluster.settle().job.status.completedIndexes == "1"
    assert [index_of(cluster.pods[name]) for name in cluster.running()] == [0, 2]
    cluster.end("p0")
    cluster.end("p2")
    cluster.settle()
    assert cluster.job.status.completedIndexes == "0-2"
    cluster.end("p3")
    assert cluster.settle().job.status.completedIndexes == "0-3" and finished_condition(cluster.job) == "Complete"


def test_failed_pods_are_replaced_with_backoff_until_the_limit() -> None:
    cluster = World(backoffLimit=2)
    waits = []
    for _ in range(3):
        cluster.settle()
        cluster.end(cluster.running()[0], code=1)
        cluster.settle()
        waits.append(cluster.requeue_after_s)
        assert not cluster.running()
        cluster.now += cluster.requeue_after_s or 0
    assert waits == [10, 20, None]
    assert cluster.counts() == (0, 0, 3)
    assert cluster.conditions() == {"FailureTarget": "BackoffLimitExceeded", "Failed": "BackoffLimitExceeded"}
    assert not cluster.job.status.HasField("completionTime")


def test_backoff_is_capped_at_ten_minutes_and_reset_by_a_success() -> None:
    cluster = World(parallelism=20, completions=20).settle()
    for name in cluster.running()[:12]:
        cluster.end(name, code=1)
    assert backoff_left(list(cluster.pods.values()), cluster.now) == 600
    cluster.now += 1
    cluster.end("p15")
    assert backoff_left(list(cluster.pods.values()), cluster.now) == 0


def test_restarts_in_place_count_as_failures() -> None:
    pod = {"restartPolicy": "OnFailure", "containers": [{"name": "c", "image": "i"}]}
    cluster = World(backoffLimit=3, template={"spec": pod}).settle()
    state = cluster.pods["p0"].status.containerStatuses.add(name="c", restartCount=2)
    assert cluster.settle().running()
    state.restartCount = 3
    cluster.settle()
    assert cluster.conditions() == {"FailureTarget": "BackoffLimitExceeded"} and not cluster.running()
    cluster.end("p0", code=137)
    assert cluster.settle().counts() == (0, 0, 1) and finished_condition(cluster.job) == "Failed"


def test_a_deadline_fails_the_job_and_terminates_its_pods() -> None:
    cluster = World(activeDeadlineSeconds=60, parallelism=2, completions=2).settle()
    assert cluster.requeue_after_s == 60
    cluster.now += 60
    cluster.settle()
    assert not cluster.running() and cluster.conditions() == {"FailureTarget": "DeadlineExceeded"}
    assert cluster.job.status.terminating == 2
    cluster.end("p0", code=143)
    assert not finished_condition(cluster.settle().job)
    cluster.end("p1", code=143)
    assert cluster.settle().counts() == (0, 0, 2) and finished_condition(cluster.job) == "Failed"


def test_a_suspended_job_has_no_pods_and_its_deadline_is_reset() -> None:
    cluster = World(suspend=True, activeDeadlineSeconds=60).settle()
    assert not cluster.pods and not cluster.job.status.HasField("startTime")
    assert cluster.conditions() == {"Suspended": "JobSuspended"}
    cluster.job.spec.suspend = False
    cluster.now += 1000
    assert len(cluster.settle().running()) == 1 and not cluster.conditions()
    cluster.job.spec.suspend = True
    assert not cluster.settle().running() and not cluster.job.status.HasField("startTime")
    cluster.end("p0", code=143)
    cluster.now += 1000
    cluster.job.spec.suspend = False
    assert cluster.settle().counts() == (1, 0, 0), "what a suspension ends has not failed"


def test_parallelism_may_change() -> None:
    cluster = World(parallelism=3, completions=9).settle()
    cluster.job.spec.parallelism = 1
    assert len(cluster.settle().running()) == 1
    cluster.job.spec.parallelism = 5
    assert len(cluster.settle().running()) == 5 and cluster.counts() == (5, 0, 0)


def test_a_limit_per_index_fails_one_index_and_runs_the_others() -> None:
    cluster = World(completions=2, parallelism=2, completionMode="Indexed", backoffLimitPerIndex=1).settle()
    cluster.end("p0", code=1)
    cluster.settle()
    assert cluster.running() == ["p1"] and is_tracked(cluster.pods["p0"]), "it knows how often its index has failed"
    cluster.now += 10
    cluster.settle()
    assert cluster.pods["p2"].metadata.annotations[FAILURES] == "1" and not is_tracked(cluster.pods["p0"])
    cluster.end("p2", code=1)
    cluster.settle()
    assert cluster.job.status.failedIndexes == "0" and cluster.running() == ["p1"]
    cluster.end("p1")
    assert cluster.settle().counts() == (0, 1, 2) and cluster.conditions()["Failed"] == "FailedIndexes"


def test_too_many_failed_indexes_fail_the_job() -> None:
    limits = {"backoffLimitPerIndex": 0, "maxFailedIndexes": 1}
    cluster = World(completions=5, parallelism=5, completionMode="Indexed", **limits).settle()
    cluster.end("p0", code=1)
    assert len(cluster.settle().running()) == 4
    cluster.end("p3", code=1)
    assert not cluster.settle().running()
    assert cluster.conditions() == {"FailureTarget": "MaxFailedIndexesExceeded"}
    assert cluster.job.status.failedIndexes == "0,3"


def rule(action: str, operator: str = "In", *codes: int) -> dict[str, Any]:
    return {"action": action, "onExitCodes": {"containerName": "c", "operator": operator, "values": list(codes)}}


def test_a_failure_policy_ignores_some_pods_and_fails_the_job_for_others() -> None:
    disrupted = {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]}
    rules = [disrupted, rule("FailJob", "In", 42), rule("Ignore", "NotIn", 1, 42)]
    cluster = World(backoffLimit=0, podFailurePolicy={"rules": rules}).settle()
    cluster.pods["p0"].status.conditions.add(type="DisruptionTarget", status="True")
    for code in (42, 7):
        cluster.end(cluster.running()[0], code)
        cluster.settle()
        cluster.now += 600
        assert len(cluster.settle().running()) == 1 and cluster.counts() == (1, 0, 0)
    cluster.end("p2", 42)
    cluster.settle()
    assert cluster.counts() == (0, 0, 1) and cluster.conditions()["Failed"] == "PodFailurePolicy"
    message = "Container c for pod default/p2 failed with exit code 42 matching FailJob rule at index 1"
    assert cluster.job.status.conditions[0].message == message


def test_a_failure_policy_may_fail_an_index_immediately() -> None:
    policy = {"podFailurePolicy": {"rules": [rule("FailIndex", "In", 42)]}, "backoffLimitPerIndex": 3}
    cluster = World(completions=2, parallelism=2, completionMode="Indexed", **policy).settle()
    cluster.end("p1", 42)
    assert cluster.settle().job.status.failedIndexes == "1" and cluster.running() == ["p0"]


@pytest.mark.parametrize(("policy", "replaced_at_once"), [("TerminatingOrFailed", True), ("Failed", False)])
def test_a_deleted_pod_is_replaced_according_to_the_replacement_policy(policy: str, replaced_at_once: bool) -> None:
    cluster = World(podReplacementPolicy=policy).settle()
    cluster.delete("p0")
    cluster.settle()
    assert bool(cluster.running()) == replaced_at_once
    assert (cluster.job.status.terminating, cluster.job.status.failed) == (1, replaced_at_once)
    cluster.end("p0", code=143)
    assert cluster.settle().counts() == (1, 0, 1)


def test_a_success_policy_completes_the_job_early() -> None:
    rules = [{"succeededIndexes": "0,2-3", "succeededCount": 2}]
    cluster = World(completions=5, parallelism=5, completionMode="Indexed", successPolicy={"rules": rules}).settle()
    for name in ("p1", "p2"):
        cluster.end(name)
        assert not cluster.settle().conditions()
    cluster.end("p0")
    assert not cluster.settle().running()
    for name in ("p3", "p4"):
        cluster.end(name, code=143)
    assert cluster.settle().counts() == (0, 3, 0)
    assert cluster.conditions() == {"SuccessCriteriaMet": "SuccessPolicy", "Complete": "SuccessPolicy"}


def test_reducing_completions_drops_higher_indexes() -> None:
    cluster = World(completions=3, parallelism=3, completionMode="Indexed").settle()
    cluster.end("p2")
    cluster.settle()
    cluster.job.spec.completions = cluster.job.spec.parallelism = 1
    cluster.settle()
    assert (cluster.running(), cluster.job.status.succeeded, cluster.job.status.completedIndexes) == (["p0"], 0, "")


def test_a_deleted_job_releases_its_pods(now: float) -> None:
    cluster = World(parallelism=2, completions=2).settle()
    cluster.job.metadata.deletionTimestamp.seconds = int(now)
    actions = reconcile(cluster.job, cluster.pods.values(), True, now)
    assert len(actions.free) == 2 and not actions.create and not actions.delete


def test_a_job_that_is_deleted_after_its_failure_fails_when_its_last_pod_ends(now: float) -> None:
    cluster = World(parallelism=2, completions=2, backoffLimit=0).settle()
    cluster.end("p0", code=1)
    assert list(cluster.settle().conditions()) == ["FailureTarget"]
    cluster.job.metadata.deletionTimestamp.seconds = int(now)
    assert list(cluster.settle().conditions()) == ["FailureTarget"]
    cluster.end("p1")
    assert list(cluster.settle().conditions()) == ["FailureTarget", "Failed"]


def test_an_adopted_pod_gets_the_finalizer_before_anything_else(now: float) -> None:
    labels = {"metadata": {"labels": {"a": "b"}}, "spec": {"restartPolicy": "Never"}}
    cluster = World(manualSelector=True, selector={"matchLabels": {"a": "b"}}, template=labels)
    orphan = core.Pod(metadata={"name": "o", "labels": {"a": "b"}})
    actions = reconcile(cluster.job, [orphan], True, now)
    assert (actions.claim.adopt, actions.create, actions.delete) == ([orphan], (), ())


def test_nothing_is_done_while_expectations_are_unsatisfied(now: float) -> None:
    actions = reconcile(new_job(), [], False, now)
    assert (actions.create, actions.delete) == ((), ())


@pytest.mark.parametrize(("ttl", "left"), [({}, None), ({"ttlSecondsAfterFinished": 100}, 70)])
def test_a_finished_job_expires(ttl: dict[str, int], left: float | None, now: float) -> None:
    cluster = World(**ttl).settle()
    assert expires_in(cluster.job, now) is None
    cluster.end("p0")
    assert expires_in(cluster.settle().job, now + 30) == left


def test_jobs_of_other_controllers_are_left_alone() -> None:
    assert is_managed(new_job()) and is_managed(new_job(managedBy=CONTROLLER))
    assert not is_managed(new_job(managedBy="example.com/other"))


def test_an_index_that_overtakes_a_failed_one_is_reported() -> None:
    world = World(completionMode="Indexed", completions=2, backoffLimitPerIndex=1).settle()
    assert not reconcile(world.job, world.pods.values(), True, NOW).leniencies
    world.end("p0", 1)
    assert reconcile(world.job, world.pods.values(), True, NOW).leniencies == [(Leniency.JOB_INDEX, "index 0")]


def test_a_success_policy_without_indexes_counts_any_of_them() -> None:
    policy = {"rules": [{"succeededCount": 2}]}
    cluster = World(completions=3, parallelism=3, completionMode="Indexed", successPolicy=policy).settle()
    cluster.end("p2")
    assert not cluster.settle().conditions()
    cluster.end("p0")
    assert cluster.settle().conditions() == {"SuccessCriteriaMet": "SuccessPolicy"}
