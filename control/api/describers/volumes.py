"""Describe the volumes of pods and templates, and the sources of persistent volumes."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from knarr.control.api.describers.common import Lines
from knarr.control.api.printers.common import NONE, UNSET

if TYPE_CHECKING:
    from knarr.protos.k8s import core_v1_pb2 as core


def volumes(pod_volumes: Sequence[core.Volume], gap: str = "") -> Lines:
    """The Volumes section, with the source of each volume."""
    if not pod_volumes:
        return [f"{gap}Volumes:\t{NONE}"]
    lines = [f"{gap}Volumes:"]
    for volume in pod_volumes:
        lines += [f"{gap}  {volume.name}:", *(f"{gap}    {line}" for line in volume_source(volume.volumeSource))]
    return lines


TYPES = {
    "configMap": "ConfigMap (a volume populated by a ConfigMap)",
    "downwardAPI": "DownwardAPI (a volume populated by information about the pod)",
    "emptyDir": "EmptyDir (a temporary directory that shares a pod's lifetime)",
    "hostPath": "HostPath (bare host directory volume)",
    "local": "LocalVolume (a persistent volume backed by local storage on a node)",
    "persistentVolumeClaim": "PersistentVolumeClaim (a reference to a PersistentVolumeClaim in the same namespace)",
    "projected": "Projected (a volume that contains injected data from multiple sources)",
    "secret": "Secret (a volume populated by a Secret)",
}
"""kubectl's names of the volume types."""


def volume_source(volume: core.VolumeSource | core.PersistentVolumeSource) -> Lines:
    """The type of a volume, and the details of its source."""
    fields = volume.ListFields()
    if not fields:
        return ["<unknown>"]
    name = fields[0][0].name
    source = fields[0][1]
    return [f"Type:\t{TYPES.get(name, name[:1].upper() + name[1:])}", *_source_details(name, source)]


def _source_details(name: str, source: Any) -> Lines:
    if name == "hostPath":
        return [f"Path:\t{source.path}", f"HostPathType:\t{source.type if source.HasField('type') else NONE}"]
    if name == "local":
        return [f"Path:\t{source.path}"]
    if name == "configMap":
        return [f"Name:\t{source.localObjectReference.name}", f"Optional:\t{_bool(source.optional)}"]
    if name == "secret":
        return [f"SecretName:\t{source.secretName}", f"Optional:\t{_bool(source.optional)}"]
    if name == "emptyDir":
        limit = source.sizeLimit.string if source.HasField("sizeLimit") else UNSET
        return [f"Medium:\t{source.medium}", f"SizeLimit:\t{limit}"]
    if name == "persistentVolumeClaim":
        return [f"ClaimName:\t{source.claimName}", f"ReadOnly:\t{_bool(source.readOnly)}"]
    if name == "downwardAPI":
        return ["Items:", *(f"  {_item_source(item)} -> {item.path}" for item in source.items)]
    return [line for projection in source.sources for line in _projection(projection)] if name == "projected" else []


def _item_source(item: core.DownwardAPIVolumeFile) -> str:
    return str(item.fieldRef.fieldPath or item.resourceFieldRef.resource)


def _projection(projection: core.VolumeProjection) -> Lines:
    for name, title in (("secret", "SecretName"), ("configMap", "ConfigMapName")):
        if projection.HasField(name):
            source = getattr(projection, name)
            return [f"{title}:\t{source.localObjectReference.name}", f"Optional:\t{_bool(source.optional)}"]
    if projection.HasField("downwardAPI"):
        return ["DownwardAPI:\ttrue"]
    if projection.HasField("serviceAccountToken"):
        return [f"TokenExpirationSeconds:\t{projection.serviceAccountToken.expirationSeconds}"]
    return []


def _bool(value: bool) -> str:
    return str(value).lower()
