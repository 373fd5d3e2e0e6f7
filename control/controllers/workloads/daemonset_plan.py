"""The DaemonSet reconciler: one pod on each eligible node.

``reconcile`` reads all nodes and the pods on them. It first creates missing pods and deletes pods that should not be
there. Only when none of those remain does it replace pods of earlier templates: within maxUnavailable, or within
maxSurge by starting the new pod next to the old one.

This module is pure (it does no I/O).
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from knarr.concurrency.backoff import Backoff
from knarr.control.api import meta
from knarr.control.controllers.workloads.ownership import Claim, claim, pod_from, scaled_value
from knarr.control.controllers.workloads.revisions import HASH_LABEL, PodChecker
from knarr.control.scheduler.affinity import required_fits
from knarr.control.scheduler.taints import NOT_READY, UNREACHABLE, UNSCHEDULABLE, untolerated
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core

TOLERATED = (
    (NOT_READY, "NoExecute"),
    (UNREACHABLE, "NoExecute"),
    ("node.kubernetes.io/disk-pressure", "NoSchedule"),
    ("node.kubernetes.io/memory-pressure", "NoSchedule"),
    ("node.kubernetes.io/pid-pressure", "NoSchedule"),
    (UNSCHEDULABLE, "NoSchedule"),
)
"""Taints that the pods of a DaemonSet always tolerate."""
NO_NETWORK = ("node.kubernetes.io/network-unavailable", "NoSchedule")
"""A taint that DaemonSet pods tolerate if they use the host network."""

GENERATION_ANNOTATION = "deprecated.daemonset.template.generation"
"""The annotation in which the API server numbers the templates of a DaemonSet."""
GENERATION_LABEL = "pod-template-generation"
"""The label that holds the number of the template from which a pod was created."""

BURST = 250
"""The maximum number of pods created, and of pods deleted, in one sync."""

BACKOFF = Backoff(1.0, 900.0)


@dataclass(frozen=True)
class Actions:
    """The planned changes for one DaemonSet.

    ``failed`` lists the pods that are deleted because they have terminated.
    """

    claim: Claim
    create: tuple[core.Pod, ...] = ()
    delete: tuple[core.Pod, ...] = ()
    failed: tuple[core.Pod, ...] = ()
    status: apps.DaemonSetStatus = field(default_factory=apps.DaemonSetStatus)
    requeue_after_s: float | None = None


@dataclass
class DaemonNode:
    """A node from a DaemonSet's point of view.

    Attributes:
        should_run: whether the node should have a pod.
        may_continue: whether an existing pod may stay on the node.
        pods: the DaemonSet's pods on the node, including terminating pods.
    """

    name: str
    should_run: bool
    may_continue: bool
    pods: list[core.Pod] = field(default_factory=list)

    @property
    def live(self) -> list[core.Pod]:
        """The pods that are not being deleted."""
        return [pod for pod in self.pods if not meta.is_deleting(pod)]


class ReplacementDelays:
    """Delays the replacement of a node's failed pod, with exponential backoff from 1 second to 15 minutes.

    The first replacement is immediate. The backoff resets after 30 minutes without a failure.
    """

    def __init__(self) -> None:
        self._last: dict[str, tuple[float, float]] = {}

    def wait_s(self, key: str, now: float) -> float:
        """Return the seconds until a failed pod may be replaced."""
        since, delay_s = self._last.get(key, (now, 0.0))
        return max(0.0, since + delay_s - now)

    def replaced(self, key: str, now: float) -> None:
        """Record that a failed pod is being replaced, and double the next delay."""
        self._last = {key: last for key, last in self._last.items() if now - last[0] < 2 * BACKOFF.max_s}
        _, delay_s = self._last.get(key, (now, 0.0))
        self._last[key] = (now, BACKOFF.after(delay_s))


def reconcile(
    owner: apps.DaemonSet,
    mark: str,
    nodes: Iterable[core.Node],
    pods: Iterable[core.Pod],
    settled: bool,
    now: float,
    held_s: Callable[[str], float] = lambda node: 0.0,
) -> Actions:
    """Plan the next actions for a DaemonSet.

    Args:
        mark: the revision hash of the current pod template.
        settled: whether the cache reflects all earlier requests. If not, no pod is created or deleted.
        held_s: a function that returns the seconds until a node's failed pod may be replaced.
    """
    claimed = claim(owner, pods)
    checker = PodChecker(mark, owner.spec.minReadySeconds, now)
    present = (pod for pod in claimed.owned if not (meta.is_deleting(pod) and meta.pod_is_finished(pod)))
    places = assess_nodes(owner, nodes, present)  # a finalizer on a stopped pod does not delay its successor
    status, requeue_after_s = _status(owner, places, checker)
    if not settled or meta.is_deleting(owner):
        return Actions(claimed, status=status, requeue_after_s=requeue_after_s)
    failed = [pod for place in places if place.may_continue for pod in place.live if meta.pod_is_finished(pod)]
    held = {node_of(pod): held_s(node_of(pod)) for pod in failed}
    due = [pod for pod in failed if held[node_of(pod)] <= 0]
    create, delete = _sync_nodes(places, checker, _surge(owner, places) > 0)
    if not create and not delete and not due and owner.spec.updateStrategy.type != "OnDelete":
        create, delete = _rolling_update(owner, places, checker)
    waits = [wait for wait in (requeue_after_s, *held.values()) if wait is not None and wait > 0]
    new_pods = tuple(pod_for(owner, mark, name) for name in create[:BURST])
    gone = tuple([*due, *delete][:BURST])
    return Actions(claimed, new_pods, gone, tuple(due[:BURST]), status, min(waits, default=None))


# -- nodes -------------------------------------------------------------------------------------------------------


def assess_nodes(owner: apps.DaemonSet, nodes: Iterable[core.Node], owned: Iterable[core.Pod]) -> list[DaemonNode]:
    """Group a DaemonSet's pods by node, and check where pods should run.

    Deleted nodes that still have pods are included.
    """
    example = core.Pod(spec=owner.spec.template.spec)
    _add_tolerations(example.spec)
    places = {node.metadata.name: _assess_node(example, node) for node in nodes}
    for pod in sorted(
        owned, key=lambda p: (not p.spec.nodeName, p.metadata.creationTimestamp.seconds, p.metadata.name)
    ):
        name = node_of(pod)
        if (
            name not in places
        ):  # the node is gone: cleanup/pod_gc.py deletes the pods that ran there, this controller the rest
            places[name] = DaemonNode(name, should_run=False, may_continue=bool(pod.spec.nodeName))
        places[name].pods.append(pod)
    return list(places.values())


def _assess_node(example: core.Pod, node: core.Node) -> DaemonNode:
    name = node.metadata.name
    requested = example.spec.nodeName
    if requested not in ("", name) or not required_fits(example, node.metadata.labels, name):
        return DaemonNode(name, should_run=False, may_continue=False)
    refused = untolerated(node.spec.taints, example.spec.tolerations, ("NoSchedule", "NoExecute"))
    return DaemonNode(name, should_run=not refused, may_continue=all(taint.effect != "NoExecute" for taint in refused))


def node_of(pod: core.Pod) -> str:
    """Return the name of the pod's node. For an unscheduled pod, the name is taken from its node affinity."""
    if pod.spec.nodeName:
        return pod.spec.nodeName
    affinity = pod.spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution
    terms = (field for term in affinity.nodeSelectorTerms for field in term.matchFields)
    return next((term.values[0] for term in terms if term.key == "metadata.name" and term.values), "")


def pod_for(owner: apps.DaemonSet, mark: str, node: str) -> core.Pod:
    """Build the DaemonSet's pod for a node, pinned there by node affinity. ``mark`` is the revision hash."""
    pod = pod_from(owner, owner.spec.template)
    pod.metadata.labels[HASH_LABEL] = mark
    if generation := owner.metadata.annotations.get(GENERATION_ANNOTATION):
        pod.metadata.labels[GENERATION_LABEL] = generation
    _add_tolerations(pod.spec)
    required = pod.spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution
    del required.nodeSelectorTerms[:]
    required.nodeSelectorTerms.add().matchFields.add(key="metadata.name", operator="In", values=[node])
    return pod


def _add_tolerations(spec: core.PodSpec) -> None:
    required = [*TOLERATED, *([NO_NETWORK] if spec.hostNetwork else [])]
    others = [toleration for toleration in spec.tolerations if (toleration.key, toleration.effect) not in required]
    del spec.tolerations[:]
    spec.tolerations.extend(others)
    for key, effect in required:
        spec.tolerations.add(key=key, operator="Exists", effect=effect)


# -- pods --------------------------------------------------------------------------------------------------------


def has_reused_generation(owner: apps.DaemonSet, mark: str, pod: core.Pod) -> bool:
    """Whether a pod has the generation of the current template, although it was created from another template.

    This happens to adopted pods, because every new DaemonSet numbers its templates from 1. Kubernetes treats such a pod
    as up to date, whereas knarr compares only the revision hash, ``mark``.
    """
    generation = owner.metadata.annotations.get(GENERATION_ANNOTATION)
    labels = pod.metadata.labels
    return generation is not None and labels.get(GENERATION_LABEL) == generation and labels.get(HASH_LABEL) != mark


def _sync_nodes(places: Iterable[DaemonNode], checker: PodChecker, surging: bool) -> tuple[list[str], list[core.Pod]]:
    """The names of nodes that lack a pod, and the pods to delete because they are misscheduled or duplicates."""
    create: list[str] = []
    delete: list[core.Pod] = []
    for place in places:
        if not place.may_continue:
            delete += place.live
            continue
        if place.should_run and not (place.live if surging else place.pods):
            create.append(place.name)
        running = [pod for pod in place.live if not meta.pod_is_finished(pod)]
        retained = _pods_to_keep(running, checker) if surging else running[:1]
        delete += [pod for pod in running if pod not in retained]
    return create, delete


def _pods_to_keep(running: Sequence[core.Pod], checker: PodChecker) -> list[core.Pod]:
    """Return the pods to keep on a node during a surge update. A ready old pod stays until the new pod is available."""
    new = next((pod for pod in running if checker.is_current(pod)), None)
    old = next((pod for pod in running if not checker.is_current(pod)), None)
    if new is not None and old is not None and (checker.is_available(new) or not meta.pod_is_ready(old)):
        return [new]
    return [pod for pod in (new, old) if pod is not None]


def _surge(owner: apps.DaemonSet, places: Iterable[DaemonNode]) -> int:
    """Return the number of nodes that may run an updated pod alongside an old pod."""
    if owner.spec.updateStrategy.type == "OnDelete":
        return 0
    desired = sum(place.should_run for place in places)
    return scaled_value(owner.spec.updateStrategy.rollingUpdate.maxSurge, desired)


def _rolling_update(
    owner: apps.DaemonSet, places: Sequence[DaemonNode], checker: PodChecker
) -> tuple[list[str], list[core.Pod]]:
    """Return the nodes that need an updated pod and the outdated pods to delete, within maxSurge or maxUnavailable."""
    eligible = [place for place in places if place.should_run]
    old = [place for place in eligible if place.live and not any(checker.is_current(pod) for pod in place.live)]
    serving = [place for place in old if any(checker.is_available(pod) for pod in place.live)]
    broken = [place for place in old if place not in serving]
    surge = _surge(owner, places)
    if surge:
        in_progress = sum(len(place.live) > 1 for place in eligible)
        return [place.name for place in [*broken, *serving[: max(0, surge - in_progress)]]], []
    missing = sum(not any(checker.is_available(pod) for pod in place.live) for place in eligible)
    # As in Kubernetes, a node that should no longer have a pod counts too, until its pod has terminated.
    missing += sum(not place.should_run and not place.live and bool(place.pods) for place in places)
    max_unavailable = max(1, scaled_value(owner.spec.updateStrategy.rollingUpdate.maxUnavailable, len(eligible)))
    return [], [pod for place in [*broken, *serving[: max(0, max_unavailable - missing)]] for pod in place.live]


# -- status ------------------------------------------------------------------------------------------------------


def _status(
    owner: apps.DaemonSet, places: Sequence[DaemonNode], checker: PodChecker
) -> tuple[apps.DaemonSetStatus, float | None]:
    """Return the status, and the seconds until the next pod becomes available, or None if no pod is waiting."""
    desired = sum(place.should_run for place in places)
    first = [place.pods[0] for place in places if place.should_run and place.pods]
    waits = [wait for pod in first if (wait := checker.wait_s(pod)) is not None]
    available = sum(wait <= 0 for wait in waits)
    status = apps.DaemonSetStatus(
        observedGeneration=owner.metadata.generation,
        desiredNumberScheduled=desired,
        currentNumberScheduled=len(first),
        numberMisscheduled=sum(not place.should_run and bool(place.pods) for place in places),
        numberReady=len(waits),
        updatedNumberScheduled=sum(map(checker.is_current, first)),
        numberAvailable=available,
        numberUnavailable=desired - available,
    )
    return status, min((wait for wait in waits if wait > 0), default=None)
