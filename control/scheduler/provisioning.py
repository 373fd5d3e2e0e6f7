"""Decide on which nodes a PVC's volume can be provisioned, given allowed topologies and storage capacity.

Source: Kubernetes' pages "Storage Classes" (allowed topologies) and "Storage Capacity".

This module is pure (it does no I/O).
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass

from knarr.control.api.formats import quantity, selectors
from knarr.control.api.storage import claims
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.storage_v1_pb2 import CSIDriver, CSIStorageCapacity, StorageClass

NO_VOLUME = "node(s) didn't find available persistent volumes to bind"


@dataclass(frozen=True, slots=True)
class Provisioning:
    """The conditions that a node must meet to get a volume for an unbound PVC."""

    topologies: tuple[Mapping[str, frozenset[str]], ...] = ()
    """The StorageClass's allowedTopologies terms. If there are any, the node must match at least one term."""
    places: tuple[selectors.Selector, ...] | None = None
    """Selectors for the nodes with enough free storage, or None if the driver does not report capacity."""

    def allows(self, labels: Mapping[str, str]) -> bool:
        """Whether a node is within the allowed topologies."""
        terms = self.topologies
        return not terms or any(all(labels.get(key) in values for key, values in term.items()) for term in terms)

    def refusal(self, labels: Mapping[str, str]) -> str:
        """Return the reason why the claim cannot get a volume on a node, or "" if it can."""
        if not self.allows(labels):
            return NO_VOLUME
        if self.places is not None and not any(place.matches(labels) for place in self.places):
            return "node(s) did not have enough free storage"
        return ""


def provisioning_of(
    claim: core.PersistentVolumeClaim,
    storage_class: StorageClass,
    driver: CSIDriver | None,
    capacities: Callable[[], Iterable[CSIStorageCapacity]],
) -> Provisioning:
    """Return the conditions that a node must meet to provision a PVC's volume."""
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
    return Provisioning(topologies, places)


def _max_volume_size(capacity: CSIStorageCapacity) -> int:
    """Return the size in bytes of the largest volume that can be provisioned, or -1 if the size is unknown."""
    for field in ("maximumVolumeSize", "capacity"):
        if capacity.HasField(field):
            return quantity.ceil_value(getattr(capacity, field).string)
    return -1
