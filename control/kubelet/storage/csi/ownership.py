"""Applies a pod's ``fsGroup`` to the files of a volume, if the driver's policy requires it.

Source: Kubernetes' documentation, "Configure a Security Context for a Pod", and ``fsGroupPolicy`` of CSIDriver.
"""

import os
import stat
from pathlib import Path

from knarr.control.kubelet.storage.csi.requests import VolumeSpec
from knarr.linux import owner_records
from knarr.linux.constants import O_PATH
from knarr.linux.layer_formats import layer_format
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.storage_v1_pb2 import CSIDriver

FILE_MODE, DIR_MODE = 0o660, stat.S_ISGID | 0o770
"""The permission bits that fsGroup adds to files and to directories."""


def group_of(pod: core.Pod) -> int | None:
    """Return the pod's fsGroup, or None if it is not set."""
    context = pod.spec.securityContext
    return context.fsGroup if context.HasField("fsGroup") else None


def applies_fs_group(driver: CSIDriver, volume: VolumeSpec) -> bool:
    """Return whether the driver's fsGroupPolicy requires the kubelet to change the group of the volume's files."""
    policy = driver.spec.fsGroupPolicy or "ReadWriteOnceWithFSType"
    if volume.read_only or policy == "None":
        return False
    is_single_node = volume.is_ephemeral or "ReadWriteOnce" in volume.modes or "ReadWriteOncePod" in volume.modes
    return policy == "File" or (bool(volume.fs_type) and is_single_node)


def set_volume_ownership(top: Path, group: int, only_if_needed: bool = False) -> None:
    """Recursively give a group ownership of a volume. Raises OSError.

    With ``only_if_needed`` (OnRootMismatch), nothing is done if the top directory already has the right group and mode.
    """
    info = top.stat()
    if only_if_needed and info.st_gid == group and info.st_mode & DIR_MODE == DIR_MODE:
        return
    # The top directory comes last, because its group marks the change as complete.
    for _, _, files, dir_fd in os.fwalk(top, topdown=False):
        for name in files:
            _set_file_ownership(name, dir_fd, group)
        layer_format().chown(owner_records.fd_path(dir_fd), -1, group)
        os.fchmod(dir_fd, stat.S_IMODE(os.fstat(dir_fd).st_mode) | DIR_MODE)


def _set_file_ownership(name: str, dir_fd: int, group: int) -> None:
    """Change the group of one file in an open directory. The file is opened first, because a pod that already uses the
    volume could replace it with a link to a file of the host."""
    file = os.open(name, O_PATH | os.O_NOFOLLOW, dir_fd=dir_fd)
    try:
        mode = os.fstat(file).st_mode
        if not stat.S_ISLNK(mode):  # the ownership of a link does not matter
            layer_format().chown(owner_records.fd_path(file), -1, group)
            Path(f"/proc/self/fd/{file}").chmod(stat.S_IMODE(mode) | FILE_MODE)
    finally:
        os.close(file)
