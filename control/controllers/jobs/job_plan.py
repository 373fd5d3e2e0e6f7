"""Plan the pod changes and status updates that bring a Job to completion.

A Job ends in two stages. Once its outcome is known, it gets the SuccessCriteriaMet or FailureTarget condition. Once all
its pods have terminated and been counted (see ``tracking.py``), it gets the Complete or Failed condition.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import NamedTuple

from knarr.containers.leniencies import Leniency
from knarr.control.api import meta
from knarr.control.api.formats import indexes
from knarr.control.controllers.jobs.failure_policy import (
    backoff_left,
    backoff_left_of_index,
    failures_before,
    match_failure_policy,
    successor_annotations,
)
from knarr.control.controllers.jobs.tracking import (
    INDEX,
    INDEXES_MAX,
    TRACKING,
    Tally,
    decisive_condition,
    has_failed,
    has_valid_index,
    index_of,
    indexes_of,
    is_indexed,
    is_tracked,
    record,
    releasable_pods,
    tally_of,
    waits_for_termination,
)
from knarr.control.controllers.workloads.ownership import Claim, claim, pod_from
from knarr.control.controllers.workloads.replicaset_plan import BURST, deletion_rank
from knarr.protos.k8s import batch_v1_pb2 as batch
from knarr.protos.k8s import core_v1_pb2 as core

INDEX_VARIABLE = "JOB_COMPLETION_INDEX"
CONTROLLER = "kubernetes.io/job-controller"
"""The ``spec.managedBy`` value that selects the built-in Job controller."""

GENERATED_NAME_MAX = 58

RESULT_WAIT_S = 2
"""How long after a pod's deletion a Job that is about to succeed still waits for that pod's result.

Kubernetes reacts to a change of a pod only after a second, so it counts a deleted pod that stops within that time.
The other second is needed because the time of a deletion is rounded down.
"""


class Verdict(NamedTuple):
    """The outcome of a Job. ``type`` is the condition SuccessCriteriaMet or FailureTarget."""

    type: str
    reason: str
    message: str

    @property
    def failed(self) -> bool:
        """Whether the job has failed."""
        return self.type == "FailureTarget"


@dataclass(frozen=True)
class Actions:
    """The planned changes for one Job. ``free`` lists the pods whose tracking finalizer is to be removed."""

    claim: Claim
    free: Sequence[core.Pod] = ()
    create: Sequence[core.Pod] = ()
    delete: Sequence[core.Pod] = ()
    status: batch.JobStatus | None = None
    requeue_after_s: float | None = None
    leniencies: Sequence[tuple[Leniency, str]] = ()


def reconcile(job: batch.Job, pods: Iterable[core.Pod], settled: bool, now: float) -> Actions:
    """Plan the next actions for an unfinished Job.

    Pods are created or deleted only if ``settled`` is true, which means that the cache reflects all earlier requests.
    """
    claimed = claim(job, pods)
    if claimed.adopt:
        return Actions(claimed)  # adopted pods need the finalizer first
    tally = tally_of(job, claimed.owned)
    if meta.is_deleting(job):
        # The deletion of its pods must not decide the Job's outcome, but an earlier outcome still becomes final.
        earlier = decide(job, tally, settled, now) if decisive_condition(job) is not None else None
        status = _status(job, tally, earlier, settled=settled and earlier is not None, now=now)
        return Actions(claimed, free=list(filter(is_tracked, claimed.owned)), status=status)
    verdict = decide(job, tally, settled, now)
    status = _status(job, tally, verdict, settled, now)
    if verdict is not None:
        delete = tally.active if settled else ()
        ending = (pod for pod in tally.ending if not has_failed(job, pod))
        uncounted = () if verdict.failed else filter(is_tracked, (*delete, *ending))
        return Actions(claimed, [*releasable_pods(job, tally), *uncounted], (), delete, status)
    predecessors = _predecessors(job, tally)
    held = {pod.metadata.uid for pod in predecessors.values()}
    delete = _pods_to_delete(job, tally) if settled else ()
    free = [pod for pod in releasable_pods(job, tally) if pod.metadata.uid not in held]
    create, wait_s = _pods_to_create(job, tally, predecessors, now) if settled and not delete else ((), None)
    timers = wait_s, _deadline_left(job, now), _result_wait_left(job, tally, now)
    waits = [wait for wait in timers if wait is not None]
    leniencies = list(_skipped_backoffs(job, free, create, predecessors, now)) if _desired_active(job, tally) else []
    free += filter(is_tracked, delete)
    return Actions(claimed, free, create, delete, status, min(waits, default=None), leniencies)


def is_managed(job: batch.Job) -> bool:
    """Return whether this controller manages the Job.

    Jobs that an older release stored without a selector are skipped.
    """
    return job.spec.managedBy in ("", CONTROLLER) and bool(job.spec.selector.ListFields())


def finished_condition(job: batch.Job) -> str:
    """Return "Complete" or "Failed" if the Job has finished, or else an empty string."""
    return next((end for end in ("Complete", "Failed") if meta.condition_is(job.status.conditions, end)), "")


def expires_in(job: batch.Job, now: float) -> float | None:
    """Return the seconds until a finished Job's TTL expires, which may be negative. Return None if there is no TTL."""
    end = meta.find_condition(job.status.conditions, finished_condition(job))
    if end is None or not job.spec.HasField("ttlSecondsAfterFinished"):
        return None
    return float(end.lastTransitionTime.seconds + job.spec.ttlSecondsAfterFinished - now)


# -- deciding ----------------------------------------------------------------------------------------------------


def decide(job: batch.Job, tally: Tally, settled: bool, now: float) -> Verdict | None:
    """Return whether and why the Job has succeeded or failed, or None if the outcome is still open."""
    spec = job.spec
    if (known := decisive_condition(job)) is not None:
        return Verdict(known.type, known.reason, known.message)
    for verdict in (match_failure_policy(job, pod) for pod in tally.failed):
        if verdict.action == "FailJob":
            return Verdict("FailureTarget", "PodFailurePolicy", verdict.message)
    if tally.failed_total > spec.backoffLimit or _restarts_too_often(job, tally):
        return Verdict("FailureTarget", "BackoffLimitExceeded", "Job has reached the specified backoff limit")
    if (left := _deadline_left(job, now)) is not None and left <= 0:
        return Verdict("FailureTarget", "DeadlineExceeded", "Job was active longer than specified deadline")
    failed = indexes.count(tally.failed_indexes)
    if spec.HasField("maxFailedIndexes") and failed > spec.maxFailedIndexes:
        message = "Job has exceeded the specified maximal number of failed indexes"
        return Verdict("FailureTarget", "MaxFailedIndexesExceeded", message)
    if failed and failed + tally.succeeded_total >= spec.completions:
        return Verdict("FailureTarget", "FailedIndexes", "Job has failed indexes")
    for index, rule in enumerate(spec.successPolicy.rules):
        if _is_met(rule, tally.completed_indexes):
            return Verdict("SuccessCriteriaMet", "SuccessPolicy", f"Matched rules at index {index}")
    enough = tally.succeeded_total >= (spec.completions if spec.HasField("completions") else 1)
    if enough and settled and not tally.active and _result_wait_left(job, tally, now) is None:
        return Verdict("SuccessCriteriaMet", "CompletionsReached", "Reached expected number of succeeded pods")
    return None


def _result_wait_left(job: batch.Job, tally: Tally, now: float) -> float | None:
    """Return for how many more seconds the Job waits for the results of deleted pods, or None if it does not wait."""
    undecided = (pod.metadata for pod in tally.ending if is_tracked(pod) and not has_failed(job, pod))
    deleted_at = (metadata.deletionTimestamp.seconds - metadata.deletionGracePeriodSeconds for metadata in undecided)
    waits = (seconds + RESULT_WAIT_S - now for seconds in deleted_at)
    # A longer wait means that the clock was set back.
    return max((wait for wait in waits if 0 < wait <= RESULT_WAIT_S), default=None)


def _restarts_too_often(job: batch.Job, tally: Tally) -> bool:
    """Return whether container restarts have reached the backoff limit, for a Job with restart policy OnFailure."""
    if job.spec.template.spec.restartPolicy != "OnFailure":
        return False
    states = [pod.status for pod in tally.active]
    restarts = sum(c.restartCount for state in states for c in (*state.initContainerStatuses, *state.containerStatuses))
    return restarts >= max(job.spec.backoffLimit, 1)


def _deadline_left(job: batch.Job, now: float) -> float | None:
    """Return the seconds until ``activeDeadlineSeconds`` expires, or None if there is no deadline or the Job is
    suspended.
    """
    if not job.spec.HasField("activeDeadlineSeconds") or job.spec.suspend:
        return None
    started = job.status.startTime.seconds if job.status.HasField("startTime") else now
    return float(started + job.spec.activeDeadlineSeconds - now)


def _is_met(rule: batch.SuccessPolicyRule, completed: indexes.Indexes) -> bool:
    """Return whether a success policy rule is met.

    All of the rule's indexes must have succeeded, or at least ``succeededCount`` of them if that is set. A rule that
    lists no indexes applies to all of the Job's indexes.
    """
    if not rule.HasField("succeededIndexes"):
        return bool(completed) and indexes.count(completed) >= rule.succeededCount
    required = indexes.parse(rule.succeededIndexes, INDEXES_MAX)
    enough = rule.succeededCount if rule.HasField("succeededCount") else indexes.count(required)
    return bool(completed) and indexes.common(required, completed) >= enough


# -- pods --------------------------------------------------------------------------------------------------------


def _desired_active(job: batch.Job, tally: Tally) -> int:
    """Return how many pods should be running. If ``completions`` is unset, no pod is added after the first success."""
    if job.spec.suspend:
        return 0
    if not job.spec.HasField("completions"):
        return len(tally.active) if tally.succeeded_total else job.spec.parallelism
    return max(0, min(job.spec.parallelism, job.spec.completions - tally.succeeded_total))


def _pods_to_delete(job: batch.Job, tally: Tally) -> Sequence[core.Pod]:
    """Return the active pods that are untracked, have an invalid or duplicate index, or exceed the desired count."""
    useful: list[core.Pod] = []
    obsolete: list[core.Pod] = []
    seen: set[int] = set()
    for pod in sorted(tally.active, key=lambda pod: deletion_rank(pod, 1), reverse=True):
        own = indexes_of([pod]) if is_indexed(job) else set()
        (useful if is_tracked(pod) and has_valid_index(job, pod) and not own & seen else obsolete).append(pod)
        seen |= own
    return [*obsolete, *useful[_desired_active(job, tally) :]][:BURST]


def _pods_to_create(
    job: batch.Job, tally: Tally, predecessors: dict[int, core.Pod], now: float
) -> tuple[Sequence[core.Pod], float | None]:
    """Return the pods to create now, and the seconds until the next backoff ends (None if there is no backoff)."""
    terminating = tally.ending if waits_for_termination(job) else ()
    missing = min(_desired_active(job, tally) - len(tally.active) - len(terminating), BURST)
    if missing <= 0:
        return (), None
    if not job.spec.HasField("backoffLimitPerIndex") and (wait_s := backoff_left(tally.pods, now)):
        return (), wait_s
    if not is_indexed(job):
        return [new_pod(job)] * missing, None
    taken = indexes.single(indexes_of([*tally.active, *terminating]))
    done = indexes.merge((*tally.completed_indexes, *tally.failed_indexes, *taken))
    waits = {index: backoff_left_of_index(pod, now) for index, pod in predecessors.items()}
    ready = (index for index in indexes.missing(done, job.spec.completions) if not waits.get(index))
    create = [new_pod(job, index, predecessors.get(index)) for index in islice(ready, missing)]
    return create, min(filter(None, waits.values()), default=None)


def _skipped_backoffs(
    job: batch.Job, free: Sequence[core.Pod], create: Sequence[core.Pod], predecessors: dict[int, core.Pod], now: float
) -> Iterable[tuple[Leniency, str]]:
    """Yield a portability warning for each pod or index where knarr skips a backoff that Kubernetes applies."""
    if job.spec.HasField("backoffLimitPerIndex"):
        highest = max(indexes_of(create), default=0)
        for index, pod in predecessors.items():
            if index < highest and backoff_left_of_index(pod, now):
                yield Leniency.JOB_INDEX, f"index {index}"
        return
    for pod in free:
        if meta.is_deleting(pod) and pod.status.phase != "Succeeded" and has_valid_index(job, pod):
            yield Leniency.DELETED_JOB_POD, f"pod {pod.metadata.name}"


def _predecessors(job: batch.Job, tally: Tally) -> dict[int, core.Pod]:
    """Return the latest failed pod of each index that needs a replacement, if ``backoffLimitPerIndex`` is set.

    These pods must be kept until they are replaced, because their annotations hold the index's failure count.
    """
    if not job.spec.HasField("backoffLimitPerIndex"):
        return {}
    settled = indexes.merge(
        (*tally.completed_indexes, *tally.failed_indexes, *indexes.single(indexes_of(tally.active)))
    )
    by_age = sorted(tally.failed, key=lambda pod: (failures_before(pod), pod.metadata.creationTimestamp.seconds))
    last = {index_of(pod): pod for pod in by_age}
    return {index: pod for index, pod in last.items() if index is not None and not indexes.has(settled, index)}


def new_pod(job: batch.Job, index: int | None = None, predecessor: core.Pod | None = None) -> core.Pod:
    """Build a pod for the Job. In an Indexed Job, ``predecessor`` is the failed pod that previously ran ``index``."""
    pod = pod_from(job, job.spec.template)
    pod.metadata.finalizers.append(TRACKING)
    if index is None:
        return pod
    suffix = f"-{index}-"
    pod.metadata.generateName = job.metadata.name[: GENERATED_NAME_MAX - len(suffix)] + suffix
    pod.spec.hostname = f"{job.metadata.name}-{index}"
    pod.metadata.labels[INDEX] = pod.metadata.annotations[INDEX] = str(index)
    if job.spec.HasField("backoffLimitPerIndex"):
        pod.metadata.annotations.update(successor_annotations(job, predecessor))
    for container in (*pod.spec.initContainers, *pod.spec.containers):
        if all(variable.name != INDEX_VARIABLE for variable in container.env):
            source = container.env.add(name=INDEX_VARIABLE).valueFrom
            source.fieldRef.fieldPath = f"metadata.labels['{INDEX}']"
    return pod


# -- status ------------------------------------------------------------------------------------------------------


def _status(job: batch.Job, tally: Tally, verdict: Verdict | None, settled: bool, now: float) -> batch.JobStatus:
    status: batch.JobStatus = meta.copy_of(job.status)
    status.active = len(tally.active)
    status.terminating = len(tally.ending)
    status.ready = sum(map(meta.pod_is_ready, tally.active))
    record(job, tally, status)
    if not job.spec.suspend and not status.HasField("startTime"):
        status.startTime.seconds = int(now)
    if verdict is not None:
        _set_condition(status, verdict.type, "True", verdict.reason, verdict.message, now)
        if settled and not tally.active and not tally.ending and not any(map(is_tracked, tally.pods)):
            _set_condition(
                status, "Failed" if verdict.failed else "Complete", "True", verdict.reason, verdict.message, now
            )
            if not verdict.failed:
                status.completionTime.seconds = int(now)
    elif settled and job.spec.suspend:
        _set_condition(status, "Suspended", "True", "JobSuspended", "Job suspended", now)
        status.ClearField("startTime")
    elif settled and meta.condition_is(status.conditions, "Suspended"):
        _set_condition(status, "Suspended", "False", "JobResumed", "Job resumed", now)
    return status


def _set_condition(status: batch.JobStatus, type_: str, value: str, reason: str, message: str, now: float) -> None:
    if meta.set_condition(status.conditions, type_, value, reason, message):
        condition = meta.find_condition(status.conditions, type_)
        assert condition is not None
        condition.lastProbeTime.seconds = condition.lastTransitionTime.seconds = int(now)
