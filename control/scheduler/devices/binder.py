"""Watches resource claims and slices, and writes the allocation of a pod's claims before the pod is bound."""

import contextlib
from collections.abc import Callable

from knarr.concurrency.tasks import TaskGroup, run_all
from knarr.control.api import meta
from knarr.control.api.pods import devices
from knarr.control.client import Client, Informer, errors
from knarr.control.client.informer import latest
from knarr.control.client.lazy import LazyInformers
from knarr.control.scheduler.devices.claims import PodClaims, pod_claims_of, taken_by
from knarr.control.scheduler.devices.inventory import Inventory, inventory_of
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.resource_v1_pb2 import (
    AllocationResult,
    DeviceClass,
    DeviceTaintRule,
    ResourceClaim,
    ResourceSlice,
)


class DeviceBinder:
    """Allocates devices for the ResourceClaims of pods.

    The informers start only when a pod first needs them. ``changed`` is called whenever a waiting pod may have become
    schedulable.
    """

    def __init__(self, client: Client, changed: Callable[[], None]) -> None:
        self.client = client
        self._on_change = changed
        self.claims: Informer[ResourceClaim] = Informer(client, ResourceClaim)
        self.classes: Informer[DeviceClass] = Informer(client, DeviceClass)
        self.slices: Informer[ResourceSlice] = Informer(client, ResourceSlice)
        self.taint_rules: Informer[DeviceTaintRule] = Informer(client, DeviceTaintRule)
        self._lazy_informers = LazyInformers(self.claims, self.classes, self.slices, self.taint_rules)
        self._inventory: Inventory | None = None
        self._assumed: dict[str, tuple[str, AllocationResult]] = {}
        """The allocations that the informer has not seen yet. Maps a claim's key to (claim UID, allocation)."""
        self.claims.add_handler(self._claim_changed)
        self.classes.add_handler(lambda old, new: self._on_change())
        self.slices.add_handler(self._devices_changed)
        self.taint_rules.add_handler(self._devices_changed)

    def _claim_changed(self, old: ResourceClaim | None, new: ResourceClaim | None) -> None:
        if new is None or new.status.HasField("allocation"):
            self._assumed.pop(meta.key(latest(old, new)), None)
        self._on_change()

    def _devices_changed(self, old: object, new: object) -> None:
        self._inventory = None
        self._on_change()

    async def claimed(self, pod: core.Pod, tasks: TaskGroup) -> PodClaims:
        """The resource claims of a pod."""
        await self._lazy_informers.ready(tasks)
        claims = {}
        for name in filter(None, devices.claim_names(pod).values()):
            claim = self.claims.get(f"{pod.metadata.namespace}/{name}")
            if claim is None:  # it was just created from its template, and the informer does not have it yet
                with contextlib.suppress(errors.NotFound):
                    claim = await self.client.get(ResourceClaim, name, pod.metadata.namespace)
            claims[name] = self._with_assumed_allocation(claim) if claim is not None else None
        if self._inventory is None:
            self._inventory = inventory_of(self.slices.list(), self.taint_rules.list())
        known = [claim.status.allocation for claim in self.claims.list()]
        taken = taken_by([*known, *(allocation for _, allocation in self._assumed.values())])
        return pod_claims_of(pod, claims.get, self._inventory, self.classes.get, taken)

    def _with_assumed_allocation(self, claim: ResourceClaim) -> ResourceClaim:
        """Return the claim, including any allocation that has been decided but that the informer has not seen yet."""
        uid, allocation = self._assumed.get(meta.key(claim), ("", None))
        if allocation is None or uid != claim.metadata.uid or claim.status.HasField("allocation"):
            return claim
        changed: ResourceClaim = meta.copy_of(claim)
        changed.status.allocation.CopyFrom(allocation)
        return changed

    def assume(self, claimed: PodClaims, node: str) -> None:
        """Mark the devices chosen on ``node`` as taken, so that they are not allocated to another pod."""
        uids = {meta.key(claim): claim.metadata.uid for claim in claimed.unallocated}
        self._assumed.update({key: (uids[key], result) for key, result in claimed.results(node).items()})

    async def provide(self, pod: core.Pod, claimed: PodClaims) -> None:
        """Write the devices into the pod's claims, and reserve the claims for it. Raises ApiError."""
        new = [(claim, self._assumed[meta.key(claim)][1]) for claim in claimed.unallocated]
        old = [(claim, claim.status.allocation) for claim in claimed.allocated]
        try:
            await run_all(*(self._reserve(claim, allocation, pod) for claim, allocation in (*new, *old)))
        except errors.ApiError:
            for claim in claimed.unallocated:
                self._assumed.pop(meta.key(claim), None)
            raise

    async def _reserve(self, claim: ResourceClaim, allocation: AllocationResult, pod: core.Pod) -> None:
        """Write one claim, and retry on conflicts with other pods that share it."""
        known = self.claims.get(meta.key(claim)) or claim
        for is_last in (False, False, True):
            try:
                return await self._write(known, allocation, pod)
            except errors.Conflict:
                if is_last:
                    raise
                known = await self.client.get(ResourceClaim, claim.metadata.name, claim.metadata.namespace)
                if known.metadata.uid != claim.metadata.uid:
                    raise

    async def _write(self, known: ResourceClaim, allocation: AllocationResult, pod: core.Pod) -> None:
        changed: ResourceClaim = meta.copy_of(known)
        if devices.PROTECTION not in changed.metadata.finalizers:
            changed.metadata.finalizers.append(devices.PROTECTION)
            changed = await self.client.update(changed)
        if not changed.status.HasField("allocation"):
            changed.status.allocation.CopyFrom(allocation)
        elif changed.status.allocation.devices != allocation.devices:
            raise errors.Conflict(f'resourceclaim "{known.metadata.name}" was allocated other devices in the meantime')
        if not devices.is_reserved(changed, pod):
            changed.status.reservedFor.append(devices.reference_to(pod))
        if changed.status != known.status:
            await self.client.update_status(changed)

    async def give_back(self, pod: core.Pod, claimed: PodClaims) -> None:
        """Deallocate one of an unschedulable pod's claims, so that the pod can get devices on another node.

        Claims that are reserved for other pods are left alone.
        """
        for claim in claimed.allocated:
            known = self.claims.get(meta.key(claim))
            if known is None or not known.status.HasField("allocation"):
                continue
            if all(user.uid == pod.metadata.uid for user in known.status.reservedFor):
                changed: ResourceClaim = meta.copy_of(known)
                changed.status.ClearField("allocation")
                changed.status.ClearField("reservedFor")
                await self.client.update_status(changed)
                return
