"""Validation of volume sources: host paths, network file systems and cloud disks.

Volumes of pods and persistent volumes have most of these sources in common. Source: the Volume API reference.
"""

import re
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.serialization.fields import enum_of
from knarr.protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from google.protobuf.message import Message

HOST_PATHS = enum_of(core.HostPathVolumeSource, "type")
REQUIRED_FIELDS = {
    "awsElasticBlockStore": ("volumeID",),
    "azureFile": ("secretName", "shareName"),
    "cephfs": ("monitors",),
    "cinder": ("volumeID",),
    "flexVolume": ("driver",),
    "gcePersistentDisk": ("pdName",),
    "gitRepo": ("repository",),
    "glusterfs": ("endpoints", "path"),
    "hostPath": ("path",),
    "iscsi": ("targetPortal", "iqn"),
    "local": ("path",),
    "nfs": ("server", "path"),
    "persistentVolumeClaim": ("claimName",),
    "photonPersistentDisk": ("pdID",),
    "portworxVolume": ("volumeID",),
    "rbd": ("monitors", "image"),
    "scaleIO": ("gateway", "system", "volumeName"),
    "storageos": ("volumeName",),
    "vsphereVolume": ("volumePath",),
}
"""The required fields for each type of volume source."""
NAMES_IN_ERRORS = {"cephfs": "cephFS", "downwardAPI": "downwarAPI"}
"""How Kubernetes spells these volume types in the "more than 1 volume type" error."""
DRIVER_MAX = 63
ISCSI_NAMES = {"iqn": r"iqn\.\d{4}-\d{2}\.([a-zA-Z0-9-.]+)(:[^,;*&$|\s]+)", "eui": "eui.[a-zA-Z0-9]{16}"}
ISCSI_NAMES["naa"] = "naa.[a-zA-Z0-9]{32}"


Check = Callable[[Any, str, FieldErrors], None]


def validate_sources(
    sources: core.VolumeSource | core.PersistentVolumeSource,
    order: Sequence[str],
    path: str,
    errors: FieldErrors,
    extra_checks: dict[str, Check] | None = None,
) -> str:
    """Check that a volume has exactly one source, validate that source, and return its field name.

    ``order`` lists the source types in the order in which Kubernetes checks them. ``extra_checks`` maps additional
    source types to their validators.
    """
    present = [name for name in order if name in sources.DESCRIPTOR.fields_by_name and sources.HasField(name)]
    for name in present[:1]:
        at = f"{path}.{'persistentDisk' if name == 'gcePersistentDisk' else name}"
        _validate_required(getattr(sources, name), name, at, errors)
        check = (extra_checks or {}).get(name) or CHECKS.get(name)
        if check:
            check(getattr(sources, name), at, errors)
    for name in present[1:]:
        errors.forbidden(f"{path}.{NAMES_IN_ERRORS.get(name, name)}", "may not specify more than 1 volume type")
    if not present:
        errors.required(path, "must specify a volume type")
    return present[0] if present else ""


def _validate_required(source: Message, name: str, path: str, errors: FieldErrors) -> None:
    for field in REQUIRED_FIELDS.get(name, ()):
        if not getattr(source, field):
            errors.required(f"{path}.{field}")


def _check_host_path(source: core.HostPathVolumeSource, path: str, errors: FieldErrors) -> None:
    errors.invalid_for_each(f"{path}.path", source.path, names.no_backsteps(source.path))
    errors.one_of(f"{path}.type", source.type, HOST_PATHS, required=False)


def _check_local(source: core.LocalVolumeSource, path: str, errors: FieldErrors) -> None:
    errors.invalid_for_each(f"{path}.path", source.path, names.no_backsteps(source.path))


def _check_repository(source: core.GitRepoVolumeSource, path: str, errors: FieldErrors) -> None:
    errors.invalid_for_each(f"{path}.directory", source.directory, names.relative_path(source.directory))


def _check_disk(
    source: core.AWSElasticBlockStoreVolumeSource | core.GCEPersistentDiskVolumeSource, path: str, errors: FieldErrors
) -> None:
    if not 0 <= source.partition <= 255:
        errors.invalid(f"{path}.partition", source.partition, "must be between 1 and 255, inclusive")


def _check_nfs(source: core.NFSVolumeSource, path: str, errors: FieldErrors) -> None:
    if not source.path.startswith("/"):
        errors.invalid(f"{path}.path", source.path, "must be an absolute path")


def _check_iscsi(
    source: core.ISCSIVolumeSource | core.ISCSIPersistentVolumeSource, path: str, errors: FieldErrors
) -> None:
    for field, error_field in (("iqn", "iqn"), ("initiatorName", "initiatorname")):
        name = getattr(source, field)
        if source.HasField(field) and not re.fullmatch("|".join(ISCSI_NAMES.values()), name):
            has_hint = name[:3] not in ISCSI_NAMES and isinstance(source, core.ISCSIVolumeSource)
            errors.invalid(
                f"{path}.{error_field}", name, "must be valid format" + " starting with iqn, eui, or naa" * has_hint
            )
        if field == "iqn":
            errors.invalid_for_each(f"{path}.lun", source.lun, names.in_range(source.lun, 0, 255))
            if (source.chapAuthDiscovery or source.chapAuthSession) and not source.HasField("secretRef"):
                errors.required(f"{path}.secretRef")


def _check_fibre_channel(source: core.FCVolumeSource, path: str, errors: FieldErrors) -> None:
    at = f"{path}.targetWWNs"
    if not source.targetWWNs and not source.wwids:
        errors.required(at, "must specify either targetWWNs or wwids, but not both")
    if source.targetWWNs and source.wwids:
        errors.invalid(at, list(source.targetWWNs), "targetWWNs and wwids can not be specified simultaneously")
    if source.targetWWNs and not source.HasField("lun"):
        errors.required(f"{path}.lun", "lun is required if targetWWNs is specified")
    elif source.targetWWNs:
        errors.invalid_for_each(f"{path}.lun", source.lun, names.in_range(source.lun, 0, 255))


def _check_flocker(source: core.FlockerVolumeSource, path: str, errors: FieldErrors) -> None:
    if not source.datasetName and not source.datasetUUID:
        errors.required(path, "one of datasetName and datasetUUID is required")
    if source.datasetName and source.datasetUUID:
        errors.invalid(path, "resource", "datasetName and datasetUUID can not be specified simultaneously")
    if "/" in source.datasetName:
        errors.invalid(f"{path}.datasetName", source.datasetName, "must not contain '/'")


def _check_quobyte(source: core.QuobyteVolumeSource, path: str, errors: FieldErrors) -> None:
    message = "must be a host:port pair or multiple pairs separated by commas"
    if not source.registry:
        errors.required(f"{path}.registry", message)
    elif any(pair.count(":") != 1 for pair in source.registry.split(",")):
        errors.invalid(f"{path}.registry", source.registry, message)
    if not source.volume:
        errors.required(f"{path}.volume")


def _check_flex_volume(
    source: core.FlexVolumeSource | core.FlexPersistentVolumeSource, path: str, errors: FieldErrors
) -> None:
    for key in source.options:
        if f".{key.partition('/')[0].lower()}".endswith((".kubernetes.io", ".k8s.io")):
            errors.invalid(f"{path}.options[{key}]", key, "kubernetes.io and k8s.io namespaces are reserved")


def _check_azure_disk(source: core.AzureDiskVolumeSource, path: str, errors: FieldErrors) -> None:
    for field in ("diskName", "diskURI"):
        if not getattr(source, field):
            errors.required(f"{path}.{field}")
    for field in ("cachingMode", "kind"):
        errors.enum(path, source, field)
    is_managed = source.kind == "Managed"
    if not source.diskURI.startswith("/subscriptions/" if is_managed else "https://"):
        group = "/subscriptions/{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}"
        blob = "https://{account-name}.blob.core.windows.net/{container-name}/{disk-name}.vhd"
        errors.not_supported(f"{path}.diskURI", source.diskURI, [group if is_managed else blob])


def _check_secret_reference(source: Any, path: str, errors: FieldErrors) -> None:
    if source.HasField("secretRef"):
        for field in ("name", "namespace"):  # a pod's reference has no namespace
            if getattr(source.secretRef, field, None) == "":
                errors.required(f"{path}.secretRef.{field}")


def _check_storageos(
    source: core.StorageOSVolumeSource | core.StorageOSPersistentVolumeSource, path: str, errors: FieldErrors
) -> None:
    _check_secret_reference(source, path, errors)
    for field in ("volumeName", "volumeNamespace"):
        if getattr(source, field):
            errors.invalid_for_each(f"{path}.{field}", getattr(source, field), names.dns_label(getattr(source, field)))


def validate_driver(name: str, path: str, errors: FieldErrors) -> None:
    """Check the name of a CSI driver."""
    if not name:
        errors.required(path)
        return
    if len(name) > DRIVER_MAX:
        errors.too_long(path, DRIVER_MAX)
    errors.invalid_for_each(path, name, names.dns_subdomain(name.lower()))


def validate_caseless_driver(name: str, path: str, errors: FieldErrors) -> None:
    """Check the name of a driver, in the words of Kubernetes' generated validation."""
    if len(name) > DRIVER_MAX:
        errors.too_long(path, DRIVER_MAX, "character")
    errors.name(path, name, names.caseless_name)


def check_csi_volume(source: core.CSIPersistentVolumeSource, path: str, errors: FieldErrors) -> None:
    """Validate a PersistentVolume's CSI source, including its Secret references."""
    validate_driver(source.driver, f"{path}.driver", errors)
    if not source.volumeHandle:
        errors.required(f"{path}.volumeHandle")
    for field in ("controllerPublish", "controllerExpand", "nodePublish", "nodeExpand"):
        if source.HasField(f"{field}SecretRef"):
            ref = getattr(source, f"{field}SecretRef")
            for part, rule in (("name", names.dns_subdomain), ("namespace", names.dns_label)):
                at = f"{path}.{field}SecretRef.{part}"
                value = getattr(ref, part)
                if not value:
                    errors.required(at)
                else:
                    errors.invalid_for_each(at, value, rule(value))


CHECKS: dict[str, Check] = {
    "awsElasticBlockStore": _check_disk,
    "azureDisk": _check_azure_disk,
    "cinder": _check_secret_reference,
    "fc": _check_fibre_channel,
    "flexVolume": _check_flex_volume,
    "flocker": _check_flocker,
    "gcePersistentDisk": _check_disk,
    "gitRepo": _check_repository,
    "hostPath": _check_host_path,
    "iscsi": _check_iscsi,
    "local": _check_local,
    "nfs": _check_nfs,
    "quobyte": _check_quobyte,
    "storageos": _check_storageos,
}
