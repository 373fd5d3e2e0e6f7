"""Table cells of ``batch/v1``."""

from typing import TYPE_CHECKING

from knarr.control.api.formats.times import human_duration
from knarr.control.api.printers.common import NONE, age

if TYPE_CHECKING:
    from knarr.protos.k8s.batch_v1_pb2 import CronJob, Job

STATES = (
    ("Complete", "Complete"),
    ("Failed", "Failed"),
    ("Suspended", "Suspended"),
    ("FailureTarget", "FailureTarget"),
    ("SuccessCriteriaMet", "SuccessCriteriaMet"),
)
"""Pairs of (Job condition, text for the STATUS column), in order of precedence."""


def job_cells(job: Job, now_s: float) -> dict[str, str]:
    """Compute the STATUS, COMPLETIONS and DURATION columns for a Job."""
    return {"STATUS": _job_status(job), "COMPLETIONS": completions(job), "DURATION": _duration(job, now_s)}


def _job_status(job: Job) -> str:
    true = {condition.type for condition in job.status.conditions if condition.status == "True"}
    for condition, word in STATES[:2]:
        if condition in true:
            return word
    if job.metadata.HasField("deletionTimestamp"):
        return "Terminating"
    return next((word for condition, word in STATES[2:] if condition in true), "Running")


def completions(job: Job) -> str:
    """Format a Job's progress, such as ``1/3``. A Job with parallelism 4 and no completions shows ``0/1 of 4``."""
    if job.spec.HasField("completions"):
        return f"{job.status.succeeded}/{job.spec.completions}"
    parallelism = job.spec.parallelism if job.spec.HasField("parallelism") else 0
    return f"{job.status.succeeded}/1 of {parallelism}" if parallelism > 1 else f"{job.status.succeeded}/1"


def _duration(job: Job, now_s: float) -> str:
    if not job.status.HasField("startTime"):
        return ""
    end = job.status.completionTime.seconds if job.status.HasField("completionTime") else now_s
    return human_duration(end - job.status.startTime.seconds)


def cron_job_cells(cron: CronJob, now_s: float) -> dict[str, str]:
    """Compute the SUSPEND and LAST SCHEDULE columns for a CronJob."""
    last = age(cron.status.lastScheduleTime, now_s) if cron.status.HasField("lastScheduleTime") else NONE
    return {"SUSPEND": str(cron.spec.suspend), "LAST SCHEDULE": last}
