"""Validation of persistent volumes and of storage classes."""

import posixpath

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api import meta
from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import NULL, FieldErrors
from knarr.control.api.serialization.fields import enum_of
from knarr.control.api.validation.claims import validate_class, validate_modes
from knarr.control.api.validation.placement import validate_node_selector
from knarr.control.api.validation.resources import validate_positive
from knarr.control.api.validation.volume_sources import check_csi_volume, validate_sources
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.storage_v1_pb2 import StorageClass

ORDER = [
    "hostPath",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "glusterfs",
    "flocker",
    "nfs",
    "rbd",
    "quobyte",
    "cephfs",
    "iscsi",
    "cinder",
    "fc",
    "flexVolume",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "scaleIO",
    "local",
    "storageos",
    "csi",
]
RECLAIM_POLICIES = enum_of(core.PersistentVolumeSpec, "persistentVolumeReclaimPolicy")
BINDING_MODES = enum_of(StorageClass, "volumeBindingMode")
PARAMETERS_MAX = 512
PARAMETERS_BYTES_MAX = 256 << 10


def validate_volume(volume: core.PersistentVolume, errors: FieldErrors) -> None:
    """Check the access modes, capacity, reclaim policy, node affinity, source, classes and volume mode."""
    spec = volume.spec
    if not spec.accessModes:
        errors.required("spec.accessModes")
    validate_modes(spec.accessModes, "spec.accessModes", errors)
    _validate_capacity(spec, errors)
    policy = spec.persistentVolumeReclaimPolicy
    errors.one_of("spec.persistentVolumeReclaimPolicy", policy, RECLAIM_POLICIES, required=False)
    if spec.HasField("nodeAffinity"):
        if spec.nodeAffinity.HasField("required"):
            validate_node_selector(spec.nodeAffinity.required, "spec.nodeAffinity.required", errors)
        else:
            errors.required("spec.nodeAffinity.required", "must specify required node constraints")
    source = spec.persistentVolumeSource
    source_name = validate_sources(source, ORDER, "spec", errors, {"csi": check_csi_volume})
    if source_name == "local" and not spec.HasField("nodeAffinity"):
        errors.required("spec.nodeAffinity", "Local volume requires node affinity")
    if policy == "Recycle" and source.hostPath.path and posixpath.normpath(source.hostPath.path) == "/":
        errors.forbidden("spec.persistentVolumeReclaimPolicy", "may not be 'recycle' for a hostPath mount of '/'")
    validate_class(spec, "storageClassName", "spec", errors)
    errors.enum("spec", spec, "volumeMode")
    _validate_attributes(spec, errors)


def validate_inline_volume(spec: core.PersistentVolumeSpec, path: str, errors: FieldErrors) -> None:
    """Validate the ``inlineVolumeSpec`` of a VolumeAttachment."""
    context = "in the context of inline volumes"
    for field, _ in spec.ListFields():
        if field.name in ("claimRef", "capacity", "nodeAffinity", "storageClassName"):
            errors.forbidden(f"{path}.{field.name}", f"may not be specified {context}")
    if not spec.persistentVolumeSource.HasField("csi"):
        errors.required(f"{path}.csi", f"has to be specified {context}")
    if not spec.accessModes:
        errors.required(f"{path}.accessModes")
    validate_modes(spec.accessModes, f"{path}.accessModes", errors)
    if spec.persistentVolumeReclaimPolicy not in ("", "Retain"):
        errors.forbidden(f"{path}.persistentVolumeReclaimPolicy", f"may only be Retain {context}")
    if spec.HasField("volumeMode") and spec.volumeMode != "Filesystem":
        errors.forbidden(f"{path}.volumeMode", f"may not specify volumeMode other than Filesystem {context}")
    validate_sources(spec.persistentVolumeSource, ORDER, path, errors, {"csi": check_csi_volume})


def _validate_capacity(spec: core.PersistentVolumeSpec, errors: FieldErrors) -> None:
    if not spec.capacity:
        errors.required("spec.capacity")
    if [*spec.capacity] != ["storage"]:
        capacity = {name: spec.capacity[name].string for name in sorted(spec.capacity)}
        errors.not_supported("spec.capacity", capacity or NULL, ["storage"])
    for name, amount in sorted(spec.capacity.items()):
        validate_positive(amount, f"spec.capacity[{name}]", errors)


def _validate_attributes(spec: core.PersistentVolumeSpec, errors: FieldErrors) -> None:
    if spec.HasField("volumeAttributesClassName"):
        name = spec.volumeAttributesClassName
        errors.name("spec.volumeAttributesClassName", name, names.dns_subdomain, "an empty string is disallowed")
        if not spec.persistentVolumeSource.HasField("csi"):
            errors.required("spec.csi", "has to be specified when using volumeAttributesClassName")


def validate_volume_update(new: core.PersistentVolume, old: core.PersistentVolume, errors: FieldErrors) -> None:
    """Forbid changes to a PersistentVolume's source, volume mode and existing node affinity."""
    after, before = (meta.copy_of(volume.spec.persistentVolumeSource) for volume in (new, old))
    if before.HasField("csi") and not before.csi.HasField("controllerExpandSecretRef"):
        after.csi.ClearField("controllerExpandSecretRef")
    if not meta.equal(after, before):
        errors.forbidden("spec.persistentvolumesource", "spec.persistentvolumesource is immutable after creation")
    modes = [spec.volumeMode if spec.HasField("volumeMode") else NULL for spec in (new.spec, old.spec)]
    errors.immutable("volumeMode", *modes)
    if old.spec.HasField("volumeAttributesClassName") and not new.spec.HasField("volumeAttributesClassName"):
        errors.forbidden("spec.volumeAttributesClassName", "update from non-nil value to nil is forbidden")
    if old.spec.HasField("nodeAffinity") and not meta.equal(new.spec.nodeAffinity, old.spec.nodeAffinity):
        value = None if new.spec.HasField("nodeAffinity") else NULL
        errors.invalid("nodeAffinity", value, "field is immutable, except for updating from beta label to GA")


def validate_storage_class(storage_class: StorageClass, errors: FieldErrors) -> None:
    """Check the provisioner, its parameters, the reclaim policy, the binding mode and the topologies."""
    if not storage_class.provisioner:
        errors.required("provisioner")
    else:
        provisioner = storage_class.provisioner.lower()
        errors.invalid_for_each("provisioner", provisioner, names.qualified(provisioner))
    parameters = storage_class.parameters
    if len(parameters) > PARAMETERS_MAX:
        errors.too_long("parameters", PARAMETERS_MAX)
    if "" in parameters:
        errors.invalid("parameters", "", "field can not be empty.")
    if sum(len(key.encode()) + len(value.encode()) for key, value in parameters.items()) > PARAMETERS_BYTES_MAX:
        errors.too_long("parameters", PARAMETERS_BYTES_MAX)
    errors.one_of("reclaimPolicy", storage_class.reclaimPolicy, ("Delete", "Retain"), required=False)
    if storage_class.volumeBindingMode not in BINDING_MODES:
        errors.not_supported("volumeBindingMode", storage_class.volumeBindingMode, BINDING_MODES)
    _validate_topologies(storage_class, errors)


def _validate_topologies(storage_class: StorageClass, errors: FieldErrors) -> None:
    seen: list[dict[str, set[str]]] = []
    for index, term in enumerate(storage_class.allowedTopologies):
        path = f"allowedTopologies[{index}].matchLabelExpressions"
        labels = {}
        for number, requirement in enumerate(term.matchLabelExpressions):
            at = f"{path}[{number}]"
            if not requirement.values:
                errors.required(f"{at}.values")
            for position, value in enumerate(requirement.values):
                check_budget(position)
                if value in requirement.values[:position]:
                    errors.duplicate(f"{at}.values[{position}]", value)
            errors.invalid_for_each(f"{at}.key", requirement.key, names.qualified(requirement.key))
            if requirement.key in labels:
                errors.duplicate(f"{at}.key", requirement.key)
            labels[requirement.key] = {*requirement.values}
        if not labels or labels in seen:
            errors.duplicate(path, "")
        seen.append(labels)


def validate_storage_class_update(new: StorageClass, old: StorageClass, errors: FieldErrors) -> None:
    """Forbid changes to a StorageClass's provisioning settings, because existing claims rely on them."""
    errors.unchanged("parameters", dict(new.parameters), dict(old.parameters))
    for name in ("provisioner", "reclaimPolicy", "volumeBindingMode"):
        errors.unchanged(name, getattr(new, name), getattr(old, name))
