"""Where a claim's volume can be provisioned: the topologies of its class, and the capacity of its driver. Pure.

Source: Kubernetes' pages "Storage Classes" (allowed topologies) and "Storage Capacity".
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass

from knarr.control.api.formats import quantity, selectors
from knarr.control.api.storage import claims
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.storage_v1_pb2 import CSIDriver, CSIStorageCapacity, StorageClass


@dataclass(frozen=True, slots=True)
class Provisioning:
    """The requirements for the node of a claim that has no volume yet."""

    existing: tuple[core.PersistentVolume, ...] = ()
    """Volumes that match the claim. One that the node can access is preferred to provisioning a new one."""
    topologies: tuple[Mapping[str, frozenset[str]], ...] = ()
    """The node has the labels of one of these."""
    places: tuple[selectors.Selector, ...] | None = None
    """The topology segments with enough free storage; None if the driver does not report capacity."""

    def refusal(self, labels: Mapping[str, str], node: str) -> str:
        """Why the node cannot have a volume for the claim, in Kubernetes' wording; "" if it can."""
        if any(claims.is_reachable(volume, labels, node) for volume in self.existing):
            return ""
        if self.topologies and not any(
            all(labels.get(key) in values for key, values in term.items()) for term in self.topologies
        ):
            return "node(s) didn't find available persistent volumes to bind"
        if self.places is not None and not any(place.matches(labels) for place in self.places):
            return "node(s) did not have enough free storage"
        return ""


def provisioning_of(
    claim: core.PersistentVolumeClaim,
    storage_class: StorageClass,
    volumes: Iterable[core.PersistentVolume],
    driver: CSIDriver | None,
    capacities: Callable[[], Iterable[CSIStorageCapacity]],
) -> Provisioning | None:
    """The requirements for the node of a claim whose class has a provisioner; None if any node will do.

    ``driver`` is the provisioner's CSIDriver, if it has one.
    """
    topologies = tuple(
        {expression.key: frozenset(expression.values) for expression in term.matchLabelExpressions}
        for term in storage_class.allowedTopologies
    )
    places = None
    if driver is not None and driver.spec.storageCapacity:
        size = claims.size(claim.spec.resources.requests)
        places = tuple(
            selectors.from_message(capacity.nodeTopology)
            for capacity in capacities()
            if capacity.storageClassName == storage_class.metadata.name
            and capacity.HasField("nodeTopology")
            and _max_volume_size(capacity) >= size
        )
    if not topologies and places is None:
        return None
    return Provisioning(tuple(volume for volume in volumes if claims.fits(volume, claim)), topologies, places)


def _max_volume_size(capacity: CSIStorageCapacity) -> int:
    """The size of the largest volume that can be provisioned, in bytes; -1 if the driver does not report it."""
    for field in ("maximumVolumeSize", "capacity"):
        if capacity.HasField(field):
            return quantity.ceil_value(getattr(capacity, field).string)
    return -1
