"""Find the objects, such as Secrets, that a node must read to run a pod or mount a PersistentVolume.

This module is pure (it does no I/O).
"""

from collections.abc import Iterator

from knarr.control.api.pods import devices
from knarr.control.api.storage import claims
from knarr.protos.k8s import core_v1_pb2 as core

Reference = tuple[str, str]
"""A reference to an object in the pod's namespace, such as ``("secrets", "db-password")``."""

WITH_SECRET = ("iscsi", "rbd", "flexVolume", "cinder", "cephfs", "scaleIO", "storageos")
"""The volume types that have a ``secretRef`` field."""


def containers_of(spec: core.PodSpec) -> list[core.Container | core.EphemeralContainerCommon]:
    """The init containers, the containers and the ephemeral containers."""
    ephemeral = (container.ephemeralContainerCommon for container in spec.ephemeralContainers)
    return [*spec.initContainers, *spec.containers, *ephemeral]


def of_pod(pod: core.Pod) -> set[Reference]:
    """The service account, secrets, config maps and claims that a pod references."""
    spec = pod.spec
    references = {
        ("serviceaccounts", spec.serviceAccountName),
        ("resourceclaims", pod.status.extendedResourceClaimStatus.resourceClaimName),
        *(("resourceclaims", name) for name in devices.claim_names(pod).values()),
        *(("persistentvolumeclaims", name) for name in claims.used_by(pod)),
        *(("secrets", secret.name) for secret in spec.imagePullSecrets),
        *(reference for container in containers_of(spec) for reference in _of_environment(container)),
        *(reference for volume in spec.volumes for reference in _of_volume(volume)),
    }
    return {(plural, name) for plural, name in references if name}


def _of_environment(container: core.Container | core.EphemeralContainerCommon) -> Iterator[Reference]:
    for source in container.envFrom:
        yield "secrets", source.secretRef.localObjectReference.name
        yield "configmaps", source.configMapRef.localObjectReference.name
    for variable in container.env:
        if variable.HasField("valueFrom"):
            yield "secrets", variable.valueFrom.secretKeyRef.localObjectReference.name
            yield "configmaps", variable.valueFrom.configMapKeyRef.localObjectReference.name


def _of_volume(volume: core.Volume) -> Iterator[Reference]:
    source = volume.volumeSource
    yield "configmaps", source.configMap.localObjectReference.name
    for name in (source.secret.secretName, source.azureFile.secretName, source.csi.nodePublishSecretRef.name):
        yield "secrets", name
    for field in WITH_SECRET:
        yield "secrets", getattr(source, field).secretRef.name
    for part in source.projected.sources:
        yield "secrets", part.secret.localObjectReference.name
        yield "configmaps", part.configMap.localObjectReference.name


def secrets_of(volume: core.PersistentVolume) -> set[tuple[str, str]]:
    """Namespace and name of the secrets that a node needs to mount a volume. CSI controller secrets are excluded."""
    source = volume.spec.persistentVolumeSource
    default_namespace = volume.spec.claimRef.namespace
    secrets = [source.csi.nodeStageSecretRef, source.csi.nodePublishSecretRef, source.csi.nodeExpandSecretRef]
    secrets += [getattr(source, field).secretRef for field in WITH_SECRET]
    references = {(secret.namespace, secret.name) for secret in secrets}
    references.add((source.azureFile.secretNamespace, source.azureFile.secretName))
    return {(namespace or default_namespace, name) for namespace, name in references if name}
