"""Validation of Job status updates. Source: Kubernetes, batch/validation.

Most rules apply only to what an update changes: after a spec update, the status may violate them temporarily.
"""

from knarr.control.api.checks.field_errors import NULL, FieldErrors
from knarr.control.api.checks.go_format import go_json
from knarr.control.api.formats import indexes
from knarr.control.api.meta import condition_is, equal
from knarr.protos.k8s import batch_v1_pb2 as batch

COUNTS = ("active", "succeeded", "failed", "ready", "terminating")
TERMINAL = ("Failed", "Complete", "FailureTarget")
BOTH = "cannot set {}=True and {}=true conditions"


def validate_job_status(new: batch.Job, old: batch.Job, errors: FieldErrors) -> None:
    """Validate a Job status update, including its pod counts, indexes, timestamps and condition transitions."""
    for name in COUNTS:
        errors.at_least(f"status.{name}", getattr(new.status, name), 0)
    _validate_uncounted(new.status.uncountedTerminatedPods, errors)
    changes = _Changes(new, old)
    _validate_completion(new, changes, errors)
    _validate_finished(new, changes, errors)
    _validate_indexes(new, changes, errors)
    if changes("ready", "active") and new.status.ready > new.status.active:
        errors.invalid("status.ready", new.status.ready, "cannot set more ready pods than active")
    _validate_success(new, errors)
    _validate_progress(new, old, errors)


class _Changes:
    """Tests whether an update changes any of the named status fields or conditions. Condition names are capitalized."""

    def __init__(self, new: batch.Job, old: batch.Job) -> None:
        self._sides = new, old

    def __call__(self, *names: str) -> bool:
        return any(_value(self._sides[0], name) != _value(self._sides[1], name) for name in names)


def _value(job: batch.Job, name: str) -> object:
    if name[0].isupper():
        return _has_condition(job, name)
    value = getattr(job.status, name)
    if name == "uncountedTerminatedPods":
        return [*value.succeeded], [*value.failed]
    return value if job.status.HasField(name) else None


def _has_condition(job: batch.Job, type_: str) -> bool:
    if type_ == "Finished":
        return _has_condition(job, "Complete") or _has_condition(job, "Failed")
    return condition_is(job.status.conditions, type_)


def _validate_uncounted(uncounted: batch.UncountedTerminatedPods, errors: FieldErrors) -> None:
    seen: set[str] = set()
    for name in ("succeeded", "failed"):
        for index, uid in enumerate(getattr(uncounted, name)):
            path = f"status.uncountedTerminatedPods.{name}[{index}]"
            if not uid:
                errors.invalid(path, uid, "must not be empty")
            elif uid in seen:
                errors.duplicate(path, uid)
            seen.add(uid)


def _validate_completion(job: batch.Job, changes: _Changes, errors: FieldErrors) -> None:
    """Check the terminal conditions and the completion time."""
    status = job.status
    is_complete = _has_condition(job, "Complete")
    for other in ("Failed", "FailureTarget"):
        if is_complete and _has_condition(job, other) and changes("Complete", other):
            errors.invalid("status.conditions", None, BOTH.format("Complete", other))
    if changes("Complete", "completionTime"):
        if status.HasField("completionTime") and not is_complete:
            message = "cannot set completionTime when there is no Complete=True condition"
            errors.invalid("status.completionTime", status.completionTime, message)
        if not status.HasField("completionTime") and is_complete:
            errors.required("status.completionTime", "completionTime is required for Complete jobs")
    has_both = status.HasField("startTime") and status.HasField("completionTime")
    if changes("startTime", "completionTime") and has_both and status.completionTime.seconds < status.startTime.seconds:
        errors.invalid("status.completionTime", status.completionTime, "must be equal to or after `startTime`")
    if (
        changes("Failed", "failedIndexes")
        and _has_condition(job, "Failed")
        and not _has_condition(job, "FailureTarget")
    ):
        message = "cannot set Failed=True condition without the FailureTarget=true condition"
        errors.invalid("status.conditions", None, message)
    if changes("Complete", "SuccessCriteriaMet") and is_complete and not _has_condition(job, "SuccessCriteriaMet"):
        message = "cannot set Complete=True condition without the SuccessCriteriaMet=true condition"
        errors.invalid("status.conditions", None, message)


def _validate_finished(job: batch.Job, changes: _Changes, errors: FieldErrors) -> None:
    """Check that a finished Job has a start time, and no active, terminating or uncounted pods."""
    if not _has_condition(job, "Finished"):
        return
    status = job.status
    uncounted = job.status.uncountedTerminatedPods
    if changes("Finished", "active") and status.active > 0:
        errors.invalid("status.active", status.active, "active>0 is invalid for finished job")
    never_ran = job.spec.suspend and job.spec.HasField("completions") and not job.spec.completions
    if changes("Finished", "startTime") and not status.HasField("startTime") and not never_ran:
        errors.required("status.startTime", "startTime is required for finished job")
    if changes("Finished", "uncountedTerminatedPods") and (uncounted.succeeded or uncounted.failed):
        errors.invalid("status.uncountedTerminatedPods", go_json(uncounted), "must be empty for finished job")
    if changes("Finished", "terminating") and status.terminating > 0:
        errors.invalid("status.terminating", status.terminating, "terminating>0 is invalid for finished job")


def _validate_indexes(job: batch.Job, changes: _Changes, errors: FieldErrors) -> None:
    """Check the completed and failed indexes, which must not overlap."""
    spec, status = job.spec, job.status
    if not changes("completedIndexes", "failedIndexes"):
        return
    sets: list[indexes.Indexes] = []
    for name, is_used in (("completedIndexes", True), ("failedIndexes", spec.HasField("backoffLimitPerIndex"))):
        try:
            sets.append(indexes.parse(getattr(status, name), spec.completions) if spec.HasField("completions") else ())
        except indexes.IndexesError as err:
            if changes(name) and is_used:
                errors.invalid(f"status.{name}", getattr(status, name), f"error parsing {name}: {err}")
    if changes("completedIndexes") and status.completedIndexes and spec.completionMode != "Indexed":
        message = "cannot set non-empty completedIndexes when non-indexed completion mode"
        errors.invalid("status.completedIndexes", status.completedIndexes, message)
    if changes("failedIndexes") and status.HasField("failedIndexes") and not spec.HasField("backoffLimitPerIndex"):
        message = "cannot set non-null failedIndexes when backoffLimitPerIndex is null"
        errors.invalid("status.failedIndexes", status.failedIndexes, message)
    overlap = indexes.first_common(*sets) if len(sets) == 2 else None
    if overlap is not None:
        message = f"failedIndexes and completedIndexes overlap at index: {overlap}"
        errors.invalid("status.failedIndexes", status.failedIndexes, message)


def _validate_success(job: batch.Job, errors: FieldErrors) -> None:
    is_met = _has_condition(job, "SuccessCriteriaMet")
    for other in ("Failed", "FailureTarget"):
        if is_met and _has_condition(job, other):
            errors.invalid("status.conditions", None, BOTH.format("SuccessCriteriaMet", other))
    if job.spec.HasField("successPolicy") and not is_met and _has_condition(job, "Complete"):
        message = "cannot set Complete=True for Job with SuccessPolicy unless SuccessCriteriaMet=True"
        errors.invalid("status.conditions", None, message)


def _validate_progress(new: batch.Job, old: batch.Job, errors: FieldErrors) -> None:
    """Check that a Job's status does not go backwards, such as by losing a terminal condition or lowering a count."""
    spec = new.spec
    status = new.status
    before = old.status
    for type_ in TERMINAL:
        if _has_condition(old, type_) and not _has_condition(new, type_):
            errors.invalid("status.conditions", None, f"cannot disable the terminal {type_}=True condition")
    can_shrink = spec.completionMode == "Indexed" and spec.completions == spec.parallelism
    for name in ("failed",) if can_shrink else ("failed", "succeeded"):
        if getattr(status, name) < getattr(before, name):
            errors.invalid(f"status.{name}", getattr(status, name), f"cannot decrease the {name} counter")
    has_both = status.HasField("completionTime") and before.HasField("completionTime")
    if has_both and not equal(status.completionTime, before.completionTime):
        errors.invalid("status.completionTime", status.completionTime, "field is immutable")
    is_resumed = condition_is(before.conditions, "Suspended") and condition_is(status.conditions, "Suspended", "False")
    if before.HasField("startTime") and not spec.suspend and not is_resumed:
        started = status.startTime if status.HasField("startTime") else NULL
        message = "field is immutable for unsuspended job once set"
        errors.immutable("status.startTime", started, before.startTime, message)
    if _has_condition(old, "SuccessCriteriaMet") and not _has_condition(new, "SuccessCriteriaMet"):
        errors.invalid("status.conditions", None, "cannot disable the SuccessCriteriaMet=True condition")
    if (
        _has_condition(old, "Complete")
        and not _has_condition(old, "SuccessCriteriaMet")
        and _has_condition(new, "SuccessCriteriaMet")
    ):
        message = "cannot set SuccessCriteriaMet=True for Job already has Complete=true conditions"
        errors.invalid("status.conditions", None, message)
