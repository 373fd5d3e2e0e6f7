"""The CronJob reconciler: creates Jobs on a schedule.

A job's name contains the minute at which it was due, so a controller that was killed before it could record the start
does not start the job twice.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import islice
from typing import NamedTuple

from knarr.control.api import meta
from knarr.control.api.formats import cron, times
from knarr.control.controllers.jobs.job_plan import finished_condition
from knarr.protos.k8s import batch_v1_pb2 as batch
from knarr.protos.k8s import core_v1_pb2 as core

DUE_AT = "batch.kubernetes.io/cronjob-scheduled-timestamp"
MANUAL = "cronjob.kubernetes.io/instantiate"
"""The annotation of a Job that was created manually from a CronJob. Such Jobs do not count as active."""

ZONE_PREFIX = re.compile(r"(?:CRON_)?TZ=(\S+) +")

MISSED_MAX = 100
"""The number of missed runs above which a warning is recorded, because a clock may be wrong."""


class Event(NamedTuple):
    """An event to record."""

    type: str
    reason: str
    message: str


ALREADY_ACTIVE = Event(
    "Normal",
    "JobAlreadyActive",
    "Not starting job because prior execution is running and concurrency policy is Forbid",
)
TOO_MANY_MISSED = Event(
    "Warning",
    "TooManyMissedTimes",
    "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew",
)


@dataclass(frozen=True)
class Actions:
    """The actions for one CronJob, in the order in which they are carried out."""

    delete: Sequence[batch.Job]
    create: batch.Job | None
    status: batch.CronJobStatus
    events: Sequence[Event]
    requeue_after_s: float | None = None


def reconcile(owner: batch.CronJob, jobs: Sequence[batch.Job], now: float, deleted: Container[str] = ()) -> Actions:
    """Plan the next actions for a CronJob. ``deleted`` contains the UIDs of Jobs that the controller itself deleted."""
    active = [job for job in jobs if not finished_condition(job) and MANUAL not in job.metadata.annotations]
    delete = [*_surplus(jobs, "Complete", owner.spec.successfulJobsHistoryLimit)]
    delete += _surplus(jobs, "Failed", owner.spec.failedJobsHistoryLimit)
    status = _status(owner, jobs, active)
    events = [*_job_events(owner, jobs, deleted)]
    if meta.is_deleting(owner):
        return Actions(delete, None, status, events)
    schedule, warnings = _schedule(owner.spec, now)
    events += warnings
    if schedule is None:
        return Actions(delete, None, status, events)
    due, due_events = _due(owner, schedule, now)
    if due is not None and any(job.metadata.name == _job_name(owner, due) for job in jobs):
        status.lastScheduleTime.seconds, due = due, None  # the cached CronJob does not show this run yet
    if due is not None and active and owner.spec.concurrencyPolicy == "Forbid":
        due = None
        due_events = [ALREADY_ACTIVE]
    if due is not None:
        delete += active if owner.spec.concurrencyPolicy == "Replace" else []
        status.lastScheduleTime.seconds = due
    create = new_job(owner, due) if due is not None else None
    return Actions(delete, create, status, events + due_events, _until_next_run_s(owner, status, schedule, now))


def delay_after_edit_s(old: batch.CronJob, new: batch.CronJob, now: float) -> float | None:
    """Return the seconds until a changed CronJob should be synced, or None to sync it immediately.

    As in Kubernetes, a new schedule or time zone waits for its next run. An immediate sync would treat the new
    schedule's most recent time as a missed run, and start a Job for it.
    """
    is_rescheduled = (old.spec.schedule, old.spec.timeZone) != (new.spec.schedule, new.spec.timeZone)
    schedule = _schedule(new.spec, now)[0] if is_rescheduled else None
    return _until_next_run_s(new, new.status, schedule, now) if schedule is not None else None


def _until_next_run_s(
    owner: batch.CronJob, status: batch.CronJobStatus, schedule: cron.Schedule, now: float
) -> float | None:
    following = schedule.next_after(now)
    if schedule.every_s:  # the intervals count from the last run, and not from this sync
        since = status.lastScheduleTime.seconds or owner.metadata.creationTimestamp.seconds
        following = schedule.next_after(schedule.last_between(since, now) or since)
    return following - now if following is not None else None


def _schedule(spec: batch.CronJobSpec, now: float) -> tuple[cron.Schedule | None, list[Event]]:
    """Return the parsed schedule and any warning events. The schedule is None if it is suspended or invalid."""
    text = spec.schedule
    zone = spec.timeZone
    warnings = []
    # Validation does not prevent these errors. This host may lack the time zone, or the object may be an old one.
    try:
        if zone:
            cron.zone_of(zone)
    except cron.CronError as err:
        return None, [Event("Warning", "UnknownTimeZone", f'invalid timeZone: "{zone}": {err}')]
    if spec.suspend:
        return None, []
    if prefix := ZONE_PREFIX.match(text):
        message = f'CRON_TZ or TZ used in schedule "{text}" is not officially supported; use spec.timeZone instead'
        text = text[prefix.end() :]
        zone = prefix[1]
        warnings = [Event("Warning", "UnsupportedSchedule", message)]
    try:
        schedule = cron.parse(text, zone)
    except cron.CronError as err:
        message = f'unparseable schedule: "{spec.schedule}" : {err}'
        return None, [*warnings, Event("Warning", "UnparseableSchedule", message)]
    if schedule.next_after(now) is None:
        message = f"invalid schedule: {spec.schedule} : no date in the next five years matches it"
        return None, [*warnings, Event("Warning", "InvalidSchedule", message)]
    return schedule, warnings


def _due(owner: batch.CronJob, schedule: cron.Schedule, now: float) -> tuple[int | None, list[Event]]:
    """Return the scheduled time for which to start a Job now, or None, together with events about missed runs."""
    since: float = owner.status.lastScheduleTime.seconds or owner.metadata.creationTimestamp.seconds
    due = schedule.last_between(since, now)
    if owner.spec.HasField("startingDeadlineSeconds"):
        since = max(since, now - owner.spec.startingDeadlineSeconds)
    if due is None or due < since:
        missed = f"Missed scheduled time to start a job: {times.format_seconds(due or 0)}"
        return None, [Event("Warning", "MissSchedule", missed)] if due is not None else []
    many = len([*islice(schedule.between(since, now), MISSED_MAX + 1)]) > MISSED_MAX
    return due, [TOO_MANY_MISSED] if many else []


def _job_name(owner: batch.CronJob, due: int) -> str:
    return f"{owner.metadata.name}-{due // 60}"


def new_job(owner: batch.CronJob, due: int) -> batch.Job:
    """Build the Job for the run scheduled at Unix time ``due``."""
    template = owner.spec.jobTemplate
    job = batch.Job(spec=template.spec)
    job.metadata.name = _job_name(owner, due)
    job.metadata.namespace = owner.metadata.namespace
    job.metadata.labels.update(template.metadata.labels)
    job.metadata.annotations.update({**template.metadata.annotations, DUE_AT: _local_time(owner, due)})
    job.metadata.ownerReferences.append(meta.owner_reference(owner))
    return job


def _local_time(owner: batch.CronJob, seconds: int) -> str:
    """Format a Unix time as RFC 3339 in the CronJob's time zone."""
    if not owner.spec.timeZone:
        return times.format_seconds(seconds)
    return datetime.fromtimestamp(seconds, cron.zone_of(owner.spec.timeZone)).isoformat().replace("+00:00", "Z")


def _surplus(jobs: Iterable[batch.Job], condition: str, limit: int) -> Sequence[batch.Job]:
    """Finished jobs beyond the history limit, oldest first."""
    done = [job for job in jobs if finished_condition(job) == condition and not meta.is_deleting(job)]
    done.sort(key=lambda job: (job.status.startTime.seconds, job.metadata.name))
    return done[: max(0, len(done) - limit)]


def _job_events(owner: batch.CronJob, jobs: Iterable[batch.Job], deleted: Container[str]) -> Iterable[Event]:
    """Return events that report differences between the actual Jobs and the CronJob's ``status.active`` list."""
    active = {reference.uid: reference.name for reference in owner.status.active}
    for job in jobs:
        name = job.metadata.name
        annotations = job.metadata.annotations
        condition = finished_condition(job)
        if active.pop(job.metadata.uid, None) is not None:
            if condition:
                yield Event("Normal", "SawCompletedJob", f"Saw completed job: {name}, condition: {condition}")
        elif not condition and (MANUAL in annotations or DUE_AT not in annotations):
            yield Event("Warning", "UnexpectedJob", f"Saw a job that the controller did not create or forgot: {name}")
    for uid, name in active.items():
        if uid not in deleted:
            yield Event("Normal", "MissingJob", f"Active job went missing: {name}")


def _status(owner: batch.CronJob, jobs: Iterable[batch.Job], active: Iterable[batch.Job]) -> batch.CronJobStatus:
    status = batch.CronJobStatus()
    status.CopyFrom(owner.status)
    del status.active[:]
    for job in active:
        name = job.metadata.name
        namespace = job.metadata.namespace
        uid = job.metadata.uid
        status.active.append(
            core.ObjectReference(kind="Job", apiVersion="batch/v1", name=name, namespace=namespace, uid=uid)
        )
    if successes := [job.status.completionTime.seconds for job in jobs if job.status.HasField("completionTime")]:
        status.lastSuccessfulTime.seconds = max(status.lastSuccessfulTime.seconds, *successes)
    return status
