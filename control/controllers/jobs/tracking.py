"""Count each of a Job's pods exactly once, even if the pod is deleted or the controller restarts.

Every pod starts with a tracking finalizer. When the pod terminates, the controller takes three steps:

1. It adds the pod's UID to ``status.uncountedTerminatedPods``, or a succeeded index to ``status.completedIndexes``.
2. It removes the finalizer.
3. It removes the UID from the status and increments the counter.

Each step depends only on what the previous step stored. This module is pure (it does no I/O).
"""

from collections.abc import Collection, Iterable, MutableSequence, Sequence
from dataclasses import dataclass

from knarr.control.api import meta
from knarr.control.api.formats import indexes
from knarr.control.api.formats.indexes import Indexes
from knarr.control.api.formats.selectors import number
from knarr.control.controllers.jobs.failure_policy import failures_before, match_failure_policy
from knarr.control.controllers.workloads.ownership import is_active
from knarr.protos.k8s import batch_v1_pb2 as batch
from knarr.protos.k8s import core_v1_pb2 as core

TRACKING = "batch.kubernetes.io/job-tracking"
INDEX = "batch.kubernetes.io/job-completion-index"
"""The label and annotation that hold a pod's completion index in an Indexed Job."""

DECIDED = ("SuccessCriteriaMet", "FailureTarget")

UNCOUNTED_MAX = 500
"""The maximum number of UIDs in each list of ``status.uncountedTerminatedPods``."""

INDEXES_MAX = 2**31


@dataclass(frozen=True)
class Tally:
    """A Job's pods, grouped by state. The totals also include pods that no longer exist.

    Attributes:
        ending: the pods that are terminating.
        succeeded, failed: the succeeded and failed pods that still have the tracking finalizer.
        ignored: the UIDs of the failed pods that the pod failure policy ignores.
    """

    pods: Sequence[core.Pod]
    active: Sequence[core.Pod]
    ending: Sequence[core.Pod]
    succeeded: Sequence[core.Pod]
    failed: Sequence[core.Pod]
    ignored: Collection[str]
    succeeded_total: int
    failed_total: int
    completed_indexes: Indexes
    failed_indexes: Indexes


def tally_of(job: batch.Job, pods: Sequence[core.Pod]) -> Tally:
    """Group the Job's pods by state and count them."""
    uncounted = job.status.uncountedTerminatedPods
    tracked = [pod for pod in pods if is_tracked(pod) and has_valid_index(job, pod)]
    failed = [pod for pod in tracked if pod.metadata.uid in uncounted.failed or has_failed(job, pod)]
    succeeded = [p for p in tracked if p.status.phase == "Succeeded" and p.metadata.uid not in uncounted.failed]
    ignored = {pod.metadata.uid for pod in failed if not match_failure_policy(job, pod).counts}
    failed_permanently = [pod for pod in failed if decisive_condition(job) is None and _fails_index(job, pod)]
    completed = _merge_indexes(job, job.status.completedIndexes, succeeded)
    successes = job.status.succeeded + len({*uncounted.succeeded, *_uids(succeeded)})
    return Tally(
        pods=pods,
        active=[pod for pod in pods if is_active(pod)],
        ending=[pod for pod in pods if meta.is_deleting(pod) and not _has_terminated(pod)],
        succeeded=succeeded,
        failed=failed,
        ignored=ignored,
        succeeded_total=indexes.count(completed) if is_indexed(job) else successes,
        failed_total=job.status.failed + len({*uncounted.failed, *_uids(failed)} - ignored),
        completed_indexes=completed,
        failed_indexes=_merge_indexes(job, job.status.failedIndexes, failed_permanently),
    )


def _uids(pods: Iterable[core.Pod]) -> list[str]:
    return [pod.metadata.uid for pod in pods]


def _merge_indexes(job: batch.Job, text: str, pods: Iterable[core.Pod] = ()) -> Indexes:
    """Combine an index list from the Job's status, such as "1,3-5", with the completion indexes of ``pods``."""
    if not is_indexed(job):
        return ()
    recorded = indexes.below(indexes.parse(text, INDEXES_MAX), job.spec.completions)
    return indexes.merge((*recorded, *indexes.single(indexes_of(pods))))


def decisive_condition(job: batch.Job) -> batch.JobCondition | None:
    """Return the Job's SuccessCriteriaMet or FailureTarget condition, or None if neither is true."""
    conditions = job.status.conditions
    return next(
        (condition for condition in conditions if condition.type in DECIDED and condition.status == "True"), None
    )


def is_indexed(job: batch.Job) -> bool:
    """Return whether the Job's completion mode is Indexed."""
    return bool(job.spec.completionMode == "Indexed")


def is_tracked(pod: core.Pod) -> bool:
    """Return whether the pod still has the Job tracking finalizer."""
    return TRACKING in pod.metadata.finalizers


def index_of(pod: core.Pod) -> int | None:
    """The completion index of an Indexed job's pod."""
    return number(pod.metadata.annotations.get(INDEX, ""))


def indexes_of(pods: Iterable[core.Pod]) -> set[int]:
    """Return the completion indexes of the pods."""
    return {index for index in map(index_of, pods) if index is not None}


def has_valid_index(job: batch.Job, pod: core.Pod) -> bool:
    """Return whether the pod's completion index is in range. This is always true for a non-indexed Job."""
    return not is_indexed(job) or index_of(pod) in range(job.spec.completions)


def waits_for_termination(job: batch.Job) -> bool:
    """Return whether the Job waits for a deleted pod to terminate before counting it as failed and replacing it."""
    return job.spec.podReplacementPolicy == "Failed" or job.spec.HasField("podFailurePolicy")


def has_failed(job: batch.Job, pod: core.Pod) -> bool:
    """Whether the pod has failed, or is being deleted and the job does not wait for it to terminate."""
    if meta.pod_is_finished(pod):
        return bool(pod.status.phase == "Failed")
    waits = waits_for_termination(job) and not meta.condition_is(job.status.conditions, "FailureTarget")
    return meta.is_deleting(pod) and (_has_terminated(pod) or not waits)


def _has_terminated(pod: core.Pod) -> bool:
    """Return whether a deleted pod has stopped, meaning that it has finished or its grace period has expired."""
    return meta.pod_is_finished(pod) or not pod.metadata.deletionGracePeriodSeconds


def _fails_index(job: batch.Job, pod: core.Pod) -> bool:
    if not job.spec.HasField("backoffLimitPerIndex"):
        return False
    policy = match_failure_policy(job, pod)
    exhausted = policy.counts and failures_before(pod) >= job.spec.backoffLimitPerIndex
    return policy.action == "FailIndex" or exhausted


def releasable_pods(job: batch.Job, tally: Tally) -> Iterable[core.Pod]:
    """Yield the pods whose tracking finalizer can be removed, because their result is stored or does not count."""
    uncounted = job.status.uncountedTerminatedPods
    done = {*uncounted.succeeded, *uncounted.failed, *tally.ignored}
    completed = _merge_indexes(job, job.status.completedIndexes)
    for pod in filter(is_tracked, tally.pods):
        misplaced = not has_valid_index(job, pod) and not is_active(pod)
        succeeded = pod.status.phase == "Succeeded" and indexes.has(completed, index_of(pod))
        if pod.metadata.uid in done or misplaced or succeeded:
            yield pod


def record(job: batch.Job, tally: Tally, status: batch.JobStatus) -> None:
    """Record in ``status`` which pods have terminated, and count those whose finalizer is gone."""
    tracked = set(_uids(filter(is_tracked, tally.pods)))
    uncounted = status.uncountedTerminatedPods
    uncounted.SetInParent()
    status.failed += _update_uncounted(
        uncounted.failed, tracked, [uid for uid in _uids(tally.failed) if uid not in tally.ignored]
    )
    if not is_indexed(job):
        status.succeeded += _update_uncounted(uncounted.succeeded, tracked, _uids(tally.succeeded))
        return
    status.succeeded = tally.succeeded_total
    status.completedIndexes = indexes.text(tally.completed_indexes)
    if job.spec.HasField("backoffLimitPerIndex"):
        status.failedIndexes = indexes.text(tally.failed_indexes)


def _update_uncounted(uids: MutableSequence[str], tracked: Collection[str], terminated: Iterable[str]) -> int:
    """Add terminated pods to a list of uncounted UIDs, and remove pods without the finalizer.

    Return the number removed.
    """
    remaining = [uid for uid in uids if uid in tracked]
    removed = len(uids) - len(remaining)
    uids[:] = [*remaining, *(uid for uid in terminated if uid not in remaining)][:UNCOUNTED_MAX]
    return removed
