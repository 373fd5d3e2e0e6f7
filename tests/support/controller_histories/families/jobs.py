"""Histories of Jobs and CronJobs."""

import time

from support.controller_histories.agents import timestamp
from support.controller_histories.history import NODE, History, Move, NotApplicableError
from support.controller_scenarios.cluster import Json
from support.controller_scenarios.manifests import LABELS, template

TEMPLATE = template(nodeName=NODE, restartPolicy="Never")
STARTED = time.time()


def _start_job(history: History, spec: Json, *extra_actions: str) -> list[Move]:
    def create() -> None:
        if history.items("jobs"):
            raise NotApplicableError
        history.create("jobs", {"parallelism": history.randint(1, 3), **TEMPLATE, **spec})

    action = history.one_of("FailJob", "Ignore", "Count", *extra_actions)
    rules = [
        {"action": action, "onExitCodes": {"operator": history.one_of("In", "NotIn"), "values": [3]}},
        {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]},
    ]
    spec |= history.some_of(
        0.4,
        podFailurePolicy={"rules": history.sample(rules, history.randint(1, 2))},
        podReplacementPolicy="Failed",
        backoffLimit=history.randint(1, 3),
        ttlSecondsAfterFinished=0,
    )
    create()
    return [
        *[lambda: history.pod_becomes(0, 0, 0, 1, 3, "evicted", "unready")] * 12,
        *[lambda: history.delete("pods"), history.linger] * 2,
        *history.edits("jobs", suspend=[True, False], parallelism=range(4)) * 2,
        lambda: history.delete("jobs", history.one_of("Background", "Foreground", "Orphan")),
        *[create] * 12,
    ]


def plain_job(history: History) -> list[Move]:
    return _start_job(history, history.some_of(0.7, completions=history.randint(2, 5)))


def indexed_job(history: History) -> list[Move]:
    def resize() -> None:
        size = history.randint(1, 5)
        history.patch("jobs", {"completions": size, "parallelism": size})

    rule = history.one_of(
        {"succeededCount": 2}, {"succeededIndexes": "0-1"}, {"succeededIndexes": "1,2", "succeededCount": 1}
    )
    spec = {"completionMode": "Indexed", "completions": history.randint(3, 4)}
    spec |= history.some_of(0.4, successPolicy={"rules": [rule]})
    actions = history.one_of([], ["FailIndex"])
    if actions:
        spec |= {"backoffLimitPerIndex": history.randint(0, 1)} | history.some_of(0.5, maxFailedIndexes=1)
    return [*_start_job(history, spec, *actions), resize, resize]


def cronjob(history: History) -> list[Move]:
    """Each new schedule was due some hours ago, and later than the previous one, so a sync finds a missed run."""
    due_times = (time.gmtime(STARTED - 600 * number) for number in range(60, 0, -1))

    def reschedule() -> None:
        due = next(due_times)
        history.patch("cronjobs", {"schedule": f"{due.tm_min} {due.tm_hour} * * *"})

    def run() -> None:
        reschedule()
        history.patch("cronjobs", metadata={"labels": {"edit": history.new_name()}})

    policies = ["Allow", "Forbid", "Replace"]
    spec = {
        "schedule": f"0 0 1 {(time.gmtime(STARTED).tm_mon + 1) % 12 + 1} *",  # in the month after the next
        "timeZone": "Etc/UTC",
        "concurrencyPolicy": history.choice(policies),
        "jobTemplate": {"metadata": {"labels": LABELS}, "spec": {"backoffLimit": 0, **TEMPLATE}},
    }
    history.create("cronjobs/tick", spec)
    last_run = timestamp(STARTED - 86400 * history.one_of(1, 200))
    history.patch("cronjobs/tick/status", status={"lastScheduleTime": last_run})
    return [
        *[run] * 6,
        *[lambda: history.pod_becomes(0, 0, 1)] * 4,
        reschedule,
        lambda: history.delete("jobs"),
        *history.edits("cronjobs", suspend=[True, False], concurrencyPolicy=policies),
        *history.edits("cronjobs", successfulJobsHistoryLimit=[0, 1], failedJobsHistoryLimit=[0, 1]),
        *history.edits("cronjobs", startingDeadlineSeconds=[60, 90000, None]),
    ]
