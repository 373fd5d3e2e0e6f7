"""Provisions and binds the volumes of a pod before the pod is bound to its node."""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import replace

from knarr.concurrency.tasks import TaskGroup, gather
from knarr.control.api import meta
from knarr.control.api.meta import ApiObject
from knarr.control.api.storage import claims
from knarr.control.client import Client, Informer, errors
from knarr.control.client.lazy import LazyInformers
from knarr.control.scheduler.storage import NO_STORAGE, Storage, storage_of
from knarr.control.scheduler.volumelimits import Volume, has_room, volumes_of
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.storage_v1_pb2 import CSIDriver, CSINode, CSIStorageCapacity, StorageClass

PROVISION_S = 60.0
"""The number of seconds to wait for a pod's volumes before scheduling the pod again."""


class VolumeBinder:
    """Watches claims, volumes and storage classes. Calls ``changed`` on each change, since pending pods may now fit."""

    def __init__(
        self,
        client: Client,
        changed: Callable[[], None],
        pods_on: Callable[[str], Iterable[core.Pod]] = lambda node: (),
        nodes_using: Callable[[str], Iterable[str]] = lambda claim: (),
    ) -> None:
        """``pods_on`` returns the pods of a node, whose volumes count toward its limits. ``nodes_using`` returns the
        nodes whose pods use a claim."""
        self.client = client
        self._pods_on = pods_on
        self._nodes_using = nodes_using
        self.claims: Informer[core.PersistentVolumeClaim] = Informer(client, core.PersistentVolumeClaim)
        self.volumes: Informer[core.PersistentVolume] = Informer(client, core.PersistentVolume)
        self.classes: Informer[StorageClass] = Informer(client, StorageClass)
        self.drivers: Informer[CSIDriver] = Informer(client, CSIDriver)
        self.capacities: Informer[CSIStorageCapacity] = Informer(client, CSIStorageCapacity)
        self.informers = (self.claims, self.volumes, self.classes)
        self.nodes: Informer[CSINode] = Informer(client, CSINode)
        self._csi_informers = LazyInformers(self.drivers, self.capacities, self.nodes)
        self._changed = asyncio.Event()
        self._on_change = changed
        self._assumed: dict[str, str] = {}  # claim to node, until the claim's annotation names it
        for informer in (*self.informers, self.drivers, self.capacities, self.nodes):
            informer.add_handler(self._storage_changed)

    def _storage_changed(self, old: ApiObject | None, new: ApiObject | None) -> None:
        self._changed.set()  # wakes all current waiters; later waiters need a new event
        self._changed = asyncio.Event()
        self._on_change()

    async def prepare(self, pod: core.Pod, tasks: TaskGroup) -> None:
        """Start the informers for CSI objects, if the pod has CSI volumes."""
        if self._volumes_of(pod):
            await self._csi_informers.ready(tasks)

    def storage(self, pod: core.Pod) -> Storage:
        """Return the restrictions that the pod's PVCs place on the choice of node."""
        names = claims.used_by(pod)
        if not names:
            return NO_STORAGE
        for claim in filter(None, (self._claim(pod, name) for name in names)):
            if conflict := claims.ownership_error(pod, claim):
                return Storage(conflict)
        volumes = {volume.metadata.name: volume for volume in self.volumes.list()}
        constraints = storage_of(
            names, lambda name: self._claim(pod, name), volumes, self.classes.get, self._node_of, self.drivers.get,
            self.capacities.list,
        )  # fmt: skip
        found = (self._claim(pod, name) for name in names)
        if exclusive := frozenset(
            meta.key(c) for c in found if c is not None and claims.READ_WRITE_ONCE_POD in c.spec.accessModes
        ):
            in_use = frozenset(node for key in exclusive for node in self._nodes_using(key))
            constraints = replace(constraints, exclusive=exclusive, exclusive_nodes=in_use)
        if not (pod_volumes := self._volumes_of(pod)):
            return constraints

        def fits(node: str) -> bool:
            return has_room(self.nodes.get(node), pod_volumes, lambda: map(self._volumes_of, self._pods_on(node)))

        return replace(constraints, has_room=fits)

    def _volumes_of(self, pod: core.Pod) -> set[Volume]:
        return volumes_of(pod, self.claims.get, self.volumes.get, self.classes.get)

    def _claim(self, pod: core.Pod, name: str) -> core.PersistentVolumeClaim | None:
        return self.claims.get(f"{pod.metadata.namespace}/{name}")

    def _node_of(self, claim: core.PersistentVolumeClaim) -> str:
        return self._assumed.get(meta.key(claim)) or claim.metadata.annotations.get(claims.SELECTED_NODE, "")

    def assume(self, pod: core.Pod, storage: Storage, node: str) -> None:
        """Tie the pod's unbound claims to ``node``, so that other pods that share the claims are placed there too."""
        self._assumed.update({f"{pod.metadata.namespace}/{name}": node for name in storage.waiting})

    async def provide(self, pod: core.Pod, storage: Storage, node: str) -> None:
        """Select ``node`` for the pod's WaitForFirstConsumer claims, and wait until they are bound.

        Raises ApiError if a request fails, provisioning times out, or a provisioner rejects the node. After a timeout
        or a rejection, the claims can be bound on another node.
        """
        try:
            selected = await gather([self._select(pod, name, node) for name in storage.waiting])
            async with asyncio.timeout(PROVISION_S):
                while not all((claim := self._claim(pod, n)) and claims.is_bound(claim) for n in storage.waiting):
                    if any(_is_rejected(self._claim(pod, claim.metadata.name), claim) for claim in selected):
                        raise errors.Conflict(f"provisioning failed for {meta.key(pod)} on node {node}")
                    await self._changed.wait()
        except TimeoutError as err:
            await gather([self._select(pod, name, None) for name in storage.waiting])
            raise errors.Timeout(f"no volumes on {node} for {meta.key(pod)} within {PROVISION_S:.0f} s") from err
        finally:
            for name in storage.waiting:
                self._assumed.pop(f"{pod.metadata.namespace}/{name}", None)

    async def _select(self, pod: core.Pod, name: str, node: str | None) -> core.PersistentVolumeClaim:
        patch = {"metadata": {"annotations": {claims.SELECTED_NODE: node}}}
        return await self.client.patch(core.PersistentVolumeClaim, name, patch, namespace=pod.metadata.namespace)


def _is_rejected(current: core.PersistentVolumeClaim | None, written: core.PersistentVolumeClaim) -> bool:
    """Return whether a provisioner has rejected the node by removing the claim's selected-node annotation."""
    if current is None or int(current.metadata.resourceVersion) <= int(written.metadata.resourceVersion):
        return False
    return not claims.is_bound(current) and claims.SELECTED_NODE not in current.metadata.annotations
