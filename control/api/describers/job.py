"""Describe Jobs and CronJobs."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from knarr.control.api.describers.common import Lines, controlled_by, events, head, timestamp
from knarr.control.api.describers.workload import template
from knarr.control.api.formats.times import human_duration
from knarr.control.api.printers.common import NONE, UNSET, selector

if TYPE_CHECKING:
    from knarr.protos.k8s import core_v1_pb2 as core
    from knarr.protos.k8s.batch_v1_pb2 import CronJob, Job, JobSpec, JobStatus

INDEXES_MAX = 50
"""The approximate number of characters after which the list of completed indexes is truncated."""


def describe_job(job: Job, recent_events: Sequence[core.Event] | None, now_s: float) -> Lines:
    """Describe a Job, including its settings, timing and pod counts."""
    spec, status = job.spec, job.status
    return [
        *head(job, f"Selector:\t{selector(spec.selector)}"),
        *controlled_by(job),
        *_numbers(spec),
        f"Completion Mode:\t{spec.completionMode}",
        f"Suspend:\t{str(spec.suspend).lower()}",
        f"Backoff Limit:\t{spec.backoffLimit}",
        *([f"TTL Seconds After Finished:\t{spec.ttlSecondsAfterFinished}"] if spec.HasField(TTL) else []),
        *_times(status),
        *_deadline(spec),
        f"Pods Statuses:\t{status.active} Active ({status.ready} Ready) / {status.succeeded} Succeeded / "
        f"{status.failed} Failed",
        *([f"Completed Indexes:\t{_indexes(status.completedIndexes)}"] if spec.completionMode == "Indexed" else []),
        *template(spec.template),
        *events(recent_events, now_s),
    ]


TTL = "ttlSecondsAfterFinished"


def _numbers(spec: JobSpec) -> Lines:
    return [
        f"{name.capitalize()}:\t{getattr(spec, name) if spec.HasField(name) else UNSET}"
        for name in ("parallelism", "completions")
    ]


def _deadline(spec: JobSpec) -> Lines:
    limited = spec.HasField("activeDeadlineSeconds")
    return [f"Active Deadline Seconds:\t{spec.activeDeadlineSeconds}s"] if limited else []


def _times(status: JobStatus) -> Lines:
    lines = [f"Start Time:\t{timestamp(status.startTime)}"] if status.HasField("startTime") else []
    if status.HasField("completionTime"):
        duration_s = status.completionTime.seconds - status.startTime.seconds
        lines += [f"Completed At:\t{timestamp(status.completionTime)}", f"Duration:\t{human_duration(duration_s)}"]
    return lines


def _indexes(text: str) -> str:
    cut = text.find(",", INDEXES_MAX)
    return (text or NONE) if cut < 0 else f"{text[: cut + 1]}..."


def describe_cron_job(owner: CronJob, recent_events: Sequence[core.Event] | None, now_s: float) -> Lines:
    """Describe a CronJob, including its schedule, job template and active Jobs."""
    spec = owner.spec
    job = owner.spec.jobTemplate.spec
    deadline = f"{spec.startingDeadlineSeconds}s" if spec.HasField("startingDeadlineSeconds") else UNSET
    return [
        *head(owner),
        f"Schedule:\t{spec.schedule}",
        f"Concurrency Policy:\t{spec.concurrencyPolicy}",
        f"Suspend:\t{spec.suspend}",
        f"Time Zone:\t{spec.timeZone or UNSET}",
        f"Successful Job History Limit:\t{spec.successfulJobsHistoryLimit}",
        f"Failed Job History Limit:\t{spec.failedJobsHistoryLimit}",
        f"Starting Deadline Seconds:\t{deadline}",
        f"Selector:\t{UNSET}",
        *_numbers(job),
        *_deadline(job),
        *template(job.template),
        f"Last Schedule Time:\t{timestamp(owner.status.lastScheduleTime)}",
        f"Active Jobs:\t{', '.join(reference.name for reference in owner.status.active) or NONE}",
        *events(recent_events, now_s),
    ]
