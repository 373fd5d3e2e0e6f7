"""Work out how a pod's PersistentVolumeClaims restrict the choice of node. This module is pure (it does no I/O)."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from knarr.control.api import meta
from knarr.control.api.storage import claims
from knarr.control.scheduler.provisioning import NO_VOLUME, Provisioning, provisioning_of
from knarr.control.scheduler.volumelimits import Volume, csi_volumes, has_room, volumes_of
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.storage_v1_pb2 import CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment

ZONE_LABELS = {
    f"{prefix}.kubernetes.io/{name}": f"topology.kubernetes.io/{name}"
    for prefix in ("topology", "failure-domain.beta")
    for name in ("zone", "region")
}
"""The labels that tie a volume to zones or regions, each with the current name of that label."""


class StorageView(NamedTuple):
    """Functions that look up storage objects by their key, or list them."""

    claim: Callable[[str], core.PersistentVolumeClaim | None]
    volume: Callable[[str], core.PersistentVolume | None]
    volumes: Callable[[], Iterable[core.PersistentVolume]]
    storage_class: Callable[[str], StorageClass | None]
    driver: Callable[[str], CSIDriver | None] = lambda name: None
    capacities: Callable[[], Iterable[CSIStorageCapacity]] = tuple
    csi_node: Callable[[str], CSINode | None] = lambda name: None
    attachments: Callable[[str], Iterable[VolumeAttachment]] = lambda node: ()
    nodes_using: Callable[[str], Iterable[str]] = lambda claim: ()
    """Returns the nodes whose pods use a claim."""
    selected_node: Callable[[core.PersistentVolumeClaim], str] = claims.selected_node


class UnboundClaim(NamedTuple):
    """A claim that is bound once the pod's node is known."""

    claim: core.PersistentVolumeClaim
    candidates: Sequence[core.PersistentVolume]
    """The existing volumes that the claim can get, starting with the smallest."""
    provisioning: Provisioning | None
    """Where a new volume can be created, or None if the class has no provisioner."""
    nodes: frozenset[str]
    """The nodes that the claim is tied to, because provisioning has started there or a clone's source is there."""


Match = tuple[UnboundClaim, core.PersistentVolume | None]
"""A claim, and the existing volume that was chosen for it. The volume is None if the claim needs a new one."""


@dataclass(frozen=True, slots=True)
class Storage:
    """The restrictions that a pod's PersistentVolumeClaims place on the choice of node."""

    missing: str = ""
    """Why the pod cannot run on any node yet."""
    bound: tuple[core.PersistentVolume, ...] = ()
    unbound: tuple[UnboundClaim, ...] = ()
    """The unbound claims, starting with the smallest."""
    has_room: Callable[[str, Iterable[str]], bool] = lambda node, in_use: True
    """Whether the pod's volumes fit within a node's volume limits, given the keys of the claims in use there."""
    exclusive: frozenset[str] = frozenset()
    """The keys of the claims with the access mode ReadWriteOncePod."""
    exclusive_nodes: frozenset[str] = frozenset()
    """The nodes on which other pods use any of this pod's ReadWriteOncePod claims."""

    def matches(self, labels: Mapping[str, str], node: str) -> list[Match]:
        """Choose a different volume for each unbound claim, among the volumes that a node can access."""
        taken: set[str] = set()
        matches: list[Match] = []
        for unbound in self.unbound:
            free = (volume for volume in unbound.candidates if volume.metadata.name not in taken)
            chosen = next((volume for volume in free if claims.is_reachable(volume, labels, node)), None)
            if chosen is not None:
                taken.add(chosen.metadata.name)
            matches.append((unbound, chosen))
        return matches

    def refusals(self, labels: Mapping[str, str], node: str) -> list[str]:
        """Return the reasons why the pod's volumes rule out a node."""
        if self.missing:
            return [self.missing]
        reasons = []
        if not all(claims.is_reachable(volume, labels, node) for volume in self.bound):
            reasons.append("node(s) didn't match PersistentVolume's node affinity")
        for unbound, volume in self.matches(labels, node):
            if volume is not None:
                continue
            if unbound.provisioning is None or unbound.nodes - {node}:
                return [*reasons, NO_VOLUME]
            if reason := unbound.provisioning.refusal(labels):
                return [*reasons, reason]
        return reasons


NO_STORAGE = Storage()


def storage_of(pod: core.Pod, view: StorageView) -> Storage:
    """Return the restrictions that a pod's PVCs place on its node."""
    keys = dict.fromkeys(claims.keys_used_by(pod))  # several of the pod's volumes can use the same claim
    if not keys:
        return NO_STORAGE
    if reason := _unusable_claim(pod, view):
        return Storage(reason)
    found = [claim for key in keys if (claim := view.claim(key)) is not None]
    bound = []
    unbound = []
    for claim in sorted(found, key=lambda claim: claims.size(claim.spec.resources.requests)):
        if claims.is_bound(claim):
            volume = view.volume(claim.spec.volumeName)
            if volume is None:
                return Storage(f'persistentvolume "{claim.spec.volumeName}" not found')
            bound.append(volume)
            continue
        storage_class = view.storage_class(claim.spec.storageClassName)
        if claim.spec.volumeName or storage_class is None or not claims.waits_for_pod(storage_class):
            return Storage("pod has unbound immediate PersistentVolumeClaims")
        try:
            unbound.append(_unbound_claim(claim, storage_class, view))
        except claims.DataSourceError as err:
            return Storage(f'persistentvolumeclaim "{claim.metadata.name}": {err}')
    exclusive = frozenset(meta.key(claim) for claim in found if claims.READ_WRITE_ONCE_POD in claim.spec.accessModes)
    exclusive_nodes = frozenset(node for key in exclusive for node in view.nodes_using(key))
    requested = volumes_of(keys, view.claim, view.volume, view.storage_class)

    def fits(node: str, in_use: Iterable[str]) -> bool:
        return not requested or has_room(view.csi_node(node), requested, lambda: _attached(node, in_use, view))

    return Storage("", tuple(bound), tuple(unbound), fits, exclusive, exclusive_nodes)


def _unusable_claim(pod: core.Pod, view: StorageView) -> str:
    """Return why one of the pod's claims cannot be used at all, or "" if all of them can."""
    for volume in pod.spec.volumes:
        name = claims.name_for(pod, volume)
        if not name:
            continue
        subject = f'persistentvolumeclaim "{name}"'
        claim = view.claim(f"{pod.metadata.namespace}/{name}")
        if claim is None and volume.volumeSource.HasField("ephemeral"):
            return f"waiting for ephemeral volume controller to create the {subject}"
        if claim is None:
            return f"{subject} not found"
        if claim.status.phase == "Lost":
            return f'{subject} bound to non-existent persistentvolume "{claim.spec.volumeName}"'
        if meta.is_deleting(claim):
            return f"{subject} is being deleted"
        if conflict := claims.ownership_error(pod, claim):
            return conflict
    return ""


def _unbound_claim(claim: core.PersistentVolumeClaim, storage_class: StorageClass, view: StorageView) -> UnboundClaim:
    """Collect the ways in which a claim can get a volume. Raises DataSourceError."""
    candidates = [volume for volume in view.volumes() if claims.fits(volume, claim)]
    candidates.sort(key=lambda volume: (claims.size(volume.spec.capacity), volume.metadata.name))
    # The controller is about to bind a reserved volume, whichever node the pod gets.
    if reserved := claims.best_match(claim, (volume for volume in candidates if claims.belongs_to(volume, claim))):
        return UnboundClaim(claim, [reserved], None, frozenset())
    if not claims.has_provisioner(storage_class):
        return UnboundClaim(claim, candidates, None, frozenset())
    nodes = {view.selected_node(claim)} - {""}
    if claims.has_data_source(claim) and storage_class.provisioner == claims.NODE_DISK:
        namespace = claim.metadata.namespace
        source = claims.clone_source(claim, lambda name: view.claim(f"{namespace}/{name}"), view.volume)
        nodes.add(claims.node_of(source))
    driver = view.driver(storage_class.provisioner) if claims.has_external_provisioner(storage_class) else None
    provisioning = provisioning_of(claim, storage_class, driver, view.capacities)
    return UnboundClaim(claim, [] if nodes else candidates, provisioning, frozenset(nodes))


def _attached(node: str, in_use: Iterable[str], view: StorageView) -> list[set[Volume]]:
    """Return the CSI volumes of the claims ``in_use``, and those that have not been detached from the node yet."""
    attached = (view.volume(attachment.spec.source.persistentVolumeName) for attachment in view.attachments(node))
    return [volumes_of(in_use, view.claim, view.volume, view.storage_class), csi_volumes(filter(None, attached))]


def is_in_zone(volume: core.PersistentVolume, labels: Mapping[str, str]) -> bool:
    """Whether a node's labels agree with a volume's zone and region labels, which can list several values.

    A node without any such label can use every volume.
    """
    if ZONE_LABELS.keys().isdisjoint(labels):
        return True
    for key, current_key in ZONE_LABELS.items():
        allowed = volume.metadata.labels.get(key, "").split("__")
        if all(allowed) and labels.get(key, labels.get(current_key)) not in allowed:
            return False
    return True
