"""Validation of a pod's volumes. Source: the Pod API reference."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.serialization.fields import enum_of
from knarr.control.api.validation.claims import validate_claim_template
from knarr.control.api.validation.references import IN_VOLUMES, validate_field_ref, validate_resource_ref
from knarr.control.api.validation.signers import CERTIFICATE_PATHS, validate_bundle_source, validate_certificate_source
from knarr.control.api.validation.volume_sources import Check, validate_driver, validate_sources
from knarr.protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from google.protobuf.message import Message

ORDER = [
    "emptyDir",
    "hostPath",
    "gitRepo",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "secret",
    "nfs",
    "iscsi",
    "glusterfs",
    "flocker",
    "persistentVolumeClaim",
    "rbd",
    "cinder",
    "cephfs",
    "quobyte",
    "downwardAPI",
    "fc",
    "flexVolume",
    "configMap",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "storageos",
    "projected",
    "scaleIO",
    "csi",
    "ephemeral",
    "image",
]
MODE_MAX = 0o777
TOKEN_S_MIN, TOKEN_S_MAX = 600, 2**32
PULL_POLICIES = enum_of(core.Container, "imagePullPolicy")


def validate_volumes(
    volumes: Sequence[core.Volume], path: str, errors: FieldErrors, pod_name: str = ""
) -> dict[str, core.VolumeSource]:
    """Validate a pod's volumes, and return the sources of the valid volumes by name.

    ``pod_name``, if given, is used to check the PVC names that ephemeral volumes will get.
    """
    valid: dict[str, core.VolumeSource] = {}
    created = {f"{pod_name}-{volume.name}" for volume in volumes if volume.volumeSource.HasField("ephemeral")}
    for index, volume in enumerate(volumes):
        at = f"{path}[{index}]"
        before = len(errors.causes)
        source = volume.volumeSource
        source_name = validate_sources(source, ORDER, at, errors, CHECKS)
        if source_name == "image" and not source.image.reference:
            errors.required(f"{at}.image.reference")
        if source.HasField("ephemeral") and pod_name and volume.name:
            claim = f"{pod_name}-{volume.name}"
            messages = [f'PVC name "{claim}": {problem}' for problem in names.dns_subdomain(claim)]
            errors.invalid_for_each(f"{at}.name", volume.name, messages)
        errors.unique_name(f"{at}.name", volume.name, names.dns_label, {*valid})
        if len(errors.causes) == before:
            valid[volume.name] = source
        if pod_name and source.persistentVolumeClaim.claimName in created:
            messages = ["must not reference a PVC that gets created for an ephemeral volume"]
            errors.invalid_for_each(
                f"{at}.persistentVolumeClaim.claimName", source.persistentVolumeClaim.claimName, messages
            )
    return valid


def _check_empty_dir(source: core.EmptyDirVolumeSource, path: str, errors: FieldErrors) -> None:
    if source.sizeLimit.string.startswith("-"):
        errors.forbidden(f"{path}.sizeLimit", "SizeLimit field must be a valid resource quantity")


def _check_secret(source: core.SecretVolumeSource, path: str, errors: FieldErrors) -> None:
    if not source.secretName:
        errors.required(f"{path}.secretName")
    _validate_mode(source, "defaultMode", path, errors)
    _validate_items(source.items, path, errors)


def _check_config_map(source: core.ConfigMapVolumeSource, path: str, errors: FieldErrors) -> None:
    if not source.localObjectReference.name:
        errors.required(f"{path}.name")
    _validate_mode(source, "defaultMode", path, errors)
    _validate_items(source.items, path, errors)


def _check_downward(source: core.DownwardAPIVolumeSource, path: str, errors: FieldErrors) -> None:
    _validate_mode(source, "defaultMode", path, errors)
    for file in source.items:
        _validate_downward(file, path, errors)


def _check_driver(source: core.CSIVolumeSource, path: str, errors: FieldErrors) -> None:
    validate_driver(source.driver, f"{path}.driver", errors)
    if source.HasField("nodePublishSecretRef"):
        name = source.nodePublishSecretRef.name
        if not name:
            errors.required(f"{path}.nodePublishSecretRef.name")
        else:
            errors.invalid_for_each(f"{path}.name", name, names.dns_subdomain(name))


def _check_ephemeral(source: core.EphemeralVolumeSource, path: str, errors: FieldErrors) -> None:
    if not source.HasField("volumeClaimTemplate"):
        errors.required(f"{path}.volumeClaimTemplate")
    else:
        validate_claim_template(source.volumeClaimTemplate, f"{path}.volumeClaimTemplate", errors)


def _check_image(source: core.ImageVolumeSource, path: str, errors: FieldErrors) -> None:
    errors.one_of(f"{path}.pullPolicy", source.pullPolicy, PULL_POLICIES)


# -- files -------------------------------------------------------------------------------------------------------


def _validate_items(items: Sequence[core.KeyToPath], path: str, errors: FieldErrors) -> None:
    for index, item in enumerate(items):
        at = f"{path}.items[{index}]"
        if not item.key:
            errors.required(f"{at}.key")
        _validate_path(item.path, at, errors)
        _validate_mode(item, "mode", at, errors)


def _validate_path(text: str, path: str, errors: FieldErrors) -> None:
    if not text:
        errors.required(f"{path}.path")
    errors.invalid_for_each(f"{path}.path", text, names.file_path(text))


def _validate_mode(source: Message, name: str, path: str, errors: FieldErrors) -> None:
    if source.HasField(name) and not 0 <= getattr(source, name) <= MODE_MAX:
        message = "must be a number between 0 and 0777 (octal), both inclusive"
        errors.invalid(f"{path}.{name}", getattr(source, name), message)


def _validate_downward(file: core.DownwardAPIVolumeFile, path: str, errors: FieldErrors) -> None:
    _validate_path(file.path, path, errors)
    if file.HasField("fieldRef"):
        validate_field_ref(file.fieldRef, f"{path}.fieldRef", IN_VOLUMES, errors)
        if file.HasField("resourceFieldRef"):
            errors.invalid(path, "resource", "fieldRef and resourceFieldRef can not be specified simultaneously")
    elif file.HasField("resourceFieldRef"):
        validate_resource_ref(file.resourceFieldRef, f"{path}.resourceFieldRef", errors, needs_container=True)
    else:
        errors.required(path, "one of fieldRef and resourceFieldRef is required")
    _validate_mode(file, "mode", path, errors)


# -- projected volumes -------------------------------------------------------------------------------------------


def _check_projected(source: core.ProjectedVolumeSource, path: str, errors: FieldErrors) -> None:
    _validate_mode(source, "defaultMode", path, errors)
    paths: set[str] = set()
    for index, projection in enumerate(source.sources):
        _validate_projection(projection, f"{path}.sources[{index}]", path, paths, errors)


def _validate_projection(
    projection: core.VolumeProjection, path: str, volume: str, paths: set[str], errors: FieldErrors
) -> None:
    """Validate one source of a projected volume.

    ``volume`` is the volume's field path. ``paths`` collects file paths in order to detect duplicates.
    """
    for name in ("secret", "configMap"):
        if projection.HasField(name):
            source = getattr(projection, name)
            if not source.localObjectReference.name:
                errors.required(f"{path}.{name}.name")
            _validate_items(source.items, f"{path}.{name}", errors)
            for item in source.items:
                _check_unique_path(item.path, source.localObjectReference.name, volume, paths, errors)
    for file in projection.downwardAPI.items:
        _validate_downward(file, f"{path}.downwardAPI", errors)
        _check_unique_path(file.path, file.path, volume, paths, errors)
    if projection.HasField("serviceAccountToken"):
        _validate_token(projection.serviceAccountToken, path, volume, errors)
    if projection.HasField("clusterTrustBundle"):
        bundle = projection.clusterTrustBundle
        validate_bundle_source(bundle, f"{path}.clusterTrustBundle", errors)
        _validate_path(bundle.path, f"{path}.clusterTrustBundle", errors)
        _check_unique_path(bundle.path, bundle.path, volume, paths, errors)
    if projection.HasField("podCertificate"):
        validate_certificate_source(projection.podCertificate, f"{path}.podCertificate", errors)
        for text in (getattr(projection.podCertificate, name) for name in CERTIFICATE_PATHS):
            _check_unique_path(text, text, volume, paths, errors)
    if len(projection.ListFields()) > 1:
        errors.forbidden(path, "may not specify more than 1 volume type per source")


def _check_unique_path(path: str, value: str, volume: str, paths: set[str], errors: FieldErrors) -> None:
    """Record the path of a file, and report it if it is a duplicate."""
    if path and path in paths:
        errors.invalid(volume, value, "conflicting duplicate paths")
    paths.add(path)


def _validate_token(token: core.ServiceAccountTokenProjection, path: str, volume: str, errors: FieldErrors) -> None:
    at = f"{path}.serviceAccountToken.expirationSeconds"
    if token.expirationSeconds < TOKEN_S_MIN:
        errors.invalid(at, token.expirationSeconds, "may not specify a duration less than 10 minutes")
    if token.expirationSeconds > TOKEN_S_MAX:
        errors.invalid(at, token.expirationSeconds, "may not specify a duration larger than 2^32 seconds")
    if not token.path:
        errors.required(f"{volume}.path")
    else:
        errors.invalid_for_each(f"{volume}.path", token.path, names.file_path(token.path))


CHECKS: dict[str, Check] = {
    "configMap": _check_config_map,
    "csi": _check_driver,
    "downwardAPI": _check_downward,
    "emptyDir": _check_empty_dir,
    "ephemeral": _check_ephemeral,
    "image": _check_image,
    "projected": _check_projected,
    "secret": _check_secret,
}
