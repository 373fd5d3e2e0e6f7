"""The StatefulSet controller: the control loop around ``statefulset_plan.py``."""

import logging

from knarr.containers.leniencies import Leniency
from knarr.control.api import meta
from knarr.control.client import errors
from knarr.control.controllers.controller import Environment
from knarr.control.controllers.indexers import list_by_stem
from knarr.control.controllers.workloads.pod_owner import followed_by
from knarr.control.controllers.workloads.revision_owner import RevisionedOwner
from knarr.control.controllers.workloads.revisions import HASH_LABEL
from knarr.control.controllers.workloads.statefulset_plan import Actions, reconcile
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)


class StatefulSetController(RevisionedOwner):
    """Manages the numbered pods of every StatefulSet, and their claims."""

    name = "statefulset"
    kind = apps.StatefulSet

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self.claims = env.informer(core.PersistentVolumeClaim)
        self.claims.add_handler(self._name_freed)
        self.pods.add_handler(self._name_freed)

    def _name_freed(self, old: core.Pod | core.PersistentVolumeClaim | None, new: object | None) -> None:
        """When a pod or claim is removed, queue the StatefulSets that may be waiting to reuse its name."""
        if old is None or new is not None:
            return
        words = old.metadata.name.split("-")[:-1]  # a pod is SET-ORDINAL, a claim TEMPLATE-SET-ORDINAL
        for key in (f"{old.metadata.namespace}/{'-'.join(words[at:])}" for at in range(len(words))):
            if self.owners.get(key) is not None:
                self.queue.add(key)

    async def sync(self, key: str) -> None:
        """Reconcile the pods, claims, revisions and status of StatefulSet ``key``."""
        owner = self.owners.get(key)
        if owner is None:
            return
        history = await self.history(owner)
        namespace, name = owner.metadata.namespace, owner.metadata.name
        stems = (f"{template.metadata.name}-{name}" for template in owner.spec.volumeClaimTemplates)
        claims = [claim for stem in stems for claim in list_by_stem(self.claims, namespace, stem)]
        pods = list_by_stem(self.pods, namespace, name)
        actions = reconcile(owner, history, pods, claims, self.settled(key), self.env.now())
        async with followed_by(lambda: self.report(owner, actions.status)):
            await self._apply(owner, actions)
        if meta.is_deleting(owner):
            return
        used = {pod.metadata.labels.get(HASH_LABEL, "") for pod in actions.claim.owned}
        await self.forget(owner, history, {*used, actions.status.currentRevision})
        if actions.requeue_after_s is not None:
            self.queue.add_after(key, actions.requeue_after_s)

    async def _apply(self, owner: apps.StatefulSet, actions: Actions) -> None:
        await self.claim(owner, actions.claim)
        for claim in actions.store:
            await self._store(owner, claim)
        for claim, owners in actions.claim_owner_updates:
            await self.write_owners(claim, owners)
        for name in actions.conflicts:
            message = f"PersistentVolumeClaim {name} has another controller, so the retention policy ignores it"
            self.recorder.warning(owner, "ConflictingController", message)
        is_new_spec = owner.status.observedGeneration != owner.metadata.generation
        limit = owner.spec.updateStrategy.rollingUpdate.maxUnavailable
        # A limit of 1 needs no warning, because Kubernetes replaces one pod at a time without the field.
        if is_new_spec and (limit.strVal or limit.intVal > 1):
            self.recorder.not_portable(owner, Leniency.MAX_UNAVAILABLE, "spec.updateStrategy")
        await self.change(owner, actions.create, actions.delete)
        for name in actions.stuck:
            self.recorder.not_portable(owner, Leniency.STUCK_STATEFULSET, f"pod {name}")

    async def _store(self, owner: apps.StatefulSet, claim: core.PersistentVolumeClaim) -> None:
        try:
            await self.client.create(claim)
        except errors.AlreadyExists:
            log.debug("claim already exists, the cache is stale", extra={"claim": meta.key(claim)})
        except errors.ApiError as err:
            self.recorder.warning(owner, "FailedCreate", f"Error creating claim {claim.metadata.name}: {err.message}")
            raise
        else:
            self.recorder.normal(owner, "SuccessfulCreate", f"Created claim: {claim.metadata.name}")
