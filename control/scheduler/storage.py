"""Work out how a pod's PersistentVolumeClaims restrict the choice of node. This module is pure (it does no I/O)."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass

from knarr.control.api.storage import claims
from knarr.control.scheduler.provisioning import Provisioning, provisioning_of
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.storage_v1_pb2 import CSIDriver, CSIStorageCapacity, StorageClass


@dataclass(frozen=True, slots=True)
class Storage:
    """The restrictions that a pod's PersistentVolumeClaims place on the choice of node."""

    missing: str = ""
    """Why the pod cannot run on any node yet."""
    bound: tuple[core.PersistentVolume, ...] = ()
    choices: tuple[tuple[core.PersistentVolume, ...], ...] = ()
    """The matching existing volumes for each unbound claim that has no provisioner."""
    nodes: frozenset[str] = frozenset()
    """The nodes that the claims are tied to, because provisioning has started there or a clone's source is there."""
    waiting: tuple[str, ...] = ()
    """The names of claims that are bound once the pod's node is known."""
    provisioned: tuple[Provisioning, ...] = ()
    """The topology constraints of the claims whose volumes cannot be provisioned everywhere."""
    has_room: Callable[[str], bool] = lambda node: True
    """Whether the pod's volumes fit within a node's volume limits."""
    exclusive: frozenset[str] = frozenset()
    """The keys of the claims with the access mode ReadWriteOncePod."""
    exclusive_nodes: frozenset[str] = frozenset()
    """The nodes on which other pods use any of this pod's ReadWriteOncePod claims."""

    def refusal(self, labels: Mapping[str, str], node: str) -> str:
        """Return the reason why the pod's volumes rule out a node, or "" if the node is suitable."""
        if self.missing:
            return self.missing
        if not all(claims.is_reachable(volume, labels, node) for volume in self.bound) or self.nodes - {node}:
            return "node(s) had volume node affinity conflict"
        if not all(any(claims.is_reachable(volume, labels, node) for volume in choice) for choice in self.choices):
            return "node(s) didn't find available persistent volumes to bind"
        if reason := next(
            (reason for provisioning in self.provisioned if (reason := provisioning.refusal(labels, node))), ""
        ):
            return reason
        return "" if self.has_room(node) else "node(s) exceed max volume count"


NO_STORAGE = Storage()


def storage_of(
    names: Iterable[str],
    claim_of: Callable[[str], core.PersistentVolumeClaim | None],
    volumes: Mapping[str, core.PersistentVolume],
    class_of: Callable[[str], StorageClass | None],
    node_of: Callable[[core.PersistentVolumeClaim], str],
    driver_of: Callable[[str], CSIDriver | None] = lambda name: None,
    capacities: Callable[[], Iterable[CSIStorageCapacity]] = tuple,
) -> Storage:
    """Return the restrictions that the PVCs in ``names`` place on a pod's node.

    ``volumes`` maps names to PersistentVolumes. ``node_of`` returns the node already selected for a claim, or "".
    """
    bound: list[core.PersistentVolume] = []
    choices: list[tuple[core.PersistentVolume, ...]] = []
    provisioned: list[Provisioning] = []
    nodes: set[str] = set()
    waiting: list[str] = []
    for name in names:
        claim = claim_of(name)
        if claim is None or claim.metadata.HasField("deletionTimestamp"):
            state = "not found" if claim is None else "is being deleted"
            return Storage(f'persistentvolumeclaim "{name}" {state}')
        if claims.is_bound(claim) and claim.spec.volumeName in volumes:
            bound.append(volumes[claim.spec.volumeName])
            continue
        storage_class = class_of(claim.spec.storageClassName)
        if claims.is_bound(claim) or not claims.waits_for_pod(storage_class):
            return Storage("pod has unbound immediate PersistentVolumeClaims")
        if claims.has_data_source(claim) and storage_class and storage_class.provisioner == claims.NODE_DISK:
            try:
                nodes.add(claims.node_of(claims.clone_source(claim, claim_of, volumes.get)))
            except claims.DataSourceError as err:
                return Storage(f'persistentvolumeclaim "{name}": {err}')
        waiting.append(name)
        if selected := node_of(claim):
            nodes.add(selected)
        elif not claims.has_provisioner(storage_class):
            choices.append(tuple(volume for volume in volumes.values() if claims.fits(volume, claim)))
        elif storage_class is not None:
            driver = driver_of(storage_class.provisioner) if claims.has_external_provisioner(storage_class) else None
            if limits := provisioning_of(claim, storage_class, volumes.values(), driver, capacities):
                provisioned.append(limits)
    return Storage("", tuple(bound), tuple(choices), frozenset(nodes), tuple(waiting), tuple(provisioned))
