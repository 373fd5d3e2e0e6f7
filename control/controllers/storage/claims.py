"""The PersistentVolumeClaim controller: binds each claim to a free volume, or waits for one. ``plan`` is pure.

A binding is written on both sides: first the volume names the claim, so that no other claim can take it, then the claim
names the volume.
"""

import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from knarr.control.api import meta
from knarr.control.api.cluster.events import reference_to
from knarr.control.api.storage import claims
from knarr.control.client import errors
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.storage_v1_pb2 import StorageClass

log = logging.getLogger(__name__)

NORMAL_REASONS = ("WaitForFirstConsumer", "ExternalProvisioning", "FailedBinding")
"""The event reasons that mean that a claim is waiting, rather than that an error occurred."""


@dataclass(frozen=True)
class Plan:
    """The volume to bind to a claim, or else the claim's phase and an event that explains why it cannot be bound."""

    volume: core.PersistentVolume | None = None
    phase: str = "Bound"
    reason: str = ""
    message: str = ""


def plan(
    claim: core.PersistentVolumeClaim,
    volumes: Iterable[core.PersistentVolume],
    storage_class: StorageClass | None,
    reaches: Callable[[core.PersistentVolume], bool],
) -> Plan:
    """Plan how to bind a claim. ``reaches(volume)`` returns whether the claim's selected node can mount a volume."""
    if claim.spec.volumeName:
        return _plan_for_named_volume(
            claim, next((v for v in volumes if v.metadata.name == claim.spec.volumeName), None)
        )
    delayed = claims.waits_for_pod(storage_class) and claims.SELECTED_NODE not in claim.metadata.annotations
    volume = claims.best_match(
        claim, (v for v in volumes if claims.belongs_to(v, claim) or (not delayed and reaches(v)))
    )
    if volume is not None:
        return Plan(volume)
    if delayed:
        return Plan(None, "Pending", "WaitForFirstConsumer", "waiting for first consumer to be created before binding")
    return _plan_without_volume(claim.spec.storageClassName, storage_class)


def _plan_for_named_volume(claim: core.PersistentVolumeClaim, volume: core.PersistentVolume | None) -> Plan:
    if volume is not None and (claims.belongs_to(volume, claim) or not volume.spec.HasField("claimRef")):
        return Plan(volume)
    name = claim.spec.volumeName
    if claims.is_bound(claim):
        return Plan(None, "Lost", "ClaimLost", f'volume "{name}" is gone or belongs to another claim; its data is lost')
    return Plan(None, "Pending", "FailedBinding", f'volume "{name}" does not exist or is bound to a different claim')


def _plan_without_volume(name: str, storage_class: StorageClass | None) -> Plan:
    if not name:
        message = "no persistent volumes available for this claim and no storage class is set"
        return Plan(None, "Pending", "FailedBinding", message)
    if storage_class is None:
        return Plan(None, "Pending", "ProvisioningFailed", f'storageclass.storage.k8s.io "{name}" not found')
    if not claims.has_provisioner(storage_class):
        return Plan(None, "Pending", "FailedBinding", "no persistent volumes available for this claim")
    if storage_class.provisioner == claims.NODE_DISK and not claims.waits_for_pod(storage_class):
        message = f"storage class {name} creates volumes on nodes: its volumeBindingMode must be WaitForFirstConsumer"
        return Plan(None, "Pending", "ProvisioningFailed", message)
    message = f"Waiting for a volume to be created by the provisioner '{storage_class.provisioner}' or manually"
    return Plan(None, "Pending", "ExternalProvisioning", message)


class ClaimController(Controller):
    """Binds PersistentVolumeClaims, and removes a deleted claim's protection finalizer once no pod uses the claim."""

    name = "persistentvolume"

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self.claims = env.informer(core.PersistentVolumeClaim)
        self.volumes = env.informer(core.PersistentVolume)
        self.classes = env.informer(StorageClass)
        self.nodes = env.informer(core.Node)
        self.claims.add_index("pending", lambda claim: [] if claims.is_bound(claim) else [""])
        self.volumes.add_index("claim", _claim_key)
        env.informer(core.Pod).add_index("claim", claims.keys_used_by)
        self.claims.add_handler(self.enqueue_object)
        self.volumes.add_handler(self._volume_changed)
        self.classes.add_handler(lambda old, new: self._enqueue_pending())
        env.informer(core.Pod).add_handler(self._pod_changed)

    def _volume_changed(self, old: core.PersistentVolume | None, new: core.PersistentVolume | None) -> None:
        for volume in (old, new):
            if volume is not None and volume.spec.HasField("claimRef"):
                self.queue.add(f"{volume.spec.claimRef.namespace}/{volume.spec.claimRef.name}")
        self._enqueue_pending()

    def _enqueue_pending(self) -> None:
        for claim in self.claims.by_index("pending", ""):
            self.queue.add(meta.key(claim))

    def _pod_changed(self, old: core.Pod | None, new: core.Pod | None) -> None:
        if old is not None and (new is None or meta.pod_is_finished(new)):
            for name in claims.used_by(old):
                self.queue.add(f"{old.metadata.namespace}/{name}")

    async def sync(self, key: str) -> None:
        """Bind claim ``key``, or report what it waits for."""
        claim = self.claims.get(key)
        if claim is None:
            return
        try:
            if meta.is_deleting(claim):
                await self._remove_protection(claim)
            else:
                actions = plan(
                    claim,
                    self._candidates(claim),
                    self.classes.get(claim.spec.storageClassName),
                    self._reachability_check(claim),
                )
                await self._carry_out(claim, self._check_data_source(claim, actions))
        except errors.NotFound:
            log.debug("claim or volume was deleted meanwhile", extra={"claim": key})

    def _check_data_source(self, claim: core.PersistentVolumeClaim, actions: Plan) -> Plan:
        """Return ``actions``, or a ProvisioningFailed plan if the claim's data source cannot be used."""
        storage_class = self.classes.get(claim.spec.storageClassName)
        if actions.volume is not None or claim.spec.volumeName or not claims.has_data_source(claim):
            return actions
        if storage_class is None or storage_class.provisioner != claims.NODE_DISK:
            if claims.has_external_provisioner(storage_class):
                return actions
            return Plan(None, "Pending", "ProvisioningFailed", "the claim has a data source, but no provisioner")
        try:
            namespace = claim.metadata.namespace
            claims.clone_source(claim, lambda name: self.claims.get(f"{namespace}/{name}"), self.volumes.get)
        except claims.DataSourceError as err:
            return Plan(None, "Pending", "ProvisioningFailed", str(err))
        return actions

    def _candidates(self, claim: core.PersistentVolumeClaim) -> list[core.PersistentVolume]:
        """Return the volume in ``spec.volumeName`` if that is set, or else all volumes that are free or reserved for
        the claim.
        """
        if claim.spec.volumeName:
            return [*filter(None, [self.volumes.get(claim.spec.volumeName)])]
        return [*self.volumes.by_index("claim", meta.key(claim)), *self.volumes.by_index("claim", "")]

    def _reachability_check(self, claim: core.PersistentVolumeClaim) -> Callable[[core.PersistentVolume], bool]:
        name = claim.metadata.annotations.get(claims.SELECTED_NODE, "")
        node = self.nodes.get(name) if name else None
        labels = dict(node.metadata.labels) if node is not None else {}
        return lambda volume: not name or claims.is_reachable(volume, labels, name)

    async def _carry_out(self, claim: core.PersistentVolumeClaim, actions: Plan) -> None:
        changed: core.PersistentVolumeClaim = meta.copy_of(claim)
        storage_class = self.classes.get(claim.spec.storageClassName)
        if actions.volume is not None:
            await self._reserve(actions.volume, claim)
            if not claim.spec.volumeName:
                changed.metadata.annotations["pv.kubernetes.io/bound-by-controller"] = "yes"
            changed.spec.volumeName = actions.volume.metadata.name
            changed.metadata.annotations[claims.BOUND] = "yes"
            if changed != claim:
                changed = await self.client.update(changed)
            changed.status.accessModes[:] = actions.volume.spec.accessModes
            if claim.status.phase != "Bound":  # after an expansion, the kubelet reports the file system's new size
                changed.status.capacity["storage"].CopyFrom(actions.volume.spec.capacity["storage"])
                if attributes_class := actions.volume.spec.volumeAttributesClassName:
                    changed.status.currentVolumeAttributesClassName = attributes_class
            is_small = claims.size(changed.status.capacity) < claims.size(claim.spec.resources.requests)
            if is_small and claims.has_external_provisioner(storage_class):
                message = "waiting for an external controller to expand this PVC"
                self.recorder.normal(claim, "ExternalExpanding", message)
        else:
            if actions.reason == "ExternalProvisioning" and claims.has_external_provisioner(storage_class):
                assert storage_class is not None
                for annotation in claims.PROVISIONERS:
                    changed.metadata.annotations[annotation] = storage_class.provisioner
                if changed != claim:
                    changed = await self.client.update(changed)
            record_event = self.recorder.normal if actions.reason in NORMAL_REASONS else self.recorder.warning
            record_event(claim, actions.reason, actions.message)
        changed.status.phase = actions.phase
        if changed.status != claim.status:
            await self.client.update_status(changed)

    async def _reserve(self, volume: core.PersistentVolume, claim: core.PersistentVolumeClaim) -> None:
        """Set the volume's ``claimRef``. Raises Conflict if another claim took the volume first."""
        if volume.spec.claimRef.uid == claim.metadata.uid:
            return
        changed: core.PersistentVolume = meta.copy_of(volume)
        changed.spec.claimRef.CopyFrom(reference_to(claim))
        await self.client.update(changed)

    async def _remove_protection(self, claim: core.PersistentVolumeClaim) -> None:
        """Remove the finalizer of a deleted claim, unless a pod that is scheduled to a node still uses it."""
        for pod in self.env.informer(core.Pod).by_index("claim", meta.key(claim)):
            if pod.spec.nodeName and not meta.pod_is_finished(pod) and not claims.ownership_error(pod, claim):
                return
        await self.drop_finalizer(claim, claims.CLAIM_PROTECTION)


def _claim_key(volume: core.PersistentVolume) -> list[str]:
    """Return the key of the claim that a volume is bound to or reserved for. The key is "" for a free volume."""
    reference = volume.spec.claimRef
    return [f"{reference.namespace}/{reference.name}" if volume.spec.HasField("claimRef") else ""]
