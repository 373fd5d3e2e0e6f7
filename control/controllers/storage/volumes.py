"""The PersistentVolume controller: sets each volume's phase to Available, Bound, or Released when its claim is gone.

A released volume is retained with its data, or deleted by its provisioner (persistentVolumeReclaimPolicy).
"""

import logging

from knarr.control.api import meta
from knarr.control.api.storage import claims
from knarr.control.client import errors
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)


class VolumeController(Controller):
    """Updates the phase of PersistentVolumes, and removes the protection finalizer from deleted, unbound volumes."""

    name = "volume"

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self.volumes = env.informer(core.PersistentVolume)
        self.claims = env.informer(core.PersistentVolumeClaim)
        self.volumes.add_index("claim-uid", lambda volume: [volume.spec.claimRef.uid])
        self.volumes.add_handler(self.enqueue_object)
        self.claims.add_handler(self._claim_changed)

    def _claim_changed(self, old: core.PersistentVolumeClaim | None, new: core.PersistentVolumeClaim | None) -> None:
        for claim in (old, new):
            if claim is not None and claim.spec.volumeName:
                self.queue.add(claim.spec.volumeName)
            if claim is not None:  # a volume can be reserved for a claim that has bound another
                for volume in self.volumes.by_index("claim-uid", claim.metadata.uid):
                    self.queue.add(volume.metadata.name)

    async def sync(self, key: str) -> None:
        """Update the phase of volume ``key``."""
        volume = self.volumes.get(key)
        if volume is None:
            return
        phase = await self._phase(volume)
        try:
            if self._is_surplus(volume):
                await self._unbind(volume)
                return
            if phase != volume.status.phase:
                changed: core.PersistentVolume = meta.copy_of(volume)
                changed.status.phase = phase
                volume = await self.client.update_status(changed)
            if meta.is_deleting(volume) and phase != "Bound":
                await self.drop_finalizer(volume, claims.VOLUME_PROTECTION)
        except errors.NotFound:
            log.debug("volume was deleted meanwhile", extra={"volume": key})

    def _is_surplus(self, volume: core.PersistentVolume) -> bool:
        """Whether the volume can be freed, because the claim that it is reserved for has got another volume."""
        if (
            claims.PROVISIONED_BY in volume.metadata.annotations
            and volume.spec.persistentVolumeReclaimPolicy == "Delete"
        ):
            return False  # it is deleted together with the claim
        reference = volume.spec.claimRef
        claim = self.claims.get(f"{reference.namespace}/{reference.name}")
        if claim is None or claim.metadata.uid != reference.uid:
            return False
        return claim.spec.volumeName not in ("", volume.metadata.name)

    async def _unbind(self, volume: core.PersistentVolume) -> None:
        """Make a volume available again. If a user reserved it for a claim's name, that reservation stays."""
        changed: core.PersistentVolume = meta.copy_of(volume)
        if changed.metadata.annotations.pop(claims.BOUND_BY_CONTROLLER, None):
            changed.spec.ClearField("claimRef")
        else:
            changed.spec.claimRef.ClearField("uid")
        await self.client.update(changed)

    async def _phase(self, volume: core.PersistentVolume) -> str:
        reference = volume.spec.claimRef
        if not reference.uid:
            return "Available"
        claim = self.claims.get(f"{reference.namespace}/{reference.name}")
        if claim is None or claim.metadata.uid != reference.uid:
            # Released is final and may lead to data loss, so read from the server: the cache may be stale.
            try:
                claim = await self.client.get(core.PersistentVolumeClaim, reference.name, reference.namespace)
            except errors.NotFound:
                return "Released"
        return "Bound" if claim.metadata.uid == reference.uid else "Released"
