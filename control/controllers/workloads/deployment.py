"""The Deployment controller: the control loop around ``deployment_plan.py``."""

import logging

from knarr.control.api import meta
from knarr.control.api.formats.selectors import from_message
from knarr.control.client import errors
from knarr.control.controllers.controller import Controller, Environment
from knarr.control.controllers.indexers import SelectorIndex, list_controlled, list_selected
from knarr.control.controllers.workloads.deployment_plan import (
    REVISION,
    Actions,
    newest,
    orphans,
    reconcile,
    size_annotations,
)
from knarr.protos.k8s import apps_v1_pb2 as apps

log = logging.getLogger(__name__)


class DeploymentController(Controller):
    """Manages the ReplicaSets of every Deployment."""

    name = "deployment"

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self.deployments = env.informer(apps.Deployment)
        self.sets = env.informer(apps.ReplicaSet)
        self._selectors = SelectorIndex(self.deployments, lambda deployment: from_message(deployment.spec.selector))
        self.deployments.add_handler(self.enqueue_object)
        self.sets.add_handler(self._set_changed)

    def _set_changed(self, old: apps.ReplicaSet | None, new: apps.ReplicaSet | None) -> None:
        for rs in (old, new):
            if rs is None:
                continue
            controller = meta.controller_of(rs)
            if controller is None:
                for key in sorted(self._selectors.keys(rs)):
                    self.queue.add(key)
            elif controller.kind == "Deployment":
                self.queue.add(f"{rs.metadata.namespace}/{controller.name}")

    async def sync(self, key: str) -> None:
        """Reconcile Deployment ``key`` by carrying out its next planned step."""
        deployment = self.deployments.get(key)
        if deployment is None:
            return
        selector = from_message(deployment.spec.selector)
        candidates = list_selected(self.sets, deployment.metadata.namespace, selector)
        if adopted := orphans(deployment, candidates):
            for rs in adopted:
                await self.adopt(deployment, rs)
            return  # the updates queue this deployment again
        owned = list_controlled(self.sets, deployment)
        for rs in owned:
            if not selector.matches(rs.metadata.labels) and not meta.is_deleting(deployment):
                others = [owner for owner in rs.metadata.ownerReferences if owner.uid != deployment.metadata.uid]
                await self.write_owners(rs, others)
                return
        actions = reconcile(deployment, owned, self.env.now())
        try:
            await self._apply(deployment, actions)
        except errors.NotFound:
            log.debug("deployment or replica set was deleted meanwhile", extra={"deployment": key})
        if actions.requeue_after_s is not None:
            self.queue.add_after(key, actions.requeue_after_s + 0.1)

    async def _apply(self, deployment: apps.Deployment, actions: Actions) -> None:
        if actions.create is not None:
            await self._create(deployment, actions.create)
        if actions.revise is not None:
            await self.client.update(actions.revise)
        for rs, replicas in actions.scale:
            await self._scale(deployment, rs, replicas)
        for rs in actions.delete:
            await self.client.delete(apps.ReplicaSet, rs.metadata.name, rs.metadata.namespace, uid=rs.metadata.uid)
        if actions.status is not None and actions.status != deployment.status:
            changed: apps.Deployment = meta.copy_of(deployment)
            changed.status.CopyFrom(actions.status)
            await self.client.update_status(changed)
        if actions.revision and deployment.metadata.annotations.get(REVISION) != str(actions.revision):
            patch = {"metadata": {"uid": deployment.metadata.uid, "annotations": {REVISION: str(actions.revision)}}}
            name, namespace = deployment.metadata.name, deployment.metadata.namespace
            await self.client.patch(apps.Deployment, name, patch, namespace=namespace)

    async def _create(self, deployment: apps.Deployment, rs: apps.ReplicaSet) -> None:
        try:
            await self.create(rs)
        except errors.AlreadyExists:
            await self._handle_name_conflict(deployment, rs)
            return
        except errors.ApiError as err:
            message = f'Failed to create new replica set "{rs.metadata.name}": {err.message}'
            self.recorder.warning(deployment, "ReplicaSetCreateError", message)
            raise
        if rs.spec.replicas:
            message = f"Scaled up replica set {rs.metadata.name} from 0 to {rs.spec.replicas}"
            self.recorder.normal(deployment, "ScalingReplicaSet", message)

    async def _handle_name_conflict(self, deployment: apps.Deployment, rs: apps.ReplicaSet) -> None:
        """Increment ``collisionCount`` if a ReplicaSet's name is taken, unless the existing ReplicaSet is the desired
        one.
        """
        existing = await self.client.get(apps.ReplicaSet, rs.metadata.name, namespace=rs.metadata.namespace)
        if not meta.is_controlled_by(existing, deployment) or newest(deployment, [existing]) is None:
            changed: apps.Deployment = meta.copy_of(deployment)
            changed.status.collisionCount += 1
            await self.client.update_status(changed)

    async def _scale(self, deployment: apps.Deployment, rs: apps.ReplicaSet, replicas: int) -> None:
        changed: apps.ReplicaSet = meta.copy_of(rs)
        before = rs.spec.replicas
        changed.spec.replicas = replicas
        changed.metadata.annotations.update(size_annotations(deployment))
        await self.client.update(changed)
        if replicas == before:
            return
        direction = "up" if replicas > before else "down"
        message = f"Scaled {direction} replica set {rs.metadata.name} from {before} to {replicas}"
        self.recorder.normal(deployment, "ScalingReplicaSet", message)
