"""Detects file systems on which a state directory cannot store image layers and containers."""

import os
from contextlib import suppress
from pathlib import Path

from knarr.ctl.local.state.errors import LocalClusterError
lazy from knarr.linux import procfs
lazy from knarr.linux.privileges import may_isolate
lazy from knarr.linux.shared_directories import shared_mount_of


def is_on_overlayfs(path: Path) -> bool:
    """Return whether a directory is, or would be created, on overlayfs. Such a directory cannot hold image layers."""
    resolved = path.resolve()
    with suppress(OSError):  # this is not Linux
        mounts = [mount for mount in reversed(procfs.mounts()) if resolved.is_relative_to(mount.target)]
        return bool(mounts) and max(mounts, key=lambda mount: len(mount.target)).filesystem == "overlay"
    return False


def check_own_disk(state_dir: Path, setting: str) -> None:
    """Raise LocalClusterError if ``state_dir`` is on a shared file system, which cannot hold the files of containers.

    ``setting`` is the flag or variable that the error message suggests for choosing another directory.
    """
    mount = shared_mount_of(state_dir)
    if mount is None:
        return
    if os.geteuid() == 0 and not may_isolate():  # the cluster will have no node, so it needs no overlayfs
        return
    raise LocalClusterError(
        f"cannot keep a cluster in {state_dir}, because {mount.target} is a shared directory ({mount.filesystem}), "
        f"which cannot hold the files of containers: set {setting} to a directory on this machine's own disk. "
        "Your projects can stay in the shared directory"
    )
