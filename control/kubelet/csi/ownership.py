"""Gives the files of a volume to the group of a pod (``fsGroup``), if its driver wants that.

Source: Kubernetes' documentation, "Configure a Security Context for a Pod", and ``fsGroupPolicy`` of CSIDriver.
"""

import os
import stat
from pathlib import Path

from control.kubelet.csi.requests import Wanted
from knarr.linux.rights import RIGHTS
from protos.k8s import core_v1_pb2 as core
from protos.k8s.storage_v1_pb2 import CSIDriver

FILE, FOLDER = 0o660, stat.S_ISGID | 0o770
"""The group's minimum permissions. New files in a folder belong to the group, too."""


def group_of(pod: core.Pod) -> int | None:
    """The group that owns the pod's volumes. Pure."""
    context = pod.spec.securityContext
    return context.fsGroup if context.HasField("fsGroup") else None


def is_ours(driver: CSIDriver, wanted: Wanted) -> bool:
    """Whether the kubelet changes the group of the volume's files. Pure.

    By default it does if the volume has a file system of its own that only one node uses.
    """
    policy = driver.spec.fsGroupPolicy or "ReadWriteOnceWithFSType"
    if wanted.read_only or policy == "None":
        return False
    is_alone = wanted.is_ephemeral or "ReadWriteOnce" in wanted.modes or "ReadWriteOncePod" in wanted.modes
    return policy == "File" or (bool(wanted.fs_type) and is_alone)


def give(top: Path, group: int, only_if_needed: bool = False) -> None:
    """Give everything below ``top`` to a group. Raises OSError.

    ``only_if_needed``: do nothing if ``top`` itself belongs to it, because a large volume takes long
    (``fsGroupChangePolicy: OnRootMismatch``).
    """
    about = top.stat()
    if only_if_needed and about.st_gid == group and about.st_mode & FOLDER == FOLDER:
        return
    # The top is last, since it says that all is done.
    for _, _, files, folder in os.fwalk(top, topdown=False):
        for name in files:
            _give_file(name, folder, group)
        os.fchown(folder, *RIGHTS.owner(-1, group))
        os.fchmod(folder, stat.S_IMODE(os.fstat(folder).st_mode) | FOLDER)


def _give_file(name: str, folder: int, group: int) -> None:
    """Give one file in an open folder to the group. It is opened first: a pod that uses the volume already could put a
    link to a file of this machine in its place."""
    file = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=folder)
    try:
        mode = os.fstat(file).st_mode
        if not stat.S_ISLNK(mode):  # nobody needs to own a link
            os.chown(f"/proc/self/fd/{file}", *RIGHTS.owner(-1, group))
            Path(f"/proc/self/fd/{file}").chmod(stat.S_IMODE(mode) | FILE)
    finally:
        os.close(file)
