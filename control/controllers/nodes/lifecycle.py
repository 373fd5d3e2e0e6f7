"""The node lifecycle controller, which marks unresponsive nodes as Unknown, taints them and evicts their pods.

A node sends heartbeats through its Lease or its status. The controller times them with its own clock, so clock
differences between hosts do not matter. By default, a node is unresponsive after 40 s, and pods without their own
toleration are evicted after 5 minutes.
"""

import logging
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from knarr.control.api import meta
from knarr.control.api.cluster.nodes import LEASE_NAMESPACE, LEFT, admin_taints
from knarr.control.api.formats import times
from knarr.control.client import errors
from knarr.control.controllers.controller import Controller, Environment
from knarr.control.scheduler.taints import (
    DISK_PRESSURE,
    MEMORY_PRESSURE,
    NOT_READY,
    PID_PRESSURE,
    UNREACHABLE,
    UNSCHEDULABLE,
    tolerates,
)
from knarr.protos.k8s import coordination_v1_pb2 as coordination
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)

GRACE_S = 40.0
EVICTION_TIMEOUT_S = 300.0
PRESSURES = {
    "MemoryPressure": MEMORY_PRESSURE,
    "DiskPressure": DISK_PRESSURE,
    "PIDPressure": PID_PRESSURE,
    "NetworkUnavailable": "node.kubernetes.io/network-unavailable",
}
"""Maps each node condition that reports a problem to the taint that keeps new pods off the node."""
MANAGED_TAINTS = (NOT_READY, UNREACHABLE, *PRESSURES.values())
CORDON_TAINT = (UNSCHEDULABLE, "NoSchedule")
NEVER_UPDATED = "NodeStatusNeverUpdated"
STATUS_UNKNOWN = "NodeStatusUnknown"
CONDITIONS = ("Ready", "MemoryPressure", "DiskPressure", "PIDPressure")


@dataclass(frozen=True)
class Assessment:
    """A node's health, the taints that it should have, and the seconds until it should be checked again."""

    silent: bool
    taints: tuple[tuple[str, str], ...] = ()
    requeue_after_s: float | None = None


def assess(node: core.Node, last_seen: float, now: float, grace_s: float = GRACE_S) -> Assessment:
    """Determine a node's health and its (key, effect) taints from its conditions and last heartbeat time."""
    silent = now - last_seen >= grace_s
    ready = "Unknown" if silent else _ready(node)
    key = {"False": NOT_READY, "Unknown": UNREACHABLE}.get(ready)
    taints = [(key, "NoSchedule"), (key, "NoExecute")] if key else []
    if not silent:
        is_true = (type_ for type_ in PRESSURES if meta.condition_is(node.status.conditions, type_, "True"))
        taints += [(PRESSURES[type_], "NoSchedule") for type_ in is_true]
    if node.spec.unschedulable:
        taints.append(CORDON_TAINT)
    return Assessment(silent, tuple(taints), None if silent else last_seen + grace_s - now)


def _ready(node: core.Node) -> str:
    condition = meta.find_condition(node.status.conditions, "Ready")
    return condition.status if condition is not None else "Unknown"


def _is_marked_silent(node: core.Node) -> bool:
    ready = meta.find_condition(node.status.conditions, "Ready")
    return ready is not None and ready.status == "Unknown" and ready.reason in (NEVER_UPDATED, STATUS_UNKNOWN)


def with_taints(node: core.Node, desired: Iterable[tuple[str, str]]) -> core.Node | None:
    """Return a copy of ``node`` with its condition-related taints set to ``desired``, or None if nothing changes.

    Other taints are kept. Every NoExecute taint gets a ``timeAdded``, from which ``tolerationSeconds`` is measured.
    """
    others = [taint for taint in node.spec.taints if not _is_managed(taint)]
    managed = {(taint.key, taint.effect): taint for taint in node.spec.taints if _is_managed(taint)}
    if set(managed) == set(desired) and not any(_lacks_time_added(taint) for taint in node.spec.taints):
        return None
    changed: core.Node = meta.copy_of(node)
    del changed.spec.taints[:]
    changed.spec.taints.extend(others)
    for key, effect in desired:
        changed.spec.taints.append(
            managed.get((key, effect), core.Taint(key=key, effect=effect, timeAdded=times.now()))
        )
    for taint in filter(_lacks_time_added, changed.spec.taints):
        taint.timeAdded.CopyFrom(times.now())
    return changed


def _is_managed(taint: core.Taint) -> bool:
    return taint.key in MANAGED_TAINTS or (taint.key, taint.effect) == CORDON_TAINT


def _lacks_time_added(taint: core.Taint) -> bool:
    return taint.effect == "NoExecute" and not taint.HasField("timeAdded")


def with_unknown(node: core.Node) -> core.Node | None:
    """Return a copy of ``node`` with all conditions set to Unknown, or None if they are already Unknown."""
    changed: core.Node = meta.copy_of(node)
    for type_ in CONDITIONS:
        never = meta.find_condition(node.status.conditions, type_) is None
        reason = NEVER_UPDATED if never else STATUS_UNKNOWN
        if never or not meta.condition_is(node.status.conditions, type_, "Unknown"):
            message = "Kubelet never posted node status." if never else "Kubelet stopped posting node status."
            meta.set_condition(changed.status.conditions, type_, "Unknown", reason, message)
    return None if changed == node else changed


@dataclass(frozen=True)
class Evictions:
    """The pods to evict now, and the number of seconds until the next eviction is due."""

    now: tuple[core.Pod, ...] = ()
    requeue_after_s: float | None = None
    reasons: dict[str, str] = field(default_factory=dict)


def evictions(
    taints: Sequence[core.Taint], pods: Iterable[core.Pod], now: float, timeout_s: float = EVICTION_TIMEOUT_S
) -> Evictions:
    """Plan which pods to evict from a node with the given taints.

    A pod's ``tolerationSeconds`` start when the taint was added or the pod was scheduled, whichever is later. A pod
    without a toleration is evicted immediately, except that not-ready and unreachable taints allow ``timeout_s``.
    """
    active = [taint for taint in taints if taint.effect == "NoExecute"]
    due: list[core.Pod] = []
    waits: list[float] = []
    for pod in pods:
        # A terminating pod still gets the condition, so that its Job does not have to count it as a failure.
        if not active or (
            meta.is_deleting(pod) and meta.condition_is(pod.status.conditions, "DisruptionTarget", "True")
        ):
            continue
        deadlines = [d for taint in active if (d := _deadline(pod, taint, now, timeout_s)) is not None]
        if deadlines and min(deadlines) <= now:
            due.append(pod)
        elif deadlines:
            waits.append(min(deadlines) - now)
    return Evictions(tuple(due), min(waits, default=None))


def _deadline(pod: core.Pod, taint: core.Taint, now: float, timeout_s: float) -> float | None:
    """Return the time at which ``taint`` evicts ``pod``, or None if the pod tolerates it forever."""
    # As in Kubernetes, only the first toleration that matches counts.
    toleration = next((entry for entry in pod.spec.tolerations if tolerates(entry, taint)), None)
    since = float(taint.timeAdded.seconds) if taint.HasField("timeAdded") else now
    if toleration is None:
        return since + timeout_s if taint.key in MANAGED_TAINTS else since
    if not toleration.HasField("tolerationSeconds"):
        return None
    scheduled = meta.find_condition(pod.status.conditions, "PodScheduled")
    arrival = scheduled.lastTransitionTime if scheduled is not None else pod.metadata.creationTimestamp
    return max(since, float(arrival.seconds)) + max(toleration.tolerationSeconds, 0)


def _eviction_fields(pod: core.Pod) -> tuple[str, Sequence[core.Toleration]]:
    return pod.spec.nodeName, pod.spec.tolerations


class NodeController(Controller):
    """Monitors node heartbeats, taints unhealthy nodes and evicts their pods."""

    name = "node"

    def __init__(
        self, env: Environment, grace_s: float = GRACE_S, eviction_timeout_s: float = EVICTION_TIMEOUT_S
    ) -> None:
        super().__init__(env)
        self.grace_s = grace_s
        self.eviction_timeout_s = eviction_timeout_s
        self.nodes = env.informer(core.Node)
        self.leases = env.informer(coordination.Lease)
        self.pods = env.informer(core.Pod)
        self.pods.add_index("node", lambda pod: [pod.spec.nodeName] if pod.spec.nodeName else [])
        self._heartbeats: dict[str, tuple[tuple[int, ...], float]] = {}
        self.nodes.add_handler(self._node_changed)
        self.leases.add_handler(self._lease_changed)
        self.pods.add_handler(self._pod_changed)

    def _node_changed(self, old: core.Node | None, new: core.Node | None) -> None:
        if new is None and old is not None:
            self._heartbeats.pop(old.metadata.name, None)
        self.enqueue_object(old, new)

    def _lease_changed(self, old: coordination.Lease | None, new: coordination.Lease | None) -> None:
        if new is not None and new.metadata.namespace == LEASE_NAMESPACE:
            self.queue.add(new.metadata.name)

    def _pod_changed(self, old: core.Pod | None, new: core.Pod | None) -> None:
        """Queue a node with a NoExecute taint when a pod is assigned to it or changes its tolerations."""
        if new is not None and new.spec.nodeName and (old is None or _eviction_fields(old) != _eviction_fields(new)):
            node = self.nodes.get(new.spec.nodeName)
            if node is not None and any(taint.effect == "NoExecute" for taint in node.spec.taints):
                self.queue.add(new.spec.nodeName)

    async def sync(self, key: str) -> None:
        """Assess node ``key`` and act on the result."""
        node = self.nodes.get(key)
        if node is None:
            return
        if LEFT in node.metadata.annotations and not admin_taints(node):
            with suppress(errors.NotFound):
                await self.client.delete(core.Node, key, uid=node.metadata.uid)
            return
        now = self.env.now()
        assessment = assess(node, now - self._silence_s(node), now, self.grace_s)
        if assessment.silent:
            node = await self._mark_unknown(node)
        tainted = with_taints(node, assessment.taints)
        if tainted is not None:
            log.info("tainting node", extra={"node": key, "taints": [key for key, _ in assessment.taints]})
            node = await self.client.update(tainted)
        pods = self.pods.by_index("node", key)
        # A kubelet that still responds reports the readiness of its pods itself, even if its node is not ready.
        if assessment.silent or _is_marked_silent(node):
            await self._mark_pods(pods)
        due = evictions(node.spec.taints, pods, now, self.eviction_timeout_s)
        for pod in due.now:
            await self._evict(pod, key)
        waits = [wait for wait in (assessment.requeue_after_s, due.requeue_after_s) if wait is not None]
        if waits:
            self.queue.add_after(key, min(waits) + 0.01)

    def _silence_s(self, node: core.Node) -> float:
        """Seconds since the node's lease or heartbeat was seen to change. Jumps of the wall clock do not count."""
        now = time.monotonic()
        lease = self.leases.get(f"{LEASE_NAMESPACE}/{node.metadata.name}")
        ready = meta.find_condition(node.status.conditions, "Ready")
        heartbeat = (
            lease.spec.renewTime.seconds if lease is not None else 0,
            lease.spec.renewTime.nanos if lease is not None else 0,
            ready.lastHeartbeatTime.seconds if ready is not None else 0,
        )
        known = self._heartbeats.get(node.metadata.name)
        if known is None or known[0] != heartbeat:
            self._heartbeats[node.metadata.name] = known = (heartbeat, now)
        return now - known[1]

    async def _mark_unknown(self, node: core.Node) -> core.Node:
        changed = with_unknown(node)
        if changed is None:
            return node
        self.recorder.normal(node, "NodeNotReady", f"Node {node.metadata.name} status is now: NodeNotReady")
        log.warning("node stopped reporting", extra={"node": node.metadata.name})
        return await self.client.update_status(changed)

    async def _mark_pods(self, pods: Iterable[core.Pod]) -> None:
        """Set the pods' Ready condition to False, so that they are removed from endpoints."""
        for pod in pods:
            if not meta.pod_is_ready(pod):
                continue
            changed: core.Pod = meta.copy_of(pod)
            meta.set_condition(changed.status.conditions, "Ready", "False", "NodeNotReady", "the node is not ready")
            try:
                await self.client.update_status(changed)
            except errors.NotFound:
                log.debug("pod already gone", extra={"pod": meta.key(pod)})

    async def _evict(self, pod: core.Pod, node: str) -> None:
        self.recorder.normal(pod, "TaintManagerEviction", f"Marking for deletion Pod {meta.key(pod)}")
        log.info("evicting pod", extra={"pod": meta.key(pod), "node": node})
        # The condition comes before the deletion, because a Job applies its podFailurePolicy to a deleted pod.
        marked: core.Pod = meta.copy_of(pod)
        message = "Taint manager: deleting due to NoExecute taint"
        meta.set_pod_condition(marked, "DisruptionTarget", "True", "DeletionByTaintManager", message)
        with suppress(errors.NotFound):
            await self.client.update_status(marked)  # after a conflict, the node is synced again
        if meta.is_deleting(pod):
            return
        try:
            await self.client.delete(
                core.Pod, pod.metadata.name, namespace=pod.metadata.namespace, uid=pod.metadata.uid
            )
        except errors.NotFound, errors.Conflict:
            log.debug("pod already gone", extra={"pod": meta.key(pod)})
