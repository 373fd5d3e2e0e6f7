"""Validation of a container's volume mounts and raw block devices."""

from collections.abc import Mapping

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.serialization.fields import enum_of
from knarr.protos.k8s import core_v1_pb2 as core

PROPAGATIONS = enum_of(core.VolumeMount, "mountPropagation")
READ_ONLY = enum_of(core.VolumeMount, "recursiveReadOnly")


def validate_mounts(
    container: core.Container, path: str, volumes: Mapping[str, core.VolumeSource], errors: FieldErrors
) -> None:
    """Validate a container's volumeMounts. Each mount needs a unique path and must refer to a volume of the pod."""
    seen: set[str] = set()
    devices = {device.name: device.devicePath for device in container.volumeDevices}
    for index, mount in enumerate(container.volumeMounts):
        at = f"{path}[{index}]"
        if not mount.name:
            errors.required(f"{at}.name")
        if mount.name not in volumes:
            errors.not_found(f"{at}.name", mount.name)
        if not mount.mountPath:
            errors.required(f"{at}.mountPath")
        if mount.mountPath in seen:
            errors.invalid(f"{at}.mountPath", mount.mountPath, "must be unique")
        seen.add(mount.mountPath)
        if mount.name in devices:
            errors.invalid(f"{at}.name", mount.name, "must not already exist in volumeDevices")
        if mount.mountPath in devices.values():
            errors.invalid(f"{at}.mountPath", mount.mountPath, "must not already exist as a path in volumeDevices")
        _validate_sub_path(mount, path, at, errors)
        _validate_propagation(mount, container, path, errors)


def _validate_sub_path(mount: core.VolumeMount, path: str, at: str, errors: FieldErrors) -> None:
    errors.invalid_for_each(f"{path}.subPath", mount.subPath, names.relative_path(mount.subPath))
    if mount.subPath and mount.subPathExpr:
        errors.invalid(f"{at}.subPathExpr", mount.subPathExpr, "subPathExpr and subPath are mutually exclusive")
    errors.invalid_for_each(f"{path}.subPathExpr", mount.subPathExpr, names.relative_path(mount.subPathExpr))


def _validate_propagation(mount: core.VolumeMount, container: core.Container, path: str, errors: FieldErrors) -> None:
    propagation = mount.mountPropagation
    read_only = mount.recursiveReadOnly
    at = f"{path}.recursiveReadOnly"
    if mount.HasField("mountPropagation") and propagation not in PROPAGATIONS:
        errors.not_supported(f"{path}.mountPropagation", propagation, PROPAGATIONS)
    if propagation == "Bidirectional" and not container.securityContext.privileged:
        detail = "Bidirectional mount propagation is available only to privileged containers"
        errors.forbidden(f"{path}.mountPropagation", detail)
    if mount.HasField("recursiveReadOnly") and read_only not in READ_ONLY:
        errors.not_supported(at, read_only, READ_ONLY)
    elif read_only not in ("", "Disabled"):
        if not mount.readOnly:
            errors.forbidden(at, "may only be specified when readOnly is true")
        if mount.HasField("mountPropagation") and propagation != "None":
            errors.forbidden(at, "may only be specified when mountPropagation is None or not specified")


def validate_devices(
    container: core.Container, path: str, volumes: Mapping[str, core.VolumeSource], errors: FieldErrors
) -> None:
    """Validate a container's volumeDevices. Each device needs a unique path and must refer to a PVC-backed volume."""
    seen_names: set[str] = set()
    seen_paths: set[str] = set()
    mounts = {mount.name: mount.mountPath for mount in container.volumeMounts}
    for index, device in enumerate(container.volumeDevices):
        name = device.name
        at_name = f"{path}[{index}].name"
        at_path = f"{path}[{index}].devicePath"
        if not name:
            errors.required(at_name)
        if name in seen_names:
            errors.invalid(at_name, name, "must be unique")
        if name not in volumes:
            errors.not_found(at_name, name)
        elif not volumes[name].HasField("persistentVolumeClaim") and not volumes[name].HasField("ephemeral"):
            detail = "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode"
            errors.invalid(at_name, name, detail)
        if not device.devicePath:
            errors.required(at_path)
        if device.devicePath in seen_paths:
            errors.invalid(at_path, device.devicePath, "must be unique")
        if names.no_backsteps(device.devicePath):
            errors.invalid(at_path, device.devicePath, "can not contain backsteps ('..')")
        else:
            seen_paths.add(device.devicePath)
        if name in mounts:
            errors.invalid(at_name, name, "must not already exist in volumeMounts")
        if device.devicePath in mounts.values():
            errors.invalid(at_path, device.devicePath, "must not already exist as a path in volumeMounts")
        seen_names.add(name)
