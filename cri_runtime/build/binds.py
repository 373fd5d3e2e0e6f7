"""Prepare the mounts of RUN: create files, overlays and tmpfs, which the shim then bind-mounts into the container.

Everything is mounted below ``mounts`` in the pod's state directory. If the runtime is killed, its next start finds the
mounts there and removes them (:func:`unmount_below`).
"""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Literal

from knarr.cri_runtime.build.mounts import MountSource
from knarr.cri_runtime.pod.isolation import isolation
from knarr.cri_runtime.shim.spec import Mount
from knarr.linux.constants import MNT_DETACH, MS_NODEV, MS_NOSUID
from knarr.linux.layer_formats import layer_format
from knarr.linux.mount import umount2

MOUNTS = "mounts"


def make_binds(mounts: Sequence[MountSource], home: Path, state: Path) -> list[Mount]:
    """Create the sources of a RUN command's mounts, and return the bind mounts for the container.

    Writable files are stored under ``home``. Secrets are stored under ``state``, which is usually in memory. Does
    blocking I/O. Raises OSError.
    """
    return [_row(bound, home / f"mount-{number}", state / MOUNTS / str(number)) for number, bound in enumerate(mounts)]


def _row(bound: MountSource, on_disk: Path, directory: Path) -> Mount:
    merged = directory / "merged"
    readonly: Literal["", "ro"] = "ro" if bound.readonly else ""
    row: Mount = {
        "source": str(bound.host or merged),
        "target": bound.target,
        "readonly": readonly,
        "propagation": "private",
    }
    if bound.host is not None:
        return row
    _private_directory(directory)
    if bound.content is not None and not bound.mode & 0o111:
        return {**row, "source": str(_file(bound, directory / "file"))}
    merged.mkdir()
    if bound.content is not None:
        # The state directory may be mounted noexec, so an executable file gets its own tmpfs.
        isolation().mount_tmpfs(str(merged), MS_NOSUID | MS_NODEV, {"mode": "700"})
        return {**row, "source": str(_file(bound, merged / "file"))}
    if bound.tmpfs_bytes is None:
        writable = bound.kept or _private_directory(on_disk)
        (writable / "upper").mkdir(mode=0o755, exist_ok=True)
        isolation().mount_layers(row, [str(path) for path in bound.layers], writable, bound.inside)
    else:
        size = {"size": str(bound.tmpfs_bytes)} if bound.tmpfs_bytes else {}
        isolation().mount_tmpfs(str(merged), MS_NOSUID | MS_NODEV, {"mode": "1777", **size})
    return row


def _private_directory(directory: Path) -> Path:
    """Create a directory that only its owner may enter."""
    directory.mkdir(parents=True, mode=0o700)
    return directory


def _file(bound: MountSource, path: Path) -> Path:
    fd = os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY | os.O_CLOEXEC, 0o600)
    with open(fd, "wb") as file:  # noqa: PTH123 (a descriptor)
        file.write(bound.content or b"")
        os.fchmod(fd, bound.mode)
    layer_format().chown(path, *bound.owner)
    return path


def unmount_below(state: Path) -> None:
    """Unmount everything that :func:`make_binds` has mounted for a pod. Idempotent."""
    for mount_point in (state / MOUNTS).glob("*/merged"):
        try:
            umount2(str(mount_point), MNT_DETACH)
        except OSError:
            pass  # EINVAL: not mounted
