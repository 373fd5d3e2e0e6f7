"""The pod garbage collector: deletes pods that nothing else cleans up. ``plan_garbage`` is pure.

These are pods on nodes that are gone, pods that were deleted before they had a node, and finished pods beyond a limit.
A terminating pod on an out-of-service node is removed immediately, because no kubelet will confirm that it has stopped.
"""

import logging
from collections.abc import Collection, Iterable
from dataclasses import dataclass

from knarr.control.api import meta
from knarr.control.api.storage.attachments import OUT_OF_SERVICE
from knarr.control.client import errors
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)

QUARANTINE_S = 40.0
"""The seconds for which a node must be missing before its pods are deleted, in case the node re-registers."""

FINISHED_MAX = 12_500
"""How many finished pods are kept in the whole cluster."""

SWEEP = "sweep"


@dataclass(frozen=True)
class Garbage:
    """One pod to remove, and why."""

    pod: core.Pod
    reason: str
    is_disruption: bool = False


def plan_garbage(
    pods: Iterable[core.Pod],
    nodes: set[str],
    missing: set[str],
    finished_max: int = FINISHED_MAX,
    off: Collection[str] = (),
) -> list[Garbage]:
    """Return the pods to delete now.

    ``nodes`` has the names of the existing nodes, ``missing`` the nodes that have been absent for the quarantine
    period, and ``off`` the nodes that are out of service.
    """
    garbage: list[Garbage] = []
    finished: list[core.Pod] = []
    for pod in pods:
        node = pod.spec.nodeName
        if node and node not in nodes:
            if node in missing:
                garbage.append(Garbage(pod, f"node {node} is gone", is_disruption=True))
        elif not node and meta.is_deleting(pod):
            garbage.append(Garbage(pod, "deleted before it was scheduled"))
        elif node in off and meta.is_deleting(pod):
            garbage.append(Garbage(pod, f"node {node} is out of service"))
        elif meta.pod_is_finished(pod):
            finished.append(pod)
    finished.sort(key=lambda pod: pod.metadata.creationTimestamp.seconds)
    surplus = max(0, len(finished) - finished_max)
    return garbage + [Garbage(pod, "too many finished pods") for pod in finished[:surplus]]


def is_out_of_service(node: core.Node | None) -> bool:
    """Whether a node is not ready, and an administrator has tainted it as shut down."""
    is_tainted = node is not None and any(taint.key == OUT_OF_SERVICE for taint in node.spec.taints)
    return node is not None and is_tainted and not meta.condition_is(node.status.conditions, "Ready")


FINISHED_S = 1.0
"""The seconds to wait after a pod finishes, so that a single scan of all pods can cover several completions."""


class PodGCController(Controller):
    """Deletes pods on missing nodes, terminating pods that no kubelet will remove, and excess finished pods."""

    name = "podgc"
    workers = 1

    def __init__(self, env: Environment, quarantine_s: float = QUARANTINE_S) -> None:
        super().__init__(env)
        self.quarantine_s = quarantine_s
        self.pods = env.informer(core.Pod)
        self.nodes = env.informer(core.Node)
        self._missing_since: dict[str, float] = {}
        self.nodes.add_handler(self._node_changed)
        self.pods.add_handler(self._pod_changed)

    def _node_changed(self, old: core.Node | None, new: core.Node | None) -> None:
        if new is None or (is_out_of_service(new) and not is_out_of_service(old)):
            self.queue.add(SWEEP)

    def _pod_changed(self, old: core.Pod | None, new: core.Pod | None) -> None:
        if new is None:
            return
        lost = new.spec.nodeName and self.nodes.get(new.spec.nodeName) is None
        stuck = meta.is_deleting(new) and (
            not new.spec.nodeName or is_out_of_service(self.nodes.get(new.spec.nodeName))
        )
        finished = meta.pod_is_finished(new) and (old is None or not meta.pod_is_finished(old))
        if lost or stuck:
            self.queue.add(SWEEP)
        elif finished:
            self.queue.add_after(SWEEP, FINISHED_S)

    async def sync(self, key: str) -> None:
        """Check all pods once."""
        pods = self.pods.list()
        nodes = {node.metadata.name for node in self.nodes.list()}
        now = self.env.now()
        absent = {pod.spec.nodeName for pod in pods if pod.spec.nodeName} - nodes
        self._missing_since = {name: self._missing_since.get(name, now) for name in absent}
        missing = {name for name, since in self._missing_since.items() if now - since >= self.quarantine_s}
        for garbage in plan_garbage(
            pods, nodes, missing, off={name for name in nodes if is_out_of_service(self.nodes.get(name))}
        ):
            await self._remove(garbage)
        waiting = [since for name, since in self._missing_since.items() if name not in missing]
        if waiting:
            self.queue.add_after(SWEEP, max(0.01, min(waiting) + self.quarantine_s - now))

    async def _remove(self, garbage: Garbage) -> None:
        pod = garbage.pod
        log.info("removing pod", extra={"pod": meta.key(pod), "cause": garbage.reason})
        try:
            await self._fail(garbage)
            await self.client.delete(
                core.Pod,
                pod.metadata.name,
                namespace=pod.metadata.namespace,
                grace_period_seconds=0,
                uid=pod.metadata.uid,
            )
        except errors.NotFound, errors.Conflict:  # a pod's new version starts another sweep
            log.debug("pod is gone or has changed", extra={"pod": meta.key(pod)})

    async def _fail(self, garbage: Garbage) -> None:
        """Mark an unfinished pod as Failed. A Job only counts and releases a pod that has a terminal phase."""
        if not meta.pod_is_finished(garbage.pod):
            failed: core.Pod = meta.copy_of(garbage.pod)
            failed.status.phase = "Failed"
            # A Job's podFailurePolicy can match this condition, so that a lost node does not use up its retries.
            if garbage.is_disruption:
                message = "PodGC: node no longer exists"
                meta.set_pod_condition(failed, "DisruptionTarget", "True", "DeletionByPodGC", message)
            await self.client.update_status(failed)
