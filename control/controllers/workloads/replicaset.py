"""The ReplicationController and ReplicaSet controllers: the control loop around ``replicaset_plan.py``."""

import logging
from typing import Any

from knarr.control.api import meta
from knarr.control.client import errors
from knarr.control.controllers.workloads.ownership import pod_from
from knarr.control.controllers.workloads.pod_owner import PodOwner
from knarr.control.controllers.workloads.replicaset_plan import Counts, Replicated, desired_replicas, reconcile
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)


class ReplicationBase(PodOwner):
    """Manages the pods of one kind of owner. Subclasses set the kind."""

    async def sync(self, key: str) -> None:
        """Reconcile the pods and status of the ReplicaSet or ReplicationController ``key``."""
        owner = self.owners.get(key)
        if owner is None:
            return
        actions = reconcile(owner, self.pods_for(owner), self.settled(key), self.env.now())
        failure: errors.ApiError | None = None
        try:
            await self.claim(owner, actions.claim)
            await self.change(owner, [pod_from(owner, owner.spec.template)] * actions.create, actions.delete)
        except errors.ApiError as err:
            failure = err
        await self._report(owner, actions.counts, failure)
        if actions.requeue_after_s is not None:
            self.queue.add_after(key, actions.requeue_after_s)
        if failure is not None:
            raise failure

    async def _report(self, owner: Replicated, counts: Counts | None, failure: errors.ApiError | None) -> None:
        updated = meta.copy_of(owner)
        status = updated.status
        if counts is not None:
            status.replicas = counts.replicas
            status.fullyLabeledReplicas = counts.fully_labeled
            status.readyReplicas = counts.ready
            status.availableReplicas = counts.available
            if isinstance(status, apps.ReplicaSetStatus):
                status.terminatingReplicas = counts.terminating
        status.observedGeneration = owner.metadata.generation
        if failure is not None and not isinstance(failure, errors.Conflict | errors.Unavailable):
            too_few = counts is not None and counts.replicas < desired_replicas(owner)
            reason = "FailedCreate" if too_few else "FailedDelete"
            # Keep the first message. Each one names another pod, and a new status would trigger an immediate retry.
            known = meta.find_condition(status.conditions, "ReplicaFailure")
            if known is None or known.reason != reason or owner.status.observedGeneration != status.observedGeneration:
                meta.set_condition(status.conditions, "ReplicaFailure", "True", reason, failure.message)
        elif failure is None:
            others: list[Any] = [condition for condition in status.conditions if condition.type != "ReplicaFailure"]
            del status.conditions[:]
            status.conditions.extend(others)
        if updated.status != owner.status:
            try:
                await self.client.update_status(updated)
            except errors.NotFound:
                log.debug("owner is gone", extra={"owner": meta.key(owner)})


class ReplicationManager(ReplicationBase):
    """Manages the pods of ReplicationControllers."""

    name = "replication"
    kind = core.ReplicationController


class ReplicaSetController(ReplicationBase):
    """Manages the pods of ReplicaSets."""

    name = "replicaset"
    kind = apps.ReplicaSet
