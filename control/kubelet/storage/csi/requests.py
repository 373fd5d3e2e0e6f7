"""Builds the CSI requests for a volume.

Source: the Container Storage Interface v1, node service; Kubernetes' documentation for developers of CSI drivers.

This module is pure (it does no I/O).
"""

import hashlib
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from knarr.control.api.formats import quantity, times
from knarr.control.api.storage import claims
from knarr.protos.csi import csi_pb2 as csi
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.authentication_v1_pb2 import TokenRequestStatus

Mode = csi.VolumeCapability.AccessMode
MODES = {
    "ReadWriteOnce": Mode.SINGLE_NODE_WRITER,
    "ReadOnlyMany": Mode.MULTI_NODE_READER_ONLY,
    "ReadWriteMany": Mode.MULTI_NODE_MULTI_WRITER,
    "ReadWriteOncePod": Mode.SINGLE_NODE_SINGLE_WRITER,
}
POD = "csi.storage.k8s.io/"
RESIZE_CONDITIONS = ("Resizing", "FileSystemResizePending", "ControllerResizeError", "NodeResizeError")
"""The conditions of a claim whose volume is being expanded."""


@dataclass(frozen=True)
class VolumeSpec:
    """A volume of a pod that a driver has to mount."""

    name: str
    """The name of the pod's volume."""
    driver: str
    handle: str
    read_only: bool = False
    fs_type: str = ""
    mount_options: Sequence[str] = ()
    modes: Sequence[str] = ()
    attributes: Mapping[str, str] = field(default_factory=dict)
    is_ephemeral: bool = False
    """Whether the driver creates the volume for this pod and removes it with the pod."""
    stage_secret: tuple[str, str] | None = None
    publish_secret: tuple[str, str] | None = None
    grow_secret: tuple[str, str] | None = None
    """The namespace and name of the Secret for NodeExpandVolume."""
    claim: tuple[str, str] | None = None
    """(namespace, name) of the claim that is bound to the volume."""
    capacity: str = ""
    """The capacity in the PersistentVolume."""


def volume_specs(pod: core.Pod, claimed: Mapping[str, core.PersistentVolume | None]) -> list[VolumeSpec]:
    """Return the pod's CSI volumes. ``claimed`` maps claim names to their PersistentVolumes."""
    volumes = []
    for volume in pod.spec.volumes:
        source = volume.volumeSource
        if source.HasField("csi"):
            volumes.append(_inline(pod, volume.name, source.csi))
        claim = source.persistentVolumeClaim
        persistent = claimed.get(claims.name_for(pod, volume))
        if persistent is not None and persistent.spec.persistentVolumeSource.HasField("csi"):
            volumes.append(_persistent(volume.name, persistent, claim.readOnly))
    return volumes


def _inline(pod: core.Pod, name: str, source: core.CSIVolumeSource) -> VolumeSpec:
    digest = hashlib.sha256(f"{name}{pod.metadata.namespace}{pod.metadata.uid}".encode()).hexdigest()
    secret = source.nodePublishSecretRef.name
    return VolumeSpec(
        name, source.driver, f"csi-{digest}", source.readOnly, source.fsType, attributes=dict(source.volumeAttributes),
        is_ephemeral=True, publish_secret=(pod.metadata.namespace, secret) if secret else None,
    )  # fmt: skip


def _persistent(name: str, volume: core.PersistentVolume, read_only: bool) -> VolumeSpec:
    source = volume.spec.persistentVolumeSource.csi

    def secret(reference: core.SecretReference) -> tuple[str, str] | None:
        return (reference.namespace, reference.name) if reference.name else None

    return VolumeSpec(
        name, source.driver, source.volumeHandle, read_only or source.readOnly, source.fsType,
        list(volume.spec.mountOptions), list(volume.spec.accessModes), dict(source.volumeAttributes),
        stage_secret=secret(source.nodeStageSecretRef), publish_secret=secret(source.nodePublishSecretRef),
        grow_secret=secret(source.nodeExpandSecretRef), capacity=volume.spec.capacity["storage"].string,
        claim=(volume.spec.claimRef.namespace, volume.spec.claimRef.name),
    )  # fmt: skip


def capability(volume: VolumeSpec, group: int | None = None) -> csi.VolumeCapability:
    """Build the CSI VolumeCapability for a volume. ``group`` is the fsGroup that the driver should apply."""
    mode = next((MODES[name] for name in reversed(MODES) if name in volume.modes), Mode.SINGLE_NODE_WRITER)
    mount = csi.VolumeCapability.MountVolume(
        fs_type=volume.fs_type, mount_flags=volume.mount_options, volume_mount_group="" if group is None else str(group)
    )
    return csi.VolumeCapability(mount=mount, access_mode=Mode(mode=mode))


def context(volume: VolumeSpec, pod: core.Pod, with_pod_info: bool) -> dict[str, str]:
    """Return the CSI volume context, optionally with the pod information that ``podInfoOnMount`` requests."""
    if not with_pod_info:
        return dict(volume.attributes)
    pod_info = {
        "pod.name": pod.metadata.name,
        "pod.namespace": pod.metadata.namespace,
        "pod.uid": pod.metadata.uid,
        "serviceAccount.name": pod.spec.serviceAccountName,
        "ephemeral": str(volume.is_ephemeral).lower(),
    }
    return {**volume.attributes, **{f"{POD}{key}": value for key, value in pod_info.items()}}


def token_text(tokens: Mapping[str, TokenRequestStatus]) -> dict[str, str]:
    """Encode service account tokens as the ``csi.storage.k8s.io/serviceAccount.tokens`` entry."""
    if not tokens:
        return {}
    by_audience = {
        audience: {
            "token": status.token,
            "expirationTimestamp": times.format_seconds(status.expirationTimestamp.seconds),
        }
        for audience, status in tokens.items()
    }
    return {f"{POD}serviceAccount.tokens": json.dumps(by_audience, separators=(",", ":"))}


def expanded_claim(claim: core.PersistentVolumeClaim, capacity: str) -> core.PersistentVolumeClaim | None:
    """Return a copy of the claim with its status updated to the new capacity, or None if the status is up to date."""
    if claims.size(claim.status.capacity) >= quantity.ceil_value(capacity):
        return None
    expanded = core.PersistentVolumeClaim()
    expanded.CopyFrom(claim)
    expanded.status.capacity["storage"].string = capacity
    expanded.status.ClearField("allocatedResourceStatuses")
    expanded.status.ClearField("conditions")
    expanded.status.conditions.extend(
        condition for condition in claim.status.conditions if condition.type not in RESIZE_CONDITIONS
    )
    return expanded
