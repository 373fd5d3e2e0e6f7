"""The DaemonSet controller: the control loop around ``daemonset_plan.py``."""

import logging

from knarr.containers.leniencies import Leniency
from knarr.control.api import meta
from knarr.control.controllers.controller import Environment
from knarr.control.controllers.workloads.daemonset_plan import (
    Actions,
    ReplacementDelays,
    has_reused_generation,
    node_of,
    reconcile,
)
from knarr.control.controllers.workloads.ownership import Claim
from knarr.control.controllers.workloads.pod_owner import followed_by
from knarr.control.controllers.workloads.revision_owner import RevisionedOwner
from knarr.control.controllers.workloads.revisions import HASH_LABEL
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)


class DaemonSetController(RevisionedOwner):
    """Keeps a pod of every DaemonSet on each eligible node."""

    name = "daemonset"
    kind = apps.DaemonSet

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self.backoff = ReplacementDelays()
        self.nodes = env.informer(core.Node)
        self.nodes.add_handler(self._node_changed)

    def _node_changed(self, old: core.Node | None, new: core.Node | None) -> None:
        """Queue all DaemonSets when the labels or taints of a node change. Heartbeats change neither."""
        if old is None or new is None or _scheduling_fields(old) != _scheduling_fields(new):
            for owner in self.owners.list():
                self.queue.add(meta.key(owner))

    async def sync(self, key: str) -> None:
        """Reconcile the pods, revisions and status of DaemonSet ``key``."""
        owner = self.owners.get(key)
        if owner is None or meta.is_deleting(owner):
            return
        history = await self.history(owner)
        revision_hash = history.present.metadata.labels[HASH_LABEL]
        now = self.env.now()
        pods = self.pods_for(owner)
        actions = reconcile(
            owner,
            revision_hash,
            self.nodes.list(),
            pods,
            self.settled(key),
            now,
            lambda node: self.backoff.wait_s(f"{owner.metadata.uid}/{node}", now),
        )
        self._report_reused_generation(owner, revision_hash, actions.claim)
        async with followed_by(lambda: self.report(owner, actions.status)):
            await self._apply(owner, actions)
        used = {pod.metadata.labels.get(HASH_LABEL) for pod in actions.claim.owned}
        await self.forget(owner, history, {f"{owner.metadata.name}-{mark}" for mark in used})
        if actions.requeue_after_s is not None:
            self.queue.add_after(key, actions.requeue_after_s)

    def _report_reused_generation(self, owner: apps.DaemonSet, revision_hash: str, claim: Claim) -> None:
        """Warn about an outdated pod that Kubernetes would not replace.

        Such a pod can appear only when pods are adopted or the DaemonSet's spec changes.
        """
        if not claim.adopt and owner.status.observedGeneration == owner.metadata.generation:
            return
        names = [pod.metadata.name for pod in claim.owned if has_reused_generation(owner, revision_hash, pod)]
        if names:
            self.recorder.not_portable(owner, Leniency.ADOPTED_DAEMON_POD, f"pod {min(names)}")

    async def _apply(self, owner: apps.DaemonSet, actions: Actions) -> None:
        await self.claim(owner, actions.claim)
        for pod in actions.failed:
            self.backoff.replaced(f"{owner.metadata.uid}/{node_of(pod)}", self.env.now())
            message = f"Found failed daemon pod {meta.key(pod)} on node {node_of(pod)}, will try to kill it"
            self.recorder.warning(owner, "FailedDaemonPod", message)
        await self.change(owner, actions.create, actions.delete)


def _scheduling_fields(node: core.Node) -> tuple[dict[str, str], list[core.Taint]]:
    """The labels and taints of a node, which decide whether a pod fits."""
    return dict(node.metadata.labels), list(node.spec.taints)
