"""The PersistentVolumeClaim controller: binds each claim to a free volume, or waits for one. ``plan`` is pure.

A binding is written on both sides: first the volume names the claim, so that no other claim can take it, then the claim
names the volume. If the claim waits for its first consumer, the scheduler or a provisioner takes the first step.
"""

import logging
from collections.abc import Iterable
from dataclasses import dataclass

from knarr.control.api import meta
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
) -> Plan:
    """Plan how to bind a claim."""
    if claim.spec.volumeName:
        return _plan_for_named_volume(
            claim, next((v for v in volumes if v.metadata.name == claim.spec.volumeName), None)
        )
    delayed = claims.waits_for_pod(storage_class)
    volume = claims.best_match(claim, (v for v in volumes if not delayed or claims.belongs_to(v, claim)))
    if volume is not None:
        return Plan(volume)
    if delayed and not claims.selected_node(claim):
        return Plan(None, "Pending", "WaitForFirstConsumer", "waiting for first consumer to be created before binding")
    return _plan_without_volume(claim.spec.storageClassName, storage_class)


def _plan_for_named_volume(claim: core.PersistentVolumeClaim, volume: core.PersistentVolume | None) -> Plan:
    name = claim.spec.volumeName
    if volume is not None and claims.belongs_to(volume, claim):
        return Plan(volume)
    if volume is not None and not volume.spec.HasField("claimRef"):
        # A claim that was bound before keeps its volume, because its data is there.
        if not claims.is_bound(claim) and (mismatch := _named_volume_mismatch(claim, volume)):
            return Plan(None, "Pending", "VolumeMismatch", f'Cannot bind to requested volume "{name}": {mismatch}')
        return Plan(volume)
    if claims.is_bound(claim):
        return Plan(None, "Lost", "ClaimLost", f'volume "{name}" is gone or belongs to another claim; its data is lost')
    return Plan(None, "Pending", "FailedBinding", f'volume "{name}" does not exist or is bound to a different claim')


def _named_volume_mismatch(claim: core.PersistentVolumeClaim, volume: core.PersistentVolume) -> str:
    """Return why a claim cannot have the free volume in its ``volumeName``, in Kubernetes' words, or "" if it can.

    Unlike in a search for a volume, the claim's selector and data source do not matter.
    """
    offered = volume.spec
    requested = claim.spec
    if meta.is_deleting(volume):
        return f'the volume is marked for deletion "{volume.metadata.name}"'
    if claims.size(offered.capacity) < claims.size(requested.resources.requests):
        return "requested PV is too small"
    if offered.storageClassName != requested.storageClassName:
        return "storageClassName does not match"
    if offered.volumeAttributesClassName != requested.volumeAttributesClassName:
        return "volumeAttributesClassName does not match"
    if (offered.volumeMode or "Filesystem") != (requested.volumeMode or "Filesystem"):
        return "incompatible volumeMode"
    return "" if set(requested.accessModes) <= set(offered.accessModes) else "incompatible accessMode"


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
    """Binds PersistentVolumeClaims and reports whether they are in use.

    When a claim is deleted, the controller removes its protection finalizer once no scheduled pod uses the claim.
    """

    name = "persistentvolume"

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self.claims = env.informer(core.PersistentVolumeClaim)
        self.volumes = env.informer(core.PersistentVolume)
        self.classes = env.informer(StorageClass)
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
        if old is not None and (new is None or meta.is_deleting(new)):
            for name in claims.used_by(old):
                self.queue.add(f"{old.metadata.namespace}/{name}")
        for key in sorted(_active_keys(old) ^ _active_keys(new)):
            self.queue.add(key)

    async def sync(self, key: str) -> None:
        """Bind claim ``key``, or report what it waits for."""
        claim = self.claims.get(key)
        if claim is None:
            return
        try:
            if meta.is_deleting(claim):
                await self._remove_protection(claim)
            else:
                actions = plan(claim, self._candidates(claim), self.classes.get(claim.spec.storageClassName))
                if actions.volume is not None or not await self._assign_default_class(claim):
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

    async def _assign_default_class(self, claim: core.PersistentVolumeClaim) -> bool:
        """Give the newest default class to a claim that was created while there was none. Return whether it did so."""
        if claim.spec.volumeName or claim.spec.HasField("storageClassName"):
            return False
        default = meta.newest_default(self.classes.list(), claims.DEFAULT_CLASS_KEYS)
        if not default:
            return False
        changed: core.PersistentVolumeClaim = meta.copy_of(claim)
        changed.spec.storageClassName = default
        await self.client.update(changed)
        return True

    async def _carry_out(self, claim: core.PersistentVolumeClaim, actions: Plan) -> None:
        changed: core.PersistentVolumeClaim = meta.copy_of(claim)
        storage_class = self.classes.get(claim.spec.storageClassName)
        if actions.volume is not None:
            await self._reserve(actions.volume, claim)
            if not claim.spec.volumeName:
                changed.metadata.annotations[claims.BOUND_BY_CONTROLLER] = "yes"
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
        # As in Kubernetes, only bound claims get the Unused condition, so that setting it cannot conflict with binding.
        if claims.is_bound(changed):
            set_unused(changed, self.env.informer(core.Pod).by_index("claim", meta.key(claim)))
        if changed.status != claim.status:
            await self.client.update_status(changed)

    async def _reserve(self, volume: core.PersistentVolume, claim: core.PersistentVolumeClaim) -> None:
        """Set the volume's ``claimRef``. Raises Conflict if another claim took the volume first."""
        if volume.spec.claimRef.uid != claim.metadata.uid:
            await self.client.update(claims.reserved_for(volume, claim))

    async def _remove_protection(self, claim: core.PersistentVolumeClaim) -> None:
        """Remove the finalizer of a deleted claim, unless a pod that is scheduled to a node still uses it."""
        cached = self.env.informer(core.Pod).by_index("claim", meta.key(claim))
        if claims.CLAIM_PROTECTION not in claim.metadata.finalizers or _is_in_use(claim, cached):
            return
        # The volume may be deleted next, so do not rely on the cache. The error causes a retry, because a short-lived
        # pod may never appear in the cache.
        if _is_in_use(claim, (await self.client.list(core.Pod, claim.metadata.namespace)).items):
            raise errors.Conflict(f"a pod has just started to use claim {meta.key(claim)}")
        await self.drop_finalizer(claim, claims.CLAIM_PROTECTION)


def set_unused(claim: core.PersistentVolumeClaim, pods: Iterable[core.Pod]) -> None:
    """Set the claim's Unused condition.

    ``pods`` are the pods that refer to the claim. Even a pod that is not scheduled yet counts as using the claim.
    """
    conditions = claim.status.conditions
    if any(not meta.pod_is_finished(pod) and not claims.ownership_error(pod, claim) for pod in pods):
        meta.set_condition(conditions, "Unused", "False", "PodUsingPVC", "A pod is currently referencing this PVC")
    else:
        meta.set_condition(conditions, "Unused", "True", "NoPodsUsingPVC", "No pods are currently referencing this PVC")


def _active_keys(pod: core.Pod | None) -> set[str]:
    """Return the keys of a pod's claims, or an empty set if the pod is gone or has finished."""
    return set() if pod is None or meta.pod_is_finished(pod) else set(claims.keys_used_by(pod))


def _is_in_use(claim: core.PersistentVolumeClaim, pods: Iterable[core.Pod]) -> bool:
    """Whether a pod on a node refers to the claim. As in Kubernetes, a pod that has finished still counts."""
    for pod in pods:
        if not pod.spec.nodeName or claim.metadata.name not in claims.used_by(pod):
            continue
        # A pod in foreground deletion waits for the claims that it owns, so they must not wait for the pod.
        has_stopped = meta.is_deleting(pod) and not pod.metadata.deletionGracePeriodSeconds
        if not claims.ownership_error(pod, claim) and not (has_stopped and meta.is_controlled_by(claim, pod)):
            return True
    return False


def _claim_key(volume: core.PersistentVolume) -> list[str]:
    """Return the key of the claim that a volume is bound to or reserved for. The key is "" for a free volume."""
    reference = volume.spec.claimRef
    return [f"{reference.namespace}/{reference.name}" if volume.spec.HasField("claimRef") else ""]
