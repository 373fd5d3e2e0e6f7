"""Validation of CSIDrivers, CSINodes, CSIStorageCapacities, VolumeAttachments and VolumeAttributesClasses."""

from collections.abc import Mapping

from knarr.control.api import meta
from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.formats import quantity
from knarr.control.api.serialization.fields import enum_of
from knarr.control.api.validation import volume_sources
from knarr.control.api.validation.objectmeta import validate_selector
from knarr.control.api.validation.storage import validate_inline_volume
from knarr.protos.k8s import storage_v1_pb2 as storage

LIFECYCLES = enum_of(storage.CSIDriverSpec, "volumeLifecycleModes")
TOKEN_S_MIN, TOKEN_S_MAX = 600, 1 << 32
NODE_ID_MAX = 256
UPDATE_PERIOD_S_MIN = 10
PARAMETERS_MAX = 512
PARAMETERS_BYTES_MAX = 256 << 10
MESSAGE_BYTES_MAX = 1024
ONE_SOURCE = "must specify exactly one of inlineVolumeSpec and persistentVolumeName"


def validate_driver(driver: storage.CSIDriver, errors: FieldErrors) -> None:
    """Check the fsGroup policy, the lifecycle modes and the token requests."""
    spec = driver.spec
    errors.enum("spec", spec, "fsGroupPolicy")
    for mode in spec.volumeLifecycleModes:
        if mode not in LIFECYCLES:
            errors.not_supported("spec.volumeLifecycleModes", mode, LIFECYCLES, in_order=True)
    period_s = spec.nodeAllocatableUpdatePeriodSeconds
    if spec.HasField("nodeAllocatableUpdatePeriodSeconds") and period_s < UPDATE_PERIOD_S_MIN:
        errors.invalid(
            "spec.nodeAllocatableUpdatePeriodSeconds",
            period_s,
            f"must be greater than or equal to {UPDATE_PERIOD_S_MIN} seconds",
        )
    if spec.HasField("serviceAccountTokenInSecrets") and not spec.tokenRequests:
        message = "serviceAccountTokenInSecrets is set but no tokenRequests are specified"
        errors.invalid("spec.serviceAccountTokenInSecrets", spec.serviceAccountTokenInSecrets, message)
    audiences: set[str] = set()
    for index, request in enumerate(spec.tokenRequests):
        path = f"spec.tokenRequests[{index}]"
        if request.audience in audiences:
            errors.duplicate(f"{path}.audience", request.audience)
        audiences.add(request.audience)
        if request.HasField("expirationSeconds") and not TOKEN_S_MIN <= request.expirationSeconds <= TOKEN_S_MAX:
            bound = "less than 10 minutes" if request.expirationSeconds < TOKEN_S_MIN else "larger than 2^32 seconds"
            message = f"may not specify a duration {bound}"
            errors.invalid(f"{path}.expirationSeconds", request.expirationSeconds, message)


def validate_driver_update(new: storage.CSIDriver, old: storage.CSIDriver, errors: FieldErrors) -> None:
    """Forbid changes to ``attachRequired`` and ``volumeLifecycleModes``, because existing volumes rely on them."""
    errors.immutable("spec.attachRequired", new.spec.attachRequired, old.spec.attachRequired)
    modes = [*new.spec.volumeLifecycleModes]
    errors.immutable("spec.volumeLifecycleModes", modes, [*old.spec.volumeLifecycleModes])


def validate_node(node: storage.CSINode, errors: FieldErrors) -> None:
    """Validate the driver entries of a CSINode, and check that no driver is listed twice."""
    seen: set[str] = set()
    for index, driver in enumerate(node.spec.drivers):
        path = f"spec.drivers[{index}]"
        volume_sources.validate_driver(driver.name, f"{path}.name", errors)
        if driver.name in seen:
            errors.duplicate(f"{path}.name", driver.name)
        seen.add(driver.name)
        if not driver.nodeID:
            errors.required(f"{path}.nodeID")
        elif len(driver.nodeID) > NODE_ID_MAX:
            errors.invalid(f"{path}.nodeID", driver.nodeID, f"must be {NODE_ID_MAX} characters or less")
        errors.at_least(f"{path}.allocatable.count", driver.allocatable.count, 0)
        keys: set[str] = set()
        for key in driver.topologyKeys:
            errors.unique_name(path, key, names.qualified, keys)


def validate_node_update(new: storage.CSINode, old: storage.CSINode, errors: FieldErrors) -> None:
    """Check that existing CSINode driver entries change only in ``allocatable``. Entries may be added or removed."""
    before = {driver.name: driver for driver in old.spec.drivers}
    for driver in new.spec.drivers:
        if driver.name in before:
            allowed = meta.copy_of(before[driver.name])
            allowed.ClearField("allocatable")
            if driver.HasField("allocatable"):
                allowed.allocatable.CopyFrom(driver.allocatable)
            errors.immutable("spec.drivers", driver, allowed)


def validate_capacity(capacity: storage.CSIStorageCapacity, errors: FieldErrors) -> None:
    """Validate a CSIStorageCapacity's node selector, StorageClass name and capacity."""
    validate_selector(capacity.nodeTopology, "nodeTopology", errors)
    errors.invalid_for_each(
        "storageClassName", capacity.storageClassName, names.dns_subdomain(capacity.storageClassName)
    )
    if quantity.parse(capacity.capacity.string or "0") < 0:
        errors.invalid("capacity", capacity.capacity.string, "must be greater than or equal to 0")


def validate_capacity_update(
    new: storage.CSIStorageCapacity, old: storage.CSIStorageCapacity, errors: FieldErrors
) -> None:
    """Forbid changes to ``nodeTopology`` and ``storageClassName``."""
    for name in ("nodeTopology", "storageClassName"):
        errors.immutable(name, getattr(new, name), getattr(old, name))


def validate_attachment(attachment: storage.VolumeAttachment, errors: FieldErrors) -> None:
    """Validate a VolumeAttachment's attacher, source, node name and status."""
    spec = attachment.spec
    source = attachment.spec.source
    volume_sources.validate_caseless_driver(spec.attacher, "spec.attacher", errors)
    if source.HasField("persistentVolumeName") and source.HasField("inlineVolumeSpec"):
        errors.forbidden("spec.source", ONE_SOURCE)
    elif source.HasField("persistentVolumeName"):
        name = source.persistentVolumeName
        errors.invalid_for_each("spec.source.persistentVolumeName", name, names.dns_subdomain(name))
    elif source.HasField("inlineVolumeSpec"):
        validate_inline_volume(source.inlineVolumeSpec, "spec.source.inlineVolumeSpec", errors)
    else:
        errors.required("spec.source", ONE_SOURCE)
    errors.invalid_for_each("spec.nodeName", spec.nodeName, names.dns_subdomain(spec.nodeName))
    _validate_size(attachment.status.attachmentMetadata, "status.attachmentMetadata", errors)
    for name in ("attachError", "detachError"):
        if (code := getattr(attachment.status, name).errorCode) < 0:
            errors.invalid_for_each(f"status.{name}.errorCode", code, names.in_range(code, 0, 2**31 - 1))
        if len(getattr(attachment.status, name).message.encode()) > MESSAGE_BYTES_MAX:
            errors.too_long(f"status.{name}.message", MESSAGE_BYTES_MAX)


def validate_attachment_update(
    new: storage.VolumeAttachment, old: storage.VolumeAttachment, errors: FieldErrors
) -> None:
    """Forbid changes to a VolumeAttachment's spec, because the driver may already be acting on it."""
    errors.unchanged("spec", new.spec, old.spec)


def validate_attributes_class(class_: storage.VolumeAttributesClass, errors: FieldErrors) -> None:
    """Check the driver and the parameters. At least one parameter is required."""
    if not class_.driverName:
        errors.required("driverName")
    else:
        errors.invalid_for_each("driverName", class_.driverName, names.qualified(class_.driverName.lower()))
    if not class_.parameters:
        errors.required("parameters", "must contain at least one key/value pair")
    if len(class_.parameters) > PARAMETERS_MAX:
        errors.too_many("parameters", len(class_.parameters), PARAMETERS_MAX)
    _validate_size(class_.parameters, "parameters", errors)


def validate_attributes_class_update(
    new: storage.VolumeAttributesClass, old: storage.VolumeAttributesClass, errors: FieldErrors
) -> None:
    """Forbid changes to the driver name and parameters, because existing claims rely on them."""
    for name in ("driverName", "parameters"):
        if getattr(new, name) != getattr(old, name):
            errors.forbidden(name, f"updates to {name} are forbidden.")


def _validate_size(values: Mapping[str, str], path: str, errors: FieldErrors) -> None:
    if sum(len(key.encode()) + len(value.encode()) for key, value in values.items()) > PARAMETERS_BYTES_MAX:
        errors.too_long(path, PARAMETERS_BYTES_MAX)
