"""The decisions for a CronJob: create Jobs on a schedule. Pure.

A job's name contains the minute that it was due. So a controller that was killed before it could record the start does
not start the job twice.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import NamedTuple

from control.api import cron, meta, times
from control.controllers.completion import finished
from protos.k8s import batch_v1_pb2 as batch
from protos.k8s import core_v1_pb2 as core

DUE_AT = "batch.kubernetes.io/cronjob-scheduled-timestamp"
MANUAL = "cronjob.kubernetes.io/instantiate"
"""Annotation of a job that a user made from the CronJob by hand. Only the history limits count it."""

MISSED_MAX = 100
"""More missed starts than this cause a warning, because a clock may be wrong."""


class News(NamedTuple):
    """An event to record."""

    type: str
    reason: str
    message: str


ALREADY_ACTIVE = News(
    "Normal",
    "JobAlreadyActive",
    "Not starting job because prior execution is running and concurrency policy is Forbid",
)
TOO_MANY_MISSED = News(
    "Warning",
    "TooManyMissedTimes",
    "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew",
)


@dataclass(frozen=True)
class Actions:
    """The actions for one CronJob, in this order."""

    delete: Sequence[batch.Job]
    create: batch.Job | None
    status: batch.CronJobStatus
    news: Sequence[News]
    look_again_s: float | None = None


def reconcile(owner: batch.CronJob, jobs: Sequence[batch.Job], now: float) -> Actions:
    """Plan the next actions for ``owner``. ``jobs``: those that it controls."""
    active = [job for job in jobs if not finished(job) and MANUAL not in job.metadata.annotations]
    delete = [*_surplus(jobs, "Complete", owner.spec.successfulJobsHistoryLimit)]
    delete += _surplus(jobs, "Failed", owner.spec.failedJobsHistoryLimit)
    status, news = _status(owner, jobs, active), [*_endings(owner, jobs)]
    if owner.spec.suspend or meta.is_deleting(owner):
        return Actions(delete, None, status, news)
    schedule = cron.parse(owner.spec.schedule, owner.spec.timeZone)
    due, doubts = _due(owner, schedule, now)
    if due is not None and active and owner.spec.concurrencyPolicy == "Forbid":
        due, doubts = None, [ALREADY_ACTIVE]
    if due is not None:
        delete += active if owner.spec.concurrencyPolicy == "Replace" else []
        status.lastScheduleTime.seconds = due
    create = new_job(owner, due) if due is not None else None
    following = schedule.next_after(now)
    return Actions(delete, create, status, news + doubts, following - now if following is not None else None)


def _due(owner: batch.CronJob, schedule: cron.Schedule, now: float) -> tuple[int | None, list[News]]:
    """The latest start that has not been made and is not too late, and the events to record about missed ones."""
    since: float = max(owner.status.lastScheduleTime.seconds, owner.metadata.creationTimestamp.seconds)
    due = schedule.last_between(since, now)
    if owner.spec.HasField("startingDeadlineSeconds"):
        since = max(since, now - owner.spec.startingDeadlineSeconds)
    if due is None or due < since:
        missed = f"Missed scheduled time to start a job: {times.format_seconds(due or 0)}"
        return None, [News("Warning", "MissSchedule", missed)] if due is not None else []
    many = len([*islice(schedule.between(since, now), MISSED_MAX + 1)]) > MISSED_MAX
    return due, [TOO_MANY_MISSED] if many else []


def new_job(owner: batch.CronJob, due: int) -> batch.Job:
    """The job that was due at ``due``, seconds since 1970."""
    template = owner.spec.jobTemplate
    job = batch.Job(spec=template.spec)
    job.metadata.name = f"{owner.metadata.name}-{due // 60}"
    job.metadata.namespace = owner.metadata.namespace
    job.metadata.labels.update(template.metadata.labels)
    job.metadata.annotations.update({**template.metadata.annotations, DUE_AT: times.format_seconds(due)})
    job.metadata.ownerReferences.append(meta.owner_reference(owner))
    return job


def _surplus(jobs: Iterable[batch.Job], end: str, limit: int) -> Sequence[batch.Job]:
    """Finished jobs beyond the history limit, oldest first."""
    ended = [job for job in jobs if finished(job) == end and not meta.is_deleting(job)]
    ended.sort(key=lambda job: (job.status.startTime.seconds, job.metadata.name))
    return ended[: max(0, len(ended) - limit)]


def _endings(owner: batch.CronJob, jobs: Iterable[batch.Job]) -> Iterable[News]:
    """Events for jobs that are listed as active in the status but have finished."""
    listed = {reference.uid for reference in owner.status.active}
    for job in jobs:
        if job.metadata.uid in listed and (end := finished(job)):
            yield News("Normal", "SawCompletedJob", f"Saw completed job: {job.metadata.name}, condition: {end}")


def _status(owner: batch.CronJob, jobs: Iterable[batch.Job], active: Iterable[batch.Job]) -> batch.CronJobStatus:
    status = batch.CronJobStatus()
    status.CopyFrom(owner.status)
    del status.active[:]
    for job in active:
        name, namespace, uid = job.metadata.name, job.metadata.namespace, job.metadata.uid
        status.active.append(
            core.ObjectReference(kind="Job", apiVersion="batch/v1", name=name, namespace=namespace, uid=uid)
        )
    if successes := [job.status.completionTime.seconds for job in jobs if job.status.HasField("completionTime")]:
        status.lastSuccessfulTime.seconds = max(status.lastSuccessfulTime.seconds, *successes)
    return status
