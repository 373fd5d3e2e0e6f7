"""Validation of persistent volumes and of storage classes."""

import posixpath

from control.api import meta
from control.api.validation import names
from control.api.validation.amounts import validate_positive
from control.api.validation.claims import VOLUME_MODES, validate_class, validate_modes
from control.api.validation.faults import NULL, Faults
from control.api.validation.placement import validate_node_selector
from control.api.validation.sources import check_csi_volume, validate_sources
from protos.k8s import core_v1_pb2 as core
from protos.k8s.storage_v1_pb2 import StorageClass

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
RECLAIM_POLICIES = ("Delete", "Recycle", "Retain")
BINDING_MODES = ("Immediate", "WaitForFirstConsumer")
PARAMETERS_MAX, PARAMETERS_BYTES_MAX = 512, 256 << 10


def validate_volume(volume: core.PersistentVolume, faults: Faults) -> None:
    """Check the access modes, capacity, reclaim policy, node affinity, source, classes and volume mode."""
    spec = volume.spec
    if not spec.accessModes:
        faults.required("spec.accessModes")
    validate_modes(spec.accessModes, "spec.accessModes", faults)
    _validate_capacity(spec, faults)
    policy = spec.persistentVolumeReclaimPolicy
    faults.one_of("spec.persistentVolumeReclaimPolicy", policy, RECLAIM_POLICIES, required=False)
    if spec.HasField("nodeAffinity"):
        if spec.nodeAffinity.HasField("required"):
            validate_node_selector(spec.nodeAffinity.required, "spec.nodeAffinity.required", faults)
        else:
            faults.required("spec.nodeAffinity.required", "must specify required node constraints")
    source = spec.persistentVolumeSource
    source_name = validate_sources(source, ORDER, "spec", faults, {"csi": check_csi_volume})
    if source_name == "local" and not spec.HasField("nodeAffinity"):
        faults.required("spec.nodeAffinity", "Local volume requires node affinity")
    if policy == "Recycle" and source.hostPath.path and posixpath.normpath(source.hostPath.path) == "/":
        faults.forbidden("spec.persistentVolumeReclaimPolicy", "may not be 'recycle' for a hostPath mount of '/'")
    validate_class(spec, "storageClassName", "spec", faults)
    if spec.HasField("volumeMode") and spec.volumeMode not in VOLUME_MODES:
        faults.not_supported("spec.volumeMode", spec.volumeMode, VOLUME_MODES)
    _validate_attributes(spec, faults)


def _validate_capacity(spec: core.PersistentVolumeSpec, faults: Faults) -> None:
    if not spec.capacity:
        faults.required("spec.capacity")
    if [*spec.capacity] != ["storage"]:
        capacity = {name: spec.capacity[name].string for name in sorted(spec.capacity)}
        faults.not_supported("spec.capacity", capacity or NULL, ["storage"])
    for name, amount in sorted(spec.capacity.items()):
        validate_positive(amount, f"spec.capacity[{name}]", faults)


def _validate_attributes(spec: core.PersistentVolumeSpec, faults: Faults) -> None:
    if not spec.HasField("volumeAttributesClassName"):
        return
    if not spec.volumeAttributesClassName:
        faults.required("spec.volumeAttributesClassName", "an empty string is disallowed")
    validate_class(spec, "volumeAttributesClassName", "spec", faults)
    if not spec.persistentVolumeSource.HasField("csi"):
        faults.required("spec.csi", "has to be specified when using volumeAttributesClassName")


def validate_volume_update(new: core.PersistentVolume, old: core.PersistentVolume, faults: Faults) -> None:
    """The source, volume mode and node affinity of a volume cannot change."""
    after, before = (meta.copy_of(volume.spec.persistentVolumeSource) for volume in (new, old))
    if before.HasField("csi") and not before.csi.HasField("controllerExpandSecretRef"):
        after.csi.ClearField("controllerExpandSecretRef")
    if not meta.equal(after, before):
        faults.forbidden("spec.persistentvolumesource", "spec.persistentvolumesource is immutable after creation")
    modes = [spec.volumeMode if spec.HasField("volumeMode") else NULL for spec in (new.spec, old.spec)]
    faults.immutable("volumeMode", *modes)
    if old.spec.HasField("nodeAffinity") and not meta.equal(new.spec.nodeAffinity, old.spec.nodeAffinity):
        faults.invalid("nodeAffinity", None, "field is immutable, except for updating from beta label to GA")


def validate_storage_class(storage_class: StorageClass, faults: Faults) -> None:
    """Check the provisioner, its parameters, the reclaim policy, the binding mode and the topologies."""
    if not storage_class.provisioner:
        faults.required("provisioner")
    else:
        provisioner = storage_class.provisioner.lower()
        faults.each_invalid("provisioner", provisioner, names.qualified(provisioner))
    parameters = storage_class.parameters
    if len(parameters) > PARAMETERS_MAX:
        faults.too_long("parameters", PARAMETERS_MAX)
    if "" in parameters:
        faults.invalid("parameters", "", "field can not be empty.")
    if sum(len(key.encode()) + len(value.encode()) for key, value in parameters.items()) > PARAMETERS_BYTES_MAX:
        faults.too_long("parameters", PARAMETERS_BYTES_MAX)
    faults.one_of("reclaimPolicy", storage_class.reclaimPolicy, ("Delete", "Retain"), required=False)
    if storage_class.volumeBindingMode not in BINDING_MODES:
        faults.not_supported("volumeBindingMode", storage_class.volumeBindingMode, BINDING_MODES)
    _validate_topologies(storage_class, faults)


def _validate_topologies(storage_class: StorageClass, faults: Faults) -> None:
    seen: list[dict[str, set[str]]] = []
    for index, term in enumerate(storage_class.allowedTopologies):
        path, labels = f"allowedTopologies[{index}].matchLabelExpressions", {}
        for number, requirement in enumerate(term.matchLabelExpressions):
            at = f"{path}[{number}]"
            if not requirement.values:
                faults.required(f"{at}.values")
            for position, value in enumerate(requirement.values):
                if value in requirement.values[:position]:
                    faults.duplicate(f"{at}.values[{position}]", value)
            faults.each_invalid(f"{at}.key", requirement.key, names.qualified(requirement.key))
            if requirement.key in labels:
                faults.duplicate(f"{at}.key", requirement.key)
            labels[requirement.key] = {*requirement.values}
        if labels in seen:
            faults.duplicate(path, "")
        seen.append(labels)


def validate_storage_class_update(new: StorageClass, old: StorageClass, faults: Faults) -> None:
    """The fields that control provisioning cannot change, because existing claims rely on them."""
    if dict(new.parameters) != dict(old.parameters):
        faults.invalid("parameters", dict(sorted(new.parameters.items())) or NULL, "field is immutable")
    for name in ("provisioner", "reclaimPolicy", "volumeBindingMode"):
        faults.immutable(name, getattr(new, name), getattr(old, name))
