"""CronJobs: which jobs are due, which are deleted, and the resulting status."""

from datetime import UTC, datetime
from typing import Any

import pytest

from knarr.control.api import meta
from knarr.control.api.codec import from_json
from knarr.control.api.defaults import set_defaults
from knarr.control.controllers.jobs.cronjob_plan import DUE_AT, MANUAL, new_job, reconcile


def at(text: str) -> int:
    """The Unix time of a time of day on 2 January 2026."""
    return int(datetime.fromisoformat(f"2026-01-02T{text}").replace(tzinfo=UTC).timestamp())


def cron_job(last: str = "", **spec: Any) -> Any:
    template = {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}}
    body = {"schedule": "*/10 * * * *", "timeZone": "UTC", "jobTemplate": {"spec": {"template": template}}, **spec}
    metadata = {"name": "tick", "namespace": "default", "uid": "u1"}
    obj = from_json({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": metadata, "spec": body})
    set_defaults(obj)
    obj.metadata.creationTimestamp.seconds = at("08:01:00")
    if last:
        obj.status.lastScheduleTime.seconds = at(last)
    return obj


def job(owner: Any, due: str, end: str = "") -> Any:
    obj = new_job(owner, at(due))
    obj.metadata.uid = f"uid-{due}"
    obj.status.startTime.seconds = at(due)
    if end:
        meta.set_condition(obj.status.conditions, end, "True")
    if end == "Complete":
        obj.status.completionTime.seconds = at(due) + 5
    return obj


def test_a_job_is_created_when_due_and_named_after_the_minute() -> None:
    owner = cron_job()
    early = reconcile(owner, [], at("08:09:59"))
    assert (early.create, early.requeue_after_s) == (None, 1)
    actions = reconcile(owner, [], at("08:10:00"))
    assert actions.create.metadata.name == f"tick-{at('08:10:00') // 60}"
    assert actions.create.metadata.annotations[DUE_AT] == "2026-01-02T08:10:00Z"
    assert meta.is_controlled_by(actions.create, owner)
    assert actions.status.lastScheduleTime.seconds == at("08:10:00") and actions.requeue_after_s == 600


def test_only_the_latest_missed_schedule_is_run() -> None:
    actions = reconcile(cron_job(last="08:10:00"), [], at("09:05:00"))
    assert actions.create.metadata.name == f"tick-{at('09:00:00') // 60}" and not actions.events


def test_more_than_a_hundred_missed_schedules_cause_a_warning() -> None:
    actions = reconcile(cron_job(schedule="* * * * *"), [], at("10:00:00"))
    assert actions.create is not None and [event.reason for event in actions.events] == ["TooManyMissedTimes"]
    within = reconcile(cron_job(schedule="* * * * *", startingDeadlineSeconds=600), [], at("10:00:00"))
    assert within.create is not None and not within.events


def test_a_run_past_its_starting_deadline_is_skipped() -> None:
    owner = cron_job(startingDeadlineSeconds=30)
    assert reconcile(owner, [], at("08:10:30")).create is not None
    late = reconcile(owner, [], at("08:10:31"))
    assert late.create is None and [event.reason for event in late.events] == ["MissSchedule"]


@pytest.mark.parametrize(("policy", "created", "deleted"), [("Allow", 1, 0), ("Forbid", 0, 0), ("Replace", 1, 1)])
def test_the_concurrency_policy_applies_to_a_running_job(policy: str, created: int, deleted: int) -> None:
    owner = cron_job(last="08:10:00", concurrencyPolicy=policy)
    actions = reconcile(owner, [job(owner, "08:10:00")], at("08:20:00"))
    assert (actions.create is not None, len(actions.delete)) == (created, deleted)
    assert [reference.name for reference in actions.status.active] == [f"tick-{at('08:10:00') // 60}"]


@pytest.mark.parametrize("policy", ["Allow", "Forbid", "Replace"])
def test_a_stale_status_does_not_repeat_the_current_run(policy: str) -> None:
    owner = cron_job(last="08:10:00", concurrencyPolicy=policy)
    actions = reconcile(owner, [job(owner, "08:20:00")], at("08:20:01"))
    assert (actions.create, actions.delete, actions.events) == (None, [], [])
    assert actions.status.lastScheduleTime.seconds == at("08:20:00")


def test_a_manually_created_job_does_not_block_the_schedule() -> None:
    owner = cron_job(last="08:10:00", concurrencyPolicy="Forbid")
    manual = job(owner, "08:15:00")
    manual.metadata.annotations[MANUAL] = "manual"
    actions = reconcile(owner, [manual], at("08:20:00"))
    assert actions.create is not None and not actions.status.active


def test_a_suspended_cron_job_creates_no_jobs_but_prunes_history() -> None:
    owner = cron_job(suspend=True, failedJobsHistoryLimit=0)
    actions = reconcile(owner, [job(owner, "08:10:00", "Failed")], at("08:20:00"))
    assert (actions.create, actions.requeue_after_s, len(actions.delete)) == (None, None, 1)


def test_history_keeps_the_newest() -> None:
    owner = cron_job(last="08:50:00")
    done = [job(owner, f"08:{minute}:00", "Complete") for minute in (10, 50, 20, 40, 30)]
    failed = [job(owner, f"07:{minute}:00", "Failed") for minute in (10, 20)]
    owner.status.active.add(uid="uid-08:50:00")
    actions = reconcile(owner, [*done, *failed], at("08:51:00"))
    assert [item.metadata.uid for item in actions.delete] == ["uid-08:10:00", "uid-08:20:00", "uid-07:10:00"]
    assert actions.status.lastSuccessfulTime.seconds == at("08:50:05") and not actions.status.active
    assert [event.reason for event in actions.events] == ["SawCompletedJob"]


def test_an_active_job_that_is_gone_is_reported_unless_the_controller_deleted_it() -> None:
    owner = cron_job(last="08:10:00")
    owner.status.active.add(uid="gone", name="tick-1")
    actions = reconcile(owner, [], at("08:11:00"))
    assert actions.events == [("Normal", "MissingJob", "Active job went missing: tick-1")] and not actions.status.active
    assert not reconcile(owner, [], at("08:11:00"), deleted={"gone"}).events


def test_only_a_job_that_the_controller_did_not_create_is_unexpected() -> None:
    owner = cron_job(last="08:10:00")
    scheduled = job(owner, "08:10:00")
    manual = job(owner, "08:05:00")
    manual.metadata.annotations[MANUAL] = "manual"
    [event] = reconcile(owner, [scheduled, manual], at("08:11:00")).events
    assert event.reason == "UnexpectedJob" and event.message.endswith(manual.metadata.name)


@pytest.mark.parametrize(
    ("spec", "reason", "starts"),
    [
        ({"timeZone": "Mars/Olympus"}, "UnknownTimeZone", False),
        ({"schedule": "often"}, "UnparseableSchedule", False),
        ({"schedule": "0 0 30 2 *"}, "InvalidSchedule", False),
        ({"schedule": "CRON_TZ=Asia/Tokyo 10 17 * * *"}, "UnsupportedSchedule", True),
    ],
)
def test_a_bad_schedule_is_reported_and_old_jobs_are_still_deleted(
    spec: dict[str, str], reason: str, starts: bool
) -> None:
    owner = cron_job(failedJobsHistoryLimit=0, **spec)
    actions = reconcile(owner, [job(cron_job(), "07:10:00", "Failed")], at("08:10:00"))
    assert [(event.type, event.reason) for event in actions.events] == [("Warning", reason)]
    assert (actions.create is not None, len(actions.delete)) == (starts, 1)


@pytest.mark.parametrize(("zone", "time"), [("Asia/Tokyo", "T17:10:00+09:00"), ("Etc/UTC", "T08:10:00Z")])
def test_the_scheduled_time_is_in_the_time_zone_of_the_cron_job(zone: str, time: str) -> None:
    annotations = new_job(cron_job(timeZone=zone), at("08:10:00")).metadata.annotations
    assert annotations["batch.kubernetes.io/cronjob-scheduled-timestamp"].endswith(time)


@pytest.mark.parametrize("now", ["08:15:00", "08:25:00"])
def test_an_interval_schedule_is_requeued_for_its_next_run(now: str) -> None:
    assert reconcile(cron_job(last="08:10:00", schedule="@every 10m"), [], at(now)).requeue_after_s == 300
