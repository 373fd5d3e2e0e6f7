"""The pod failure policy and back-off of a Job: whether a failed pod counts, and when to replace it.

This module is pure (it does no I/O).
"""

from collections.abc import Sequence
from typing import NamedTuple

from knarr.concurrency.backoff import Backoff
from knarr.control.api import meta
from knarr.control.api.formats.selectors import number
from knarr.protos.k8s import batch_v1_pb2 as batch
from knarr.protos.k8s import core_v1_pb2 as core

BACKOFF = Backoff(10.0, 600.0)
"""The delays before a failed pod is replaced.

Each consecutive failure doubles the delay.
"""

FAILURES = "batch.kubernetes.io/job-index-failure-count"
IGNORED_FAILURES = "batch.kubernetes.io/job-index-ignored-failure-count"
"""The pod annotation that counts earlier failures of the same completion index that the failure policy ignored."""


class PolicyMatch(NamedTuple):
    """The failure policy's action for a pod (Count, Ignore, FailIndex or FailJob), and the reason in ``message``."""

    action: str
    message: str = ""

    @property
    def counts(self) -> bool:
        """Whether the failure counts against the back-off limits."""
        return self.action != "Ignore"


def match_failure_policy(job: batch.Job, pod: core.Pod) -> PolicyMatch:
    """Apply the first pod failure policy rule that matches a failed pod. If no rule matches, the failure is counted."""
    for index, rule in enumerate(job.spec.podFailurePolicy.rules):
        cause = _match_exit_code(rule.onExitCodes, pod) if rule.HasField("onExitCodes") else _match_condition(rule, pod)
        if cause:
            return PolicyMatch(rule.action, f"{cause} matching {rule.action} rule at index {index}")
    return PolicyMatch("Count")


def _match_exit_code(requirement: batch.PodFailurePolicyOnExitCodesRequirement, pod: core.Pod) -> str:
    for container in (*pod.status.containerStatuses, *pod.status.initContainerStatuses):
        code = container.state.terminated.exitCode
        named = not requirement.HasField("containerName") or requirement.containerName == container.name
        if code and named and (code in requirement.values) == (requirement.operator == "In"):
            return f"Container {container.name} for pod {meta.key(pod)} failed with exit code {code}"
    return ""


def _match_condition(rule: batch.PodFailurePolicyRule, pod: core.Pod) -> str:
    for pattern in rule.onPodConditions:
        condition = meta.find_condition(pod.status.conditions, pattern.type)
        if condition is not None and condition.status == pattern.status:
            return f"Pod {meta.key(pod)} has condition {pattern.type}"
    return ""


def finished_at(pod: core.Pod) -> float:
    """Return the time at which the pod's last container exited.

    If that time is unknown, fall back to when the pod became unready, was deleted or was created.
    """
    ends = [container.state.terminated.finishedAt.seconds for container in pod.status.containerStatuses]
    if ends and all(ends):
        return float(max(ends))
    ready = meta.find_condition(pod.status.conditions, "Ready")
    if ready is not None and ready.status == "False" and ready.lastTransitionTime.seconds:
        return float(ready.lastTransitionTime.seconds)
    if meta.is_deleting(pod):
        return float(pod.metadata.deletionTimestamp.seconds - pod.metadata.deletionGracePeriodSeconds)
    return float(pod.metadata.creationTimestamp.seconds)


def backoff_left(pods: Sequence[core.Pod], now: float) -> float:
    """Seconds until failed pods may be replaced, given the number of failures since the last success.

    Deleted pods do not count, because they did not fail by themselves.
    """
    last_success = max((finished_at(pod) for pod in pods if pod.status.phase == "Succeeded"), default=0.0)
    failed = [finished_at(pod) for pod in pods if pod.status.phase == "Failed" and not meta.is_deleting(pod)]
    since = [end for end in failed if end > last_success]
    return _remaining_delay(len(since), max(since, default=0.0), now)


def backoff_left_of_index(failed: core.Pod, now: float) -> float:
    """Return the seconds until ``failed`` may be replaced, in a Job with ``backoffLimitPerIndex``."""
    return _remaining_delay(failures_before(failed) + _count(failed, IGNORED_FAILURES) + 1, finished_at(failed), now)


def _remaining_delay(failures: int, last: float, now: float) -> float:
    return max(0.0, last + BACKOFF.delay_s(failures) - now)


def failures_before(pod: core.Pod) -> int:
    """Return how many times the pod's completion index had failed before the pod was created."""
    return _count(pod, FAILURES)


def successor_annotations(job: batch.Job, failed: core.Pod | None) -> dict[str, str]:
    """Return the annotations that carry a completion index's failure count over to the pod that replaces ``failed``."""
    failures, ignored = (_count(failed, name) if failed is not None else 0 for name in (FAILURES, IGNORED_FAILURES))
    if failed is not None:
        counts = match_failure_policy(job, failed).counts
        failures = failures + counts
        ignored = ignored + (not counts)
    return {FAILURES: str(failures), **({IGNORED_FAILURES: str(ignored)} if ignored else {})}


def _count(pod: core.Pod, annotation: str) -> int:
    return max(0, number(pod.metadata.annotations.get(annotation, "")) or 0)
