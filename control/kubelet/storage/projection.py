"""Computes the files of ConfigMap, Secret, downward API and projected volumes.

The error messages match Kubernetes' ``FailedMount`` events. This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import PurePosixPath
from posixpath import normpath

from knarr.control.api.pods.references import containers_of
from knarr.control.kubelet.decisions.env import ConfigError, Sources, field_value, resource_value
from knarr.control.kubelet.decisions.keep_id import may_be_mapped
from knarr.control.kubelet.storage.csi.ownership import group_of
from knarr.protos.k8s import core_v1_pb2 as core

DEFAULT_MODE = 0o644
MISSING_CONFIG_KEY = "configmap references non-existent config key"
MISSING_SECRET_KEY = "references non-existent secret key"

AnyContainer = core.Container | core.EphemeralContainerCommon


@dataclass(frozen=True)
class File:
    """One file of a volume."""

    path: str
    content: bytes = field(repr=False)
    mode: int
    owner: int = -1
    """The user ID of the file's owner, or -1 for root."""


def files_of(pod: core.Pod, volume: core.Volume, sources: Sources) -> list[File] | None:
    """Return the files of a configMap, secret, downwardAPI or projected volume, or None for other volume types.

    Raises ConfigError.
    """
    source = volume.volumeSource
    if source.HasField("configMap"):
        ref = source.configMap
        data = _config_map(ref.localObjectReference.name, ref.optional, sources)
        return _select_files(data, ref.items, _mode(ref), MISSING_CONFIG_KEY, ref.optional)
    if source.HasField("secret"):
        secret_ref = source.secret
        secret_data = _secret(secret_ref.secretName, secret_ref.optional, sources)
        return _select_files(secret_data, secret_ref.items, _mode(secret_ref), MISSING_SECRET_KEY, secret_ref.optional)
    if source.HasField("downwardAPI"):
        return _downward(pod, source.downwardAPI.items, _mode(source.downwardAPI), sources)
    if source.HasField("projected"):
        return _projected_files(pod, source.projected, sources)
    return None


def _mode(
    source: core.ConfigMapVolumeSource
    | core.SecretVolumeSource
    | core.DownwardAPIVolumeSource
    | core.ProjectedVolumeSource,
) -> int:
    return int(source.defaultMode) if source.HasField("defaultMode") else DEFAULT_MODE


def _config_map(name: str, optional: bool, sources: Sources) -> dict[str, bytes]:
    config_map = sources.config_maps.get(name)
    if config_map is None:
        if optional:
            return {}
        raise ConfigError(f'configmap "{name}" not found')
    return {**{key: text.encode() for key, text in config_map.data.items()}, **config_map.binaryData}


def _secret(name: str, optional: bool, sources: Sources) -> dict[str, bytes]:
    secret = sources.secrets.get(name)
    if secret is None:
        if optional:
            return {}
        raise ConfigError(f'secret "{name}" not found')
    return dict(secret.data)


def _select_files(
    data: Mapping[str, bytes], items: Iterable[core.KeyToPath], mode: int, if_missing: str, optional: bool
) -> list[File]:
    selected = list(items)
    if not selected:
        return [File(key, content, mode) for key, content in sorted(data.items())]
    files = []
    for item in selected:
        if item.key in data:
            path = _require_relative(item.path)
            item_mode = item.mode if item.HasField("mode") else mode
            files.append(File(path, data[item.key], item_mode))
        elif not optional:
            raise ConfigError(f"{if_missing}: {item.key}")
    return files


def _require_relative(path: str) -> str:
    if path.startswith("/") or ".." in path.split("/"):
        raise ConfigError(f"volume path {path} must be relative and stay inside the volume")
    return str(PurePosixPath(path))


def _downward(pod: core.Pod, items: Iterable[core.DownwardAPIVolumeFile], mode: int, sources: Sources) -> list[File]:
    files = []
    for item in items:
        if item.HasField("fieldRef"):
            text = field_value(pod, item.fieldRef.fieldPath, sources)
        else:
            text = resource_value(pod, pod.spec.containers[0], item.resourceFieldRef, sources.allocatable)
        path = _require_relative(item.path)
        item_mode = item.mode if item.HasField("mode") else mode
        files.append(File(path, text.encode(), item_mode))
    return files


def _projected_files(pod: core.Pod, projected: core.ProjectedVolumeSource, sources: Sources) -> list[File]:
    mode = _mode(projected)
    files: list[File] = []
    for index, source in enumerate(projected.sources):
        if source.HasField("configMap"):
            name = source.configMap.localObjectReference.name
            optional = source.configMap.optional
            files += _select_files(
                _config_map(name, optional, sources), source.configMap.items, mode, MISSING_CONFIG_KEY, optional
            )
        elif source.HasField("secret"):
            name = source.secret.localObjectReference.name
            optional = source.secret.optional
            files += _select_files(
                _secret(name, optional, sources), source.secret.items, mode, MISSING_SECRET_KEY, optional
            )
        elif source.HasField("downwardAPI"):
            files += _downward(pod, source.downwardAPI.items, mode, sources)
        elif source.HasField("serviceAccountToken"):
            token = source.serviceAccountToken
            content = sources.tokens[token.audience, token.expirationSeconds].encode()
            files.append(_private_file(pod, token.path, content, mode, sources))
        elif source.HasField("clusterTrustBundle"):
            files.append(
                _private_file(pod, source.clusterTrustBundle.path, sources.trust_bundles[index], mode, sources)
            )
        elif source.HasField("podCertificate"):
            credential = sources.credentials[index]
            contents = (
                (source.podCertificate.credentialBundlePath, credential.key + credential.chain),
                (source.podCertificate.keyPath, credential.key),
                (source.podCertificate.certificateChainPath, credential.chain),
            )
            files += [_private_file(pod, path, content, mode, sources) for path, content in contents if path]
        elif source.ListFields():
            kind = source.ListFields()[0][0].name
            raise ConfigError(f"projected volume source {kind} is not supported by this kubelet")
    return files


def _private_file(pod: core.Pod, path: str, content: bytes, mode: int, sources: Sources) -> File:
    """Return a file that only the pod's user or fsGroup can read. If the pod sets neither, the file gets ``mode``."""
    # Leave the file's owner unchanged if the node's keep-id mode may map the pod's user to a different ID.
    user = -1 if sources.keeps_id and may_be_mapped(pod) else _user(pod)
    is_private = user >= 0 or group_of(pod) is not None
    return File(_require_relative(path), content, 0o600 if is_private else mode, user)


def _user(pod: core.Pod) -> int:
    """Return the ``runAsUser`` that all of the pod's containers share, or -1 if there is no common value."""
    shared = pod.spec.securityContext
    default = shared.runAsUser if shared.HasField("runAsUser") else -1
    contexts = (spec.securityContext for spec in (*pod.spec.initContainers, *pod.spec.containers))
    users = {own.runAsUser if own.HasField("runAsUser") else default for own in contexts}
    return users.pop() if len(users) == 1 else -1


def objects_of_variables(specs: Iterable[AnyContainer]) -> tuple[set[str], set[str]]:
    """Return the names of the ConfigMaps and Secrets that the containers' environment variables refer to."""
    maps: set[str] = set()
    secrets: set[str] = set()
    for spec in specs:
        for source in spec.envFrom:
            maps.add(source.configMapRef.localObjectReference.name)
            secrets.add(source.secretRef.localObjectReference.name)
        for variable in spec.env:
            maps.add(variable.valueFrom.configMapKeyRef.localObjectReference.name)
            secrets.add(variable.valueFrom.secretKeyRef.localObjectReference.name)
    return maps - {""}, secrets - {""}


def objects_of_volumes(volumes: Iterable[core.Volume]) -> tuple[set[str], set[str]]:
    """Return the names of the ConfigMaps and Secrets that the volumes refer to."""
    maps: set[str] = set()
    secrets: set[str] = set()
    for volume in volumes:
        maps.add(volume.volumeSource.configMap.localObjectReference.name)
        secrets.add(volume.volumeSource.secret.secretName)
        for projection in volume.volumeSource.projected.sources:
            maps.add(projection.configMap.localObjectReference.name)
            secrets.add(projection.secret.localObjectReference.name)
    return maps - {""}, secrets - {""}


def used_volumes(pod: core.Pod, specs: Iterable[AnyContainer]) -> list[core.Volume]:
    """Return the volumes that the containers use, except for image volumes, which the runtime mounts."""
    names: set[str] = set()
    for spec in specs:
        names.update(mount.name for mount in spec.volumeMounts)
        names.update(device.name for device in spec.volumeDevices)
        names.update(variable.valueFrom.fileKeyRef.volumeName for variable in spec.env)
    return [volume for volume in pod.spec.volumes if volume.name in names and not volume.volumeSource.HasField("image")]


def nested_mount_points(pod: core.Pod, name: str) -> set[PurePosixPath]:
    """The directories in the volume ``name`` on which a container mounts another volume.

    The runtime cannot create them, because it mounts the outer volume read-only first.
    """
    points = set()
    for spec in containers_of(pod.spec):
        targets = [(mount.name, _absolute(mount.mountPath)) for mount in spec.volumeMounts]
        for outer in (target for volume, target in targets if volume == name):
            below = {target for _, target in targets if outer in target.parents}
            points |= {target.relative_to(outer) for target in below if below.isdisjoint(target.parents)}
    return {point for point in points if not point.parts[0].startswith("..")}  # such names belong to the writer


def _absolute(path: str) -> PurePosixPath:
    """Return a container path in absolute, normalized form."""
    return PurePosixPath(normpath("/" + path.lstrip("/")))
