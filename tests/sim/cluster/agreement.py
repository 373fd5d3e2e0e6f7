"""Checks that the judgment of health, ``ctl tree`` and ``ctl why`` call an object failing exactly if it is.

The truth comes from the nodes, which know whether each process runs. A Job has failed if its condition says so, which
``goals.py`` verifies.
"""

from sim.cluster.history import is_active, kind_of, name_of

from knarr.control.api import meta
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.object_health import health_of
from knarr.control.insight.overview import overview
from knarr.control.insight.tree import state_of
from knarr.control.insight.why import why

KINDS = ("Pod", "ReplicaSet", "Deployment", "StatefulSet", "DaemonSet", "Job")


def check(world, history, is_broken, now):
    """Fail the run if a verdict at the time ``now`` is wrong. ``is_broken`` tells the truth about a scheduled pod."""

    def read(kind, namespace):
        if kind.kind == "Event":  # the history does not record them
            return None
        return [obj for obj in history.all(kind.kind) if namespace in ("", obj.metadata.namespace)]

    cluster = ClusterView(read, now)
    listed = [problem.object for problem in overview(cluster, "").problems]
    for obj in (obj for kind in KINDS for obj in history.all(kind)):
        is_failing = _is_failing(history, obj, is_broken)
        truth = "failing" if is_failing else "healthy"
        world.count(f"verdict on a {truth} {'pod' if kind_of(obj) == 'Pod' else 'workload'}")
        health = health_of(obj, cluster)
        response = why(obj, cluster)
        verdicts = {"the judgment": health.is_problem, "tree": state_of(obj, cluster)[1], "why": response.is_problem}
        if not obj.metadata.ownerReferences:
            verdicts["the overview"] = response.object in listed
        if wrong := [name for name, verdict in verdicts.items() if verdict != is_failing]:
            world.fail(f"{name_of(obj)} is {truth}, but not for {', '.join(wrong)}: {health}; {response.summary}")


def _is_replaced(history, pod):
    """Whether a pod has failed, and its controller has completed or has enough other pods."""
    owners = (owner for kind in KINDS for owner in history.all(kind) if meta.is_controlled_by(pod, owner))
    owner = next(owners, None) if pod.status.phase == "Failed" else None
    if owner is None:
        return False
    if kind_of(owner) == "Job":
        return meta.condition_is(owner.status.conditions, "Complete") or _is_outdated(history, owner)
    desired = owner.status.desiredNumberScheduled if kind_of(owner) == "DaemonSet" else owner.spec.replicas
    return sum(map(is_active, history.owned("Pod", owner))) >= desired


def _is_outdated(history, job):
    """Whether a Job has failed, and its CronJob has succeeded since."""
    cronjobs = [cronjob for cronjob in history.all("CronJob") if meta.is_controlled_by(job, cronjob)]
    succeeded_at = max((cronjob.status.lastSuccessfulTime.seconds for cronjob in cronjobs), default=0)
    has_failed = meta.condition_is(job.status.conditions, "Failed") and not meta.is_deleting(job)
    return has_failed and succeeded_at > job.metadata.creationTimestamp.seconds


def _is_failing(history, obj, is_broken):
    kind = kind_of(obj)
    if meta.is_deleting(obj):  # at rest, its deletion is stuck
        return True
    if kind == "Pod":
        return not _is_replaced(history, obj) and (not obj.spec.nodeName or is_broken(obj))
    owners = history.owned("ReplicaSet", obj) if kind == "Deployment" else [obj]
    pods = [pod for owner in owners for pod in history.owned("Pod", owner)]
    if kind == "Job":
        if meta.condition_is(obj.status.conditions, "Complete"):
            return False
        if meta.condition_is(obj.status.conditions, "Failed"):
            return not _is_outdated(history, obj)
        return not obj.spec.suspend and any(_is_failing(history, pod, is_broken) for pod in pods)
    active = list(filter(is_active, pods))
    desired = obj.status.desiredNumberScheduled if kind == "DaemonSet" else obj.spec.replicas
    return len(active) < desired or any(_is_failing(history, pod, is_broken) for pod in active)
