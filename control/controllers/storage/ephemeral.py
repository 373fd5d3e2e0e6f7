"""The ephemeral volume controller: creates a claim for each generic ephemeral volume, owned by its pod."""

from knarr.control.api import meta
from knarr.control.api.storage import claims
from knarr.control.client import errors
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s import core_v1_pb2 as core


def claim_for(pod: core.Pod, volume: core.Volume) -> core.PersistentVolumeClaim:
    """Build the PersistentVolumeClaim for a generic ephemeral volume."""
    template = volume.volumeSource.ephemeral.volumeClaimTemplate
    claim = core.PersistentVolumeClaim(spec=template.spec)
    claim.metadata.name, claim.metadata.namespace = claims.name_for(pod, volume), pod.metadata.namespace
    claim.metadata.labels.update(template.metadata.labels)
    claim.metadata.annotations.update(template.metadata.annotations)
    owner = claim.metadata.ownerReferences.add(apiVersion="v1", kind="Pod", controller=True, blockOwnerDeletion=True)
    owner.name = pod.metadata.name
    owner.uid = pod.metadata.uid
    return claim


def _ephemeral_volumes(pod: core.Pod) -> list[core.Volume]:
    return [volume for volume in pod.spec.volumes if volume.volumeSource.HasField("ephemeral")]


class EphemeralVolumeController(Controller):
    """Creates the missing claims of pods with ephemeral volumes."""

    name = "ephemeral-volume"

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self.pods = env.informer(core.Pod)
        self.claims = env.informer(core.PersistentVolumeClaim)
        self.pods.add_handler(self._pod_changed)
        self.claims.add_handler(self._claim_changed)

    def _pod_changed(self, old: core.Pod | None, new: core.Pod | None) -> None:
        if new is not None and _ephemeral_volumes(new):
            self.queue.add(meta.key(new))

    def _claim_changed(self, old: core.PersistentVolumeClaim | None, new: core.PersistentVolumeClaim | None) -> None:
        if old is not None and new is None:
            for pod in self.env.in_namespace(core.Pod, old.metadata.namespace):
                if old.metadata.name in claims.used_by(pod):
                    self._pod_changed(None, pod)

    async def sync(self, key: str) -> None:
        """Create the claims of pod ``key``."""
        pod = self.pods.get(key)
        if pod is None or meta.is_deleting(pod) or meta.pod_is_finished(pod):
            return
        for volume in _ephemeral_volumes(pod):
            claim = self.claims.get(f"{pod.metadata.namespace}/{claims.name_for(pod, volume)}")
            if claim is None:
                await self._create(pod, volume)
            elif conflict := claims.ownership_error(pod, claim):
                self.recorder.warning(pod, "FailedBinding", f"ephemeral volume {volume.name}: {conflict}")

    async def _create(self, pod: core.Pod, volume: core.Volume) -> None:
        try:
            await self.create(claim_for(pod, volume))
        except errors.AlreadyExists:
            return  # the cache is stale
        except errors.ApiError as err:
            self.recorder.warning(pod, "FailedBinding", f"ephemeral volume {volume.name}: {err.message}")
            raise
