"""Enforces ReadWriteOncePod, which lets only one pod on the node use a volume at a time.

The scheduler does the same for the cluster, but it does not see pods that set ``nodeName``, and it forgets a pod that
is force-deleted while its containers still run. Each reservation is recorded as an empty file in the pod's directory,
so that it survives a restart of the kubelet.
"""

import shutil
from collections.abc import Iterable
from pathlib import Path

from knarr.control.api.storage.claims import READ_WRITE_ONCE_POD
from knarr.protos.k8s import core_v1_pb2 as core

HELD = "exclusive-volumes"


def acquire(pod_dir: Path, volumes: Iterable[core.PersistentVolume | None]) -> str:
    """Reserve all of a pod's ReadWriteOncePod volumes, and return "".

    If another pod holds one of the volumes, reserve nothing and return that volume's name. Call this on the event loop,
    so that the check and the reservation are atomic. Raises OSError.
    """
    names = [
        volume.metadata.name
        for volume in volumes
        if volume is not None and READ_WRITE_ONCE_POD in volume.spec.accessModes
    ]
    names = [name for name in names if not (pod_dir / HELD / name).exists()]
    if taken := next((name for name in names if any(pod_dir.parent.glob(f"*/{HELD}/{name}"))), ""):
        return taken
    for name in names:
        (pod_dir / HELD).mkdir(parents=True, exist_ok=True)
        (pod_dir / HELD / name).touch()
    return ""


def release(pod_dir: Path) -> None:
    """Release the volumes of a pod whose containers have all exited."""
    shutil.rmtree(pod_dir / HELD, ignore_errors=True)
