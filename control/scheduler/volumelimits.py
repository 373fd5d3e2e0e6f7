"""Check the limit on how many volumes each CSI driver can attach to a node.

Source: Kubernetes' page "Node-specific Volume Limits".

This module is pure (it does no I/O).
"""

from collections import Counter
from collections.abc import Callable, Iterable

from knarr.control.api.storage import claims
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.storage_v1_pb2 import CSINode, StorageClass

Volume = tuple[str, str]
"""A CSI volume, as (driver, volume handle). Before provisioning, the claim's key is used as the handle."""


def volumes_of(
    keys: Iterable[str],
    claim_of: Callable[[str], core.PersistentVolumeClaim | None],
    volume_of: Callable[[str], core.PersistentVolume | None],
    class_of: Callable[[str], StorageClass | None],
) -> set[Volume]:
    """Return the CSI volumes behind the PVCs with these ``namespace/name`` keys."""
    volumes = set()
    for key in keys:
        claim = claim_of(key)
        if claim is None:
            continue
        volume = volume_of(claim.spec.volumeName) if claim.spec.volumeName else None
        storage_class = class_of(claim.spec.storageClassName)
        if volume is not None:
            volumes |= csi_volumes([volume])
        elif storage_class is not None and claims.has_external_provisioner(storage_class):
            volumes.add((storage_class.provisioner, key))
    return volumes


def csi_volumes(volumes: Iterable[core.PersistentVolume]) -> set[Volume]:
    """Return the driver and handle of each PersistentVolume that belongs to a CSI driver."""
    sources = (volume.spec.persistentVolumeSource for volume in volumes)
    return {(source.csi.driver, source.csi.volumeHandle) for source in sources if source.HasField("csi")}


def has_room(node: CSINode | None, requested: set[Volume], others: Callable[[], Iterable[set[Volume]]]) -> bool:
    """Return whether a node can attach the ``requested`` volumes.

    ``others`` returns the volumes already in use there.
    """
    if node is None:
        return True
    drivers = {driver for driver, _ in requested}
    limits = {
        driver_info.name: driver_info.allocatable.count
        for driver_info in node.spec.drivers
        if driver_info.name in drivers and driver_info.allocatable.HasField("count")
    }
    if not limits:
        return True
    attached = set[Volume]().union(*others())
    counts = Counter(driver for driver, _ in requested | attached)
    return all(counts[driver] <= limits[driver] for driver, _ in requested - attached if driver in limits)
