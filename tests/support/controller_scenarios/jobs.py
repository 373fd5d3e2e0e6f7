"""Scenarios for Jobs and CronJobs."""

from collections.abc import Iterator

from support.controller_scenarios.cluster import Cluster
from support.controller_scenarios.comparison import Step
from support.controller_scenarios.manifests import (
    has_reason,
    job,
    pod,
    template,
)

JOB = "jobs/import"


def job_is_resumed_and_expires(cluster: Cluster) -> Iterator[Step]:
    cluster.create(JOB, job("exit0", completions=2, suspend=True))
    yield Step("suspended", lambda: has_reason(cluster, JOB, "Suspended", "JobSuspended"))
    cluster.patch(JOB, {"suspend": False})
    yield Step("complete", lambda: has_reason(cluster, JOB, "Complete", "CompletionsReached"), exit0=2)
    cluster.patch(JOB, {"ttlSecondsAfterFinished": 0})
    yield Step("expired", lambda: not cluster.items("jobs"))


def job_fails_on_eviction_by_a_taint(cluster: Cluster) -> Iterator[Step]:
    policy = {"rules": [{"action": "FailJob", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]}]}
    cluster.create(JOB, {"podFailurePolicy": policy, **template(restartPolicy="Never", nodeName="west-1")})
    yield Step("running", v1=1)
    cluster.patch("nodes/west-1", {"taints": [{"key": "repair", "effect": "NoExecute"}]})
    yield Step("failed", lambda: has_reason(cluster, JOB, "Failed", "PodFailurePolicy"))


def job_fails_an_index(cluster: Cluster) -> Iterator[Step]:
    policy = {"rules": [{"action": "FailIndex", "onExitCodes": {"operator": "NotIn", "values": [1]}}]}
    indexed = {"completionMode": "Indexed", "completions": 2, "parallelism": 2, "backoffLimitPerIndex": 3}
    cluster.create(JOB, job("v1", podFailurePolicy=policy, **indexed))
    yield Step("running", v1=2)
    for running, image in zip(cluster.items("pods"), ("exit0", "exit7"), strict=True):
        cluster.patch(f"pods/{running['metadata']['name']}", pod(image))
    yield Step("failed", lambda: has_reason(cluster, JOB, "Failed", "FailedIndexes"), exit0=1, exit7=1)


def job_shrinks_and_times_out(cluster: Cluster) -> Iterator[Step]:
    cluster.create(JOB, job("v1", completionMode="Indexed", completions=3, parallelism=3))
    yield Step("running", v1=3)
    cluster.patch(JOB, {"completions": 1, "parallelism": 1})
    yield Step("shrunk", v1=1)
    cluster.patch(JOB, {"activeDeadlineSeconds": 1})
    yield Step("failed", lambda: has_reason(cluster, JOB, "Failed", "DeadlineExceeded"))


def job_replaces_a_deleted_pod(cluster: Cluster) -> Iterator[Step]:
    cluster.create(JOB, job("v1"))
    yield Step("running", v1=1)
    cluster.delete(cluster.first("pods"))
    yield Step("replaced", lambda: cluster.get(JOB)["status"].get("failed"), v1=1)


def cronjob_catches_up(cluster: Cluster) -> Iterator[Step]:
    cluster.create(
        "cronjobs/yearly",
        {"schedule": "@yearly", "timeZone": "UTC", "suspend": True, "jobTemplate": {"spec": job("exit0")}},
    )
    cluster.patch("cronjobs/yearly/status", status={"lastScheduleTime": "2020-01-01T00:00:00Z"})
    cluster.patch("cronjobs/yearly", {"suspend": False})
    yield Step("complete", lambda: "lastSuccessfulTime" in cluster.get("cronjobs/yearly")["status"], exit0=1)
    cluster.patch("cronjobs/yearly", {"successfulJobsHistoryLimit": 0})
    yield Step("without history")
