"""Mounts the NFS volumes of pods, with the host's ``mount`` and its helper ``mount.nfs``.

Nothing here accesses a mounted directory, which would block while its server is down. ``Volumes`` unmounts them.
"""

import asyncio
import shutil
from collections.abc import Iterator, Mapping
from pathlib import Path

from knarr.control.api.storage import claims
from knarr.control.kubelet.decisions.env import ConfigError
from knarr.control.kubelet.storage.mounts import mount_points_in
from knarr.processes import subprocesses
from knarr.protos.k8s import core_v1_pb2 as core

MOUNT_S = 60.0
Claimed = Mapping[str, core.PersistentVolume | None]


def nfs_mounts(pod: core.Pod, claimed: Claimed) -> Iterator[tuple[str, str, list[str]]]:
    """Yield ``(volume name, "SERVER:PATH", mount options)`` for each NFS volume that the pod uses."""
    for volume in pod.spec.volumes:
        source = volume.volumeSource
        persistent = claimed.get(claims.name_for(pod, volume))
        if source.HasField("nfs"):
            share = source.nfs
            options = []
        elif persistent is not None and persistent.spec.persistentVolumeSource.HasField("nfs"):
            share = persistent.spec.persistentVolumeSource.nfs
            options = [*persistent.spec.mountOptions]
        else:
            continue
        server = f"[{share.server.strip('[]')}]" if ":" in share.server else share.server
        read_only = share.readOnly or source.persistentVolumeClaim.readOnly
        yield volume.name, f"{server}:{share.path}", [*options, "ro"] if read_only else options


async def mount(pod: core.Pod, claimed: Claimed, volumes: Path) -> dict[str, str]:
    """Mount the pod's NFS volumes under ``volumes``, and return their paths by name. Raises ConfigError."""
    paths = {}
    for name, share, options in nfs_mounts(pod, claimed):
        if volumes / name not in mount_points_in(volumes):
            (volumes / name).mkdir(parents=True, exist_ok=True)
            if problem := await _mount(share, options, volumes / name):
                raise ConfigError(f"volume {name}: cannot mount {share}: {problem}")
        paths[name] = str(volumes / name)
    return paths


async def _mount(share: str, options: list[str], target: Path) -> str:
    """Mount an NFS share. Return an error message, or "" on success."""
    if share.startswith("-"):  # the helper would read it as an option
        return "the server is not a host name or address"
    try:
        async with asyncio.timeout(MOUNT_S):
            result = await subprocesses.run(
                ["mount", "-t", "nfs", "-o", ",".join(options) or "defaults", share, target]
            )
    except TimeoutError:
        return f"the server did not respond within {MOUNT_S:.0f} s"
    if result.returncode and not shutil.which("mount.nfs", path="/sbin:/usr/sbin"):
        return "this node has no mount.nfs: install the package nfs-common (Debian, Ubuntu) or nfs-utils"
    return (result.stderr.decode(errors="replace").strip() or "mount failed") if result.returncode else ""
