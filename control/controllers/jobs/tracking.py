"""Job tracking: counts each pod exactly once, even if the pod is deleted or the controller is killed. Pure.

A pod has the finalizer ``TRACKING`` until its termination is counted, in three steps. Its uid is written to the status
(``uncountedTerminatedPods``; for the success of an index, ``completedIndexes`` is enough). Then the finalizer is
removed. Then the uid is removed from the status and the counter is incremented. Each step only needs what the previous
one has written.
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
"""Label and annotation of an Indexed job's pod."""

DECIDED = ("SuccessCriteriaMet", "FailureTarget")

UNCOUNTED_MAX = 500
"""The maximum number of uids in each list of a status."""

INDEXES_MAX = 2**31


@dataclass(frozen=True)
class Tally:
    """The state of a job's pods.

    ``ending``: deleted, but containers may still run. ``succeeded`` and ``failed``: terminated, and still with the
    finalizer. ``ignored``: uids of pods in ``failed`` that the failure policy does not count. The totals cover all
    pods that ever existed.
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
    """Sort and count the job's pods."""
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
    """The indexes listed in ``text``, which is from the status, and those of ``pods``."""
    if not is_indexed(job):
        return ()
    recorded = indexes.below(indexes.parse(text, INDEXES_MAX), job.spec.completions)
    return indexes.merge((*recorded, *indexes.single(indexes_of(pods))))


def decisive_condition(job: batch.Job) -> batch.JobCondition | None:
    """The condition that records whether the job has succeeded or failed, although pods may still be terminating."""
    conditions = job.status.conditions
    return next(
        (condition for condition in conditions if condition.type in DECIDED and condition.status == "True"), None
    )


def is_indexed(job: batch.Job) -> bool:
    """Whether each pod has an index of its own."""
    return bool(job.spec.completionMode == "Indexed")


def is_tracked(pod: core.Pod) -> bool:
    """Whether the pod is still to be counted."""
    return TRACKING in pod.metadata.finalizers


def index_of(pod: core.Pod) -> int | None:
    """The completion index of an Indexed job's pod."""
    return number(pod.metadata.annotations.get(INDEX, ""))


def indexes_of(pods: Iterable[core.Pod]) -> set[int]:
    """The indexes of the pods that have one."""
    return {index for index in map(index_of, pods) if index is not None}


def has_valid_index(job: batch.Job, pod: core.Pod) -> bool:
    """False for a pod whose index the job does not have."""
    return not is_indexed(job) or index_of(pod) in range(job.spec.completions)


def waits_for_termination(job: batch.Job) -> bool:
    """Whether a deleted pod only counts as failed, and is only replaced, once it has terminated."""
    return job.spec.podReplacementPolicy == "Failed" or job.spec.HasField("podFailurePolicy")


def has_failed(job: batch.Job, pod: core.Pod) -> bool:
    """Whether the pod has failed, or is being deleted and the job does not wait for it to terminate."""
    if meta.pod_is_finished(pod):
        return bool(pod.status.phase == "Failed")
    return meta.is_deleting(pod) and (_has_terminated(pod) or not waits_for_termination(job))


def _has_terminated(pod: core.Pod) -> bool:
    """Whether no container of a deleted pod runs any more: the pod has finished, or its grace period is over."""
    return meta.pod_is_finished(pod) or not pod.metadata.deletionGracePeriodSeconds


def _fails_index(job: batch.Job, pod: core.Pod) -> bool:
    if not job.spec.HasField("backoffLimitPerIndex"):
        return False
    policy = match_failure_policy(job, pod)
    exhausted = policy.counts and failures_before(pod) >= job.spec.backoffLimitPerIndex
    return policy.action == "FailIndex" or exhausted


def releasable_pods(job: batch.Job, tally: Tally) -> Iterable[core.Pod]:
    """Pods whose finalizer can be removed: the stored status records their termination, or does not need to."""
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
    """Update one list of uncounted pods. Returns how many have left it and are to be counted."""
    remaining = [uid for uid in uids if uid in tracked]
    removed = len(uids) - len(remaining)
    uids[:] = [*remaining, *(uid for uid in terminated if uid not in remaining)][:UNCOUNTED_MAX]
    return removed
