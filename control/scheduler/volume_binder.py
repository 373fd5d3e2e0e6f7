"""Provisions and binds the volumes of a pod before the pod is bound to its node.

If an existing volume fits a claim, the scheduler reserves that volume by setting its ``claimRef``. Otherwise it writes
the node's name into an annotation of the claim, and a provisioner creates a reserved volume. In both cases, the
PersistentVolumeClaim controller completes the binding.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass

from knarr.concurrency.tasks import TaskGroup, gather
from knarr.control.api import meta
from knarr.control.api.meta import ApiObject
from knarr.control.api.storage import claims
from knarr.control.client import Client, Informer, errors
from knarr.control.client.lazy import LazyInformers
from knarr.control.scheduler.storage import Match, Storage, StorageView, storage_of
from knarr.control.scheduler.volumelimits import volumes_of
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.storage_v1_pb2 import CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment

PROVISION_S = 60.0
"""The number of seconds to wait for a pod's volumes before scheduling the pod again."""


@dataclass(frozen=True, eq=False)
class VolumeBinding:
    """The node of a pod, and the volumes that were chosen there for its unbound claims."""

    node: str
    labels: Mapping[str, str]
    matches: list[Match]


class VolumeBinder:
    """Watches claims, volumes and storage classes. Calls ``changed`` on each change, since pending pods may now fit."""

    def __init__(
        self,
        client: Client,
        changed: Callable[[], None],
        nodes_using: Callable[[str], Iterable[str]] = lambda claim: (),
    ) -> None:
        """``nodes_using`` returns the nodes whose pods use a claim."""
        self.client = client
        self.claims: Informer[core.PersistentVolumeClaim] = Informer(client, core.PersistentVolumeClaim)
        self.volumes: Informer[core.PersistentVolume] = Informer(client, core.PersistentVolume)
        self.classes: Informer[StorageClass] = Informer(client, StorageClass)
        self.drivers: Informer[CSIDriver] = Informer(client, CSIDriver)
        self.capacities: Informer[CSIStorageCapacity] = Informer(client, CSIStorageCapacity)
        self.informers = (self.claims, self.volumes, self.classes)
        self.nodes: Informer[CSINode] = Informer(client, CSINode)
        self.attachments: Informer[VolumeAttachment] = Informer(client, VolumeAttachment)
        self.attachments.add_index("node", lambda attachment: [attachment.spec.nodeName])
        csi_informers = (self.drivers, self.capacities, self.nodes, self.attachments)
        self._csi_informers = LazyInformers(*csi_informers)
        self._changed = asyncio.Event()
        self._on_change = changed
        self._assumed: list[VolumeBinding] = []
        """The bindings in progress, which the informers may not show yet."""
        self._view = StorageView(
            claim=self.claims.get,
            volume=self.volumes.get,
            volumes=self._assumed_volumes,
            storage_class=self.classes.get,
            driver=self.drivers.get,
            capacities=self.capacities.list,
            csi_node=self.nodes.get,
            attachments=lambda node: self.attachments.by_index("node", node),
            nodes_using=nodes_using,
            selected_node=self._assumed_node,
        )
        for informer in (*self.informers, *csi_informers):
            informer.add_handler(self._storage_changed)

    def _storage_changed(self, old: ApiObject | None, new: ApiObject | None) -> None:
        self._changed.set()  # wakes all current waiters; later waiters need a new event
        self._changed = asyncio.Event()
        self._on_change()

    async def prepare(self, pod: core.Pod, tasks: TaskGroup) -> None:
        """Start the informers for CSI objects, if the pod has CSI volumes."""
        if volumes_of(claims.keys_used_by(pod), self.claims.get, self.volumes.get, self.classes.get):
            await self._csi_informers.ready(tasks)

    def storage(self, pod: core.Pod) -> Storage:
        """Return the restrictions that the pod's PVCs place on the choice of node."""
        return storage_of(pod, self._view)

    def _assumed_volumes(self) -> Iterable[core.PersistentVolume]:
        """Return all volumes, as they will be once the reservations in progress are stored."""
        matches = (match for binding in self._assumed for match in binding.matches)
        owners = {volume.metadata.name: unbound.claim for unbound, volume in matches if volume is not None}
        for volume in self.volumes.list():
            claim = owners.get(volume.metadata.name)
            yield volume if claim is None or volume.spec.claimRef.uid else claims.reserved_for(volume, claim)

    def _assumed_node(self, claim: core.PersistentVolumeClaim) -> str:
        for binding in self._assumed:
            if any(unbound.claim.metadata.uid == claim.metadata.uid for unbound, _ in binding.matches):
                return binding.node
        return claims.selected_node(claim)

    def assume(self, storage: Storage, node: str, labels: Mapping[str, str]) -> VolumeBinding | None:
        """Choose the volumes for a pod's unbound claims on its node. Return None if it has no such claims.

        Until ``forget`` is called, no other claim gets these volumes, and pods that share the claims follow the choice.
        """
        if not storage.unbound:
            return None
        binding = VolumeBinding(node, labels, storage.matches(labels, node))
        self._assumed.append(binding)
        return binding

    def forget(self, binding: VolumeBinding) -> None:
        """Undo ``assume``, once the binding has succeeded or failed."""
        self._assumed.remove(binding)

    async def provide(self, pod: core.Pod, binding: VolumeBinding) -> None:
        """Reserve or request the chosen volumes, and wait until the claims are bound.

        Raises ApiError if a request fails, provisioning times out, or a provisioner rejects the node. After a timeout
        or a rejection, the volumes can be provisioned on another node.
        """
        try:
            async with asyncio.timeout(PROVISION_S):
                await gather([self._provide(unbound.claim, volume, binding) for unbound, volume in binding.matches])
        except TimeoutError as err:
            current = (self.claims.get(meta.key(unbound.claim)) for unbound, _ in binding.matches)
            await gather([self._select(claim, None) for claim in current if claim and not claims.is_bound(claim)])
            message = f"no volumes on {binding.node} for {meta.key(pod)} within {PROVISION_S:.0f} s"
            raise errors.Timeout(message) from err

    async def _provide(
        self, claim: core.PersistentVolumeClaim, chosen: core.PersistentVolume | None, binding: VolumeBinding
    ) -> None:
        if chosen is None:
            claim = await self._select(claim, binding.node)
        else:
            chosen = await self._reserve(chosen, claim)
        while (volume := self._bound_volume(claim, chosen)) is None:
            await self._changed.wait()
        if not claims.is_reachable(volume, binding.labels, binding.node):
            raise errors.Conflict(f"node {binding.node} cannot access volume {volume.metadata.name}")
        if chosen is not None and claims.node_of(volume):
            await self._select(claim, binding.node)  # a kubelet can clone only the claims that have selected its node

    async def _reserve(self, chosen: core.PersistentVolume, claim: core.PersistentVolumeClaim) -> core.PersistentVolume:
        """Reserve a volume for a claim, and return the stored volume. Raises Conflict if it is no longer suitable."""
        # The chosen object may show a reservation that another pod has only assumed.
        volume = await self.client.get(core.PersistentVolume, chosen.metadata.name)
        if reason := claims.mismatch_reason(volume, claim):
            raise errors.Conflict(f"claim {meta.key(claim)} cannot get volume {volume.metadata.name}: {reason}")
        return volume if volume.spec.claimRef.uid else await self.client.update(claims.reserved_for(volume, claim))

    async def _select(self, claim: core.PersistentVolumeClaim, node: str | None) -> core.PersistentVolumeClaim:
        patch = {"metadata": {"uid": claim.metadata.uid, "annotations": {claims.SELECTED_NODE: node}}}
        namespace = claim.metadata.namespace
        return await self.client.patch(core.PersistentVolumeClaim, claim.metadata.name, patch, namespace=namespace)

    def _bound_volume(
        self, claim: core.PersistentVolumeClaim, reserved: core.PersistentVolume | None
    ) -> core.PersistentVolume | None:
        """Return the claim's volume once the informers show both sides of the binding, and None until then.

        The arguments are the objects as this scheduler stored them. Raises Conflict if the binding was called off.
        """
        key = meta.key(claim)
        current = self.claims.get(key)
        if current is None or current.metadata.uid != claim.metadata.uid or meta.is_deleting(current):
            raise errors.Conflict(f"claim {key} was deleted")
        if claims.is_bound(current):
            volume = self.volumes.get(current.spec.volumeName)
            return volume if volume is not None and claims.belongs_to(volume, current) else None
        if reserved is not None:
            volume = self.volumes.get(reserved.metadata.name)
            if volume is None or (_is_newer(volume, reserved) and not claims.belongs_to(volume, claim)):
                raise errors.Conflict(f"volume {reserved.metadata.name} is no longer reserved for claim {key}")
        elif _is_newer(current, claim) and not claims.selected_node(
            current
        ):  # this is how a provisioner rejects a node
            raise errors.Conflict(f"provisioning failed for {key} on node {claims.selected_node(claim)}")
        return None


def _is_newer(cached: ApiObject, written: ApiObject) -> bool:
    return int(cached.metadata.resourceVersion) > int(written.metadata.resourceVersion)
