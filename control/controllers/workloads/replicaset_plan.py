"""The reconciler of ReplicationControllers and ReplicaSets: keeps a number of pods of one template.

``reconcile`` reads an owner and the pods of its namespace. It returns which pods to adopt, release and delete, how many
to create, and the numbers for the status. Surplus pods are deleted in Kubernetes' order (``deletion_rank``).

This module is pure (it does no I/O).
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from knarr.control.api import meta
from knarr.control.api.formats.selectors import number
from knarr.control.controllers.workloads.ownership import Claim, available_in, claim, is_active, ready_since
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core

Replicated = core.ReplicationController | apps.ReplicaSet

BURST = 500
"""The maximum number of pods created or deleted in one sync."""

DELETION_COST = "controller.kubernetes.io/pod-deletion-cost"


@dataclass(frozen=True)
class Actions:
    """The planned pod changes and status counts for one ReplicaSet or ReplicationController."""

    claim: Claim
    create: int = 0
    delete: tuple[core.Pod, ...] = ()
    counts: Counts | None = None
    requeue_after_s: float | None = None


@dataclass(frozen=True)
class Counts:
    """The replica counts of a status."""

    replicas: int = 0
    fully_labeled: int = 0
    ready: int = 0
    available: int = 0
    terminating: int = 0


def desired_replicas(owner: Replicated) -> int:
    """Return ``spec.replicas``, which defaults to 1."""
    return owner.spec.replicas if owner.spec.HasField("replicas") else 1


def reconcile(owner: Replicated, pods: Iterable[core.Pod], settled: bool, now: float) -> Actions:
    """Plan the next actions for a ReplicaSet or ReplicationController.

    Pods are created or deleted only if ``settled`` is true, which means that the cache reflects all earlier requests.
    """
    claimed = claim(owner, pods)
    claimed = claimed._replace(release=[pod for pod in claimed.release if is_active(pod)])
    active = [pod for pod in claimed.owned if is_active(pod)]
    create = 0
    delete: tuple[core.Pod, ...] = ()
    if settled and not meta.is_deleting(owner):
        surplus = len(active) - desired_replicas(owner)
        create = min(max(-surplus, 0), BURST)
        delete = tuple(_pods_to_delete(active, min(surplus, BURST))) if surplus > 0 else ()
    counts, requeue_after_s = count(owner, active, now)
    terminating = sum(meta.is_deleting(pod) and not meta.pod_is_finished(pod) for pod in claimed.owned)
    return Actions(claimed, create, delete, replace(counts, terminating=terminating), requeue_after_s)


def count(owner: Replicated, active: Sequence[core.Pod], now: float) -> tuple[Counts, float | None]:
    """Return the replica counts, and the seconds until the next pod becomes available, or None if no pod is waiting."""
    template_labels = owner.spec.template.metadata.labels.items()
    waits = [wait for pod in active if (wait := available_in(pod, owner.spec.minReadySeconds, now)) is not None]
    counts = Counts(
        replicas=len(active),
        fully_labeled=sum(all(pod.metadata.labels.get(k) == v for k, v in template_labels) for pod in active),
        ready=sum(meta.pod_is_ready(pod) for pod in active),
        available=sum(wait <= 0 for wait in waits),
    )
    return counts, min((wait for wait in waits if wait > 0), default=None)


def _pods_to_delete(active: Sequence[core.Pod], number: int) -> list[core.Pod]:
    per_node = Counter(pod.spec.nodeName for pod in active)
    return sorted(active, key=lambda pod: deletion_rank(pod, per_node[pod.spec.nodeName]))[:number]


def deletion_rank(pod: core.Pod, on_same_node: int) -> tuple[object, ...]:
    """Return a sort key that orders pods for deletion as Kubernetes does.

    Unscheduled pods come first, then pods that are not running, then unready pods. Ties are broken by lower deletion
    cost, more pods on the same node, shorter time ready, more restarts, and finally later creation.
    """
    phases = {"Pending": 0, "": 0, "Unknown": 1, "Running": 2}
    since = ready_since(pod)
    restarts = max((status.restartCount for status in pod.status.containerStatuses), default=0)
    return (
        bool(pod.spec.nodeName),
        phases.get(pod.status.phase, 2),
        since is not None,
        _cost(pod),
        -on_same_node,
        -(since or 0.0),
        -restarts,
        -pod.metadata.creationTimestamp.seconds,
        pod.metadata.name,
    )


def _cost(pod: core.Pod) -> int:
    return number(pod.metadata.annotations.get(DELETION_COST, "")) or 0
