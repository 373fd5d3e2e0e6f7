"""Prepare the mounts of RUN: create files, overlays and tmpfs, which the shim then bind-mounts into the container.

Everything is mounted below ``mounts`` in the pod's state directory. If the runtime is killed, its next start finds the
mounts there and removes them (:func:`unmount_below`).
"""

import os
from collections.abc import Sequence
from pathlib import Path

from knarr.cri_runtime.build.mounts import MountSource
from knarr.cri_runtime.shim.spec import Mount
from knarr.linux import owner_records
from knarr.linux.constants import MNT_DETACH, MS_NODEV, MS_NOSUID
from knarr.linux.directories import remove_tree
from knarr.linux.mount import mount, umount2
from knarr.linux.overlay import mount_overlay

MOUNTS = "mounts"


def make_binds(mounts: Sequence[MountSource], home: Path, state: Path) -> list[Mount]:
    """Create the sources of a RUN command's mounts, and return the bind mounts for the container.

    Writable files are stored under ``home``. Secrets are stored under ``state``, which is usually in memory. Does
    blocking I/O. Raises OSError.
    """
    rows: list[Mount] = []
    for number, bound in enumerate(mounts):
        source = _source(bound, home / f"mount-{number}", state / MOUNTS / str(number))
        rows.append(
            {
                "source": str(source),
                "target": bound.target,
                "readonly": "ro" if bound.readonly else "",
                "propagation": "private",
            }
        )
        if bound.layers:
            rows[-1]["shows"] = [str(layer) for layer in bound.layers]
    return rows


def _source(bound: MountSource, on_disk: Path, directory: Path) -> Path:
    if bound.host is not None:
        return bound.host
    if bound.content is not None and not bound.mode & 0o111:
        return _file(bound, _private_directory(directory) / "file")
    (_private_directory(directory) / "merged").mkdir()
    merged = str(directory / "merged")
    if bound.content is not None:
        # The state directory may be mounted noexec, so an executable file gets its own tmpfs.
        mount("tmpfs", merged, "tmpfs", MS_NOSUID | MS_NODEV, "mode=700")
        return _file(bound, directory / "merged" / "file")
    if bound.tmpfs_bytes is None:
        writable = bound.kept or _private_directory(on_disk)
        upper = writable / "upper"
        work = writable / "work"
        upper.mkdir(mode=0o755, exist_ok=True)
        if work.exists():  # the kernel refuses the work directory of an earlier volatile overlay
            remove_tree(work)
        work.mkdir()
        mount_overlay([str(path) for path in bound.layers], str(upper), str(work), merged)
    else:
        size = f",size={bound.tmpfs_bytes}" if bound.tmpfs_bytes else ""
        mount("tmpfs", merged, "tmpfs", MS_NOSUID | MS_NODEV, f"mode=1777{size}")
    return directory / "merged" / bound.inside


def _private_directory(directory: Path) -> Path:
    """Create a directory that only its owner may enter."""
    directory.mkdir(parents=True, mode=0o700)
    return directory


def _file(bound: MountSource, path: Path) -> Path:
    fd = os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY | os.O_CLOEXEC, 0o600)
    with open(fd, "wb") as file:  # noqa: PTH123 (a descriptor)
        file.write(bound.content or b"")
        owner_records.chown(path, *bound.owner)
        os.fchmod(fd, bound.mode)
    return path


def unmount_below(state: Path) -> None:
    """Unmount everything that :func:`make_binds` has mounted for a pod. Idempotent."""
    for mount_point in (state / MOUNTS).glob("*/merged"):
        try:
            umount2(str(mount_point), MNT_DETACH)
        except OSError:
            pass  # EINVAL: not mounted
