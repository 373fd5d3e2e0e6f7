"""Tells the runtime which containers share volumes, so that they get the same user ID mapping.

This is needed for keep-id, which maps a container's user to the host user in rootless mode. This module is pure (it
does no I/O).
"""

import json
from collections.abc import Mapping
from pathlib import PurePath

from knarr.containers import id_sharing
from knarr.containers.id_sharing import Member, SharedVolume, Sharing
from knarr.control.api.pods.annotations import KEEP_ID_PEERS
from knarr.control.api.storage import claims
from knarr.protos.k8s import core_v1_pb2 as core

PEERS_MAX = 50


def sharing(
    pod: core.Pod,
    spec: core.Container,
    paths: Mapping[str, str],
    claimed: Mapping[str, core.PersistentVolume | None],
    claims_root: PurePath,
) -> Sharing:
    """Describe a container's shared volumes, and the other containers that affect its user ID mapping.

    ``paths`` maps volume names to host paths, and ``claimed`` maps claim names to PersistentVolumes. ``claims_root`` is
    the directory in which this kubelet provisions volumes.
    """
    volumes = []
    for volume in pod.spec.volumes:
        mounts = [mount for mount in spec.volumeMounts if mount.name == volume.name]
        claim = claims.name_for(pod, volume)
        is_empty_dir = volume.volumeSource.HasField("emptyDir") or not volume.volumeSource.ListFields()
        if not mounts or volume.name not in paths or not (claim or is_empty_dir):
            continue
        path = paths[volume.name]
        is_owned = is_empty_dir or _is_provisioned(claimed.get(claim), path, claims_root)
        is_readonly = all(mount.readOnly for mount in mounts)
        target = next((mount.mountPath for mount in mounts if not (mount.subPath or mount.subPathExpr)), "")
        volumes.append(SharedVolume(volume.name, path, is_readonly, is_owned, target))
    others = [other for other in (*pod.spec.initContainers, *pod.spec.containers) if other.name != spec.name]
    members = [_to_member(pod, other, paths) for other in others]
    peers = [member for member in members if member.sources]
    return Sharing(volumes, [*peers, *_announced_peers(pod)])


def may_be_mapped(pod: core.Pod) -> bool:
    """Return whether the pod's user IDs may be remapped, which requires a hostPath volume or a volume claim."""
    has_host_path = any(volume.volumeSource.HasField("hostPath") for volume in pod.spec.volumes)
    return has_host_path or bool(claims.used_by(pod))


def _is_provisioned(volume: core.PersistentVolume | None, path: str, claims_root: PurePath) -> bool:
    if volume is None or volume.metadata.annotations.get(claims.PROVISIONED_BY) != claims.NODE_DISK:
        return False
    return PurePath(path) == claims_root / volume.metadata.name


def _to_member(pod: core.Pod, spec: core.Container, paths: Mapping[str, str]) -> Member:
    host_paths = {volume.name for volume in pod.spec.volumes if volume.volumeSource.HasField("hostPath")}
    mounts = [mount for mount in spec.volumeMounts if mount.name in host_paths and mount.name in paths]
    sources = [(str(PurePath(paths[mount.name], mount.subPath)), mount.readOnly) for mount in mounts]
    contexts = spec.securityContext, pod.spec.securityContext
    user = next((str(context.runAsUser) for context in contexts if context.HasField("runAsUser")), "")
    group = next((str(context.runAsGroup) for context in contexts if context.HasField("runAsGroup")), "")
    return Member(spec.name, spec.image, f"{user}:{group}", sources=sources)


def _announced_peers(pod: core.Pod) -> list[Member]:
    """Return the containers of other pods that, according to an annotation, share a volume claim with this pod."""
    if not claims.used_by(pod):
        return []
    try:
        peers = id_sharing.decode(pod.metadata.annotations.get(KEEP_ID_PEERS, "")).peers
    except ValueError:
        return []
    # A pod's author controls the annotation, so paths and mappings in it are ignored.
    return [Member(peer.name, peer.image, peer.user, sources=None) for peer in peers[:PEERS_MAX]]


def warnings(info: Mapping[str, str]) -> list[str]:
    """The runtime's warnings in the ``info`` of a verbose container status."""
    texts: list[str] = json.loads(info.get(id_sharing.WARNINGS, "[]"))
    return texts
