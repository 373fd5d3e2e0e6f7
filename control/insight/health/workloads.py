"""Judges the health of a workload from its status and its pods. This module is pure (it does no I/O)."""

from collections.abc import Sequence
from typing import Any

from knarr.control.api import meta
from knarr.control.insight.health.states import Health, State
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import batch_v1_pb2 as batch
from knarr.protos.k8s import core_v1_pb2 as core

FAILED_CREATE = "FailedCreate"
"""The ``Health.reason`` for a workload whose pods, or a CronJob whose Jobs, are rejected by the API server."""
MISSING_PODS = "MissingPods"
"""The ``Health.reason`` for a workload that has too few ready pods, when no existing pod explains the shortfall."""
SUSPENDED = "Suspended"

JudgedPods = Sequence[tuple[core.Pod, Health]]


def judge_workload(owner: Any, pods: JudgedPods | None = None, awaited: str = "", rejection: str = "") -> Health:
    """Return the health of a Deployment, ReplicaSet, ReplicationController, StatefulSet or DaemonSet.

    Args:
        owner: the workload.
        pods: its pods with their health. If this is None, the number of ready pods is taken from the status.
        awaited: a normal reason for missing pods, such as "waiting for its old pod to stop".
        rejection: the error with which the API server rejects the workload's pods.
    """
    if rejection:
        return Health(State.FAILING, FAILED_CREATE, rejection)
    desired = desired_pods(owner)
    current = [(pod, health) for pod, health in pods or () if not meta.is_deleting(pod)]
    active = [(pod, health) for pod, health in current if not meta.pod_is_finished(pod)]
    # Pods that were evicted or rejected stay after they are replaced.
    if unready := _worst(active if len(active) >= desired else current):
        # Even if its pod is only slow, the workload has lacked a replica for too long.
        return unready._replace(state=State.PENDING) if unready.state is State.UNKNOWN else unready
    ready = reported_ready(owner) if pods is None else len(active)
    if ready < desired:
        state = State.STARTING if awaited else State.FAILING
        return Health(state, MISSING_PODS, awaited or f"{ready} of {desired} pods are ready")
    if not ready:
        return Health(State.STOPPED, "ScaledToZero")
    has_completed = active and all(health.state is State.COMPLETED for _, health in active)
    return Health(State.COMPLETED if has_completed else State.READY)


def judge_job(job: batch.Job, pods: JudgedPods = (), awaited: str = "", rejection: str = "") -> Health:
    """Return a Job's health. A Job that runs without failures is ready. See ``judge_workload`` for the arguments."""
    if meta.condition_is(job.status.conditions, "Complete"):
        return Health(State.COMPLETED)
    if rejection:
        return Health(State.FAILING, FAILED_CREATE, rejection)
    unready = _worst([(pod, health) for pod, health in pods if not meta.is_deleting(pod)])
    failure = meta.find_condition(job.status.conditions, "Failed")
    if failure is not None and failure.status == "True":
        return Health(State.FAILING, failure.reason or "Failed", failure.message, unready.part if unready else "")
    if job.spec.suspend:
        return Health(State.STARTING if awaited else State.STOPPED, SUSPENDED, awaited)
    return unready or Health(State.READY)


def judge_cronjob(cronjob: batch.CronJob, jobs: Sequence[tuple[batch.Job, Health]], rejection: str = "") -> Health:
    """Return a CronJob's health, based on its newest Job and on its newest finished Job."""
    if cronjob.spec.suspend:
        return Health(State.STOPPED, SUSPENDED)
    newest_first = sorted(jobs, key=lambda pair: -pair[0].metadata.creationTimestamp.seconds)
    finished = [(job, health) for job, health in newest_first if has_finished(job)]
    for job, health in (*newest_first[:1], *finished[:1]):
        if health.is_problem:
            return health._replace(part=job.metadata.name)
    return Health(State.FAILING, FAILED_CREATE, rejection) if rejection and not jobs else Health(State.READY)


def desired_pods(owner: Any) -> int:
    """The desired number of pods of a workload."""
    if isinstance(owner, apps.DaemonSet):
        return owner.status.desiredNumberScheduled
    if isinstance(owner, batch.Job):
        return owner.spec.parallelism if owner.spec.HasField("parallelism") else 1
    return int(owner.spec.replicas if owner.spec.HasField("replicas") else 1)


def reported_ready(owner: Any) -> int:
    """The number of ready pods in a workload's status."""
    return int(owner.status.numberReady if isinstance(owner, apps.DaemonSet) else owner.status.readyReplicas)


def has_finished(job: batch.Job) -> bool:
    """Whether a Job has completed or failed."""
    return any(meta.condition_is(job.status.conditions, condition) for condition in ("Complete", "Failed"))


def least_healthy(pods: JudgedPods) -> tuple[core.Pod, Health]:
    """Return the pod that best shows a workload's failure, with its health. Unfinished and newer pods are preferred."""

    def rank(pair: tuple[core.Pod, Health]) -> tuple[bool, bool, int, int]:
        pod, health = pair
        created_at = pod.metadata.creationTimestamp.seconds
        return not health.is_problem, meta.pod_is_finished(pod), health.state.rank, -created_at

    return min(pods, key=rank)


def _worst(pods: JudgedPods) -> Health | None:
    """Return the health of the least healthy pod, or None if all pods are ready or have completed."""
    unready = [(pod, health) for pod, health in pods if not health.is_good]
    if not unready:
        return None
    pod, health = least_healthy(unready)
    return health._replace(part=pod.metadata.name)
