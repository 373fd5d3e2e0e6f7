"""Run a pod as a service account, and mount the account's token, with which its containers can call the API.

Source: Kubernetes' reference "Managing Service Accounts", the ServiceAccount admission controller.

This module is pure (it does no I/O).
"""

from functools import cache
from typing import Any

from knarr.protos.k8s import core_v1_pb2 as core

DEFAULT, ROOT_CA, CA_KEY = "default", "kube-root-ca.crt", "ca.crt"
"""The names of the default service account, the root CA ConfigMap, and the certificate's key in that ConfigMap."""

MOUNT_PATH = "/var/run/secrets/kubernetes.io/serviceaccount"
VOLUME_PREFIX = "kube-api-access-"
TOKEN_LIFETIME_S = 3607
"""Lifetime of a mounted token in seconds. The unusual value distinguishes these tokens from others."""


def assign_service_account(pod: core.Pod, account: core.ServiceAccount, volume: str) -> None:
    """Make ``pod`` run as ``account``, and mount the account's token in its containers.

    ``volume`` is the name to use if a token volume has to be added. The pod or the account can disable the mount with
    ``automountServiceAccountToken``, and the pod's setting takes precedence.
    """
    spec = pod.spec
    spec.serviceAccountName = spec.serviceAccount = account.metadata.name
    if not spec.imagePullSecrets:
        spec.imagePullSecrets.extend(account.imagePullSecrets)
    source = spec if spec.HasField("automountServiceAccountToken") else account
    if source.HasField("automountServiceAccountToken") and not source.automountServiceAccountToken:
        return
    containers = [
        container for container in (*spec.initContainers, *spec.containers) if not _has_token_mount(container)
    ]
    existing = next((pod_volume.name for pod_volume in spec.volumes if pod_volume.name.startswith(VOLUME_PREFIX)), "")
    for container in containers:
        container.volumeMounts.add(name=existing or volume, mountPath=MOUNT_PATH, readOnly=True)
    if containers and not existing:
        spec.volumes.add(name=volume, volumeSource={"projected": _token_volume_source()})


def _has_token_mount(container: core.Container) -> bool:
    return any(mount.mountPath == MOUNT_PATH for mount in container.volumeMounts)


@cache
def _token_volume_source() -> core.ProjectedVolumeSource:
    namespace = {"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}}
    root_ca = {"localObjectReference": {"name": ROOT_CA}, "items": [{"key": CA_KEY, "path": CA_KEY}]}
    sources: list[dict[str, Any]] = [
        {"serviceAccountToken": {"expirationSeconds": TOKEN_LIFETIME_S, "path": "token"}},
        {"configMap": root_ca},
        {"downwardAPI": {"items": [namespace]}},
    ]
    return core.ProjectedVolumeSource(sources=sources, defaultMode=0o644)
