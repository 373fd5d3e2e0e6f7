"""Bind-mounts sub-paths of volumes, so that a container cannot replace one by a link before the runtime mounts it.

A container may write to its volume, so a name in it may be a link to anywhere by the time the runtime follows it
(CVE-2017-1002101, CVE-2021-25741). Therefore the kernel resolves the name beneath the volume (openat2), and the result
is bind-mounted in the pod's own directory, where no container can write. The runtime gets the path of that mount.
"""

import errno
import os
import stat
from contextlib import suppress
from pathlib import Path

from knarr.control.kubelet.decisions.env import ConfigError
from knarr.control.kubelet.storage.mounts import bind
from knarr.linux import owner_records
from knarr.linux.constants import O_PATH, RESOLVE_BENEATH, RESOLVE_NO_MAGICLINKS
from knarr.linux.layer_formats import layer_format
from knarr.linux.paths import Held, openat2
from knarr.linux.unmounting import unmount


def bind_subpath(volume: str, path: str, target: Path) -> None:
    """Bind-mount ``path`` of ``volume`` on ``target``. Missing directories are created with the volume's mode.

    Raises:
        ConfigError: a link in the path leads out of the volume.
        OSError: the path cannot be created or mounted, for example on a read-only volume.
    """
    with Held(open_subpath(volume, path)) as source_fd:
        _release(target)
        _create_mount_point(source_fd, target)
        bind(f"/proc/self/fd/{source_fd}", target, path)


def open_subpath(volume: str, path: str) -> int:
    """Open ``path`` of ``volume`` with O_PATH, creating missing directories. Raises ConfigError, OSError."""
    with Held(os.open(volume, O_PATH | os.O_CLOEXEC)) as top:
        return _ensure(top, path)


def release_subpaths(directory: Path) -> None:
    """Unmount and remove all subPath mount points of a pod.

    Raises OSError if an unmount fails. That mount point is left in place, so that no volume data is deleted.
    """
    if directory.is_dir():
        for container in directory.iterdir():
            for target in container.iterdir():
                _release(target)
            container.rmdir()
        directory.rmdir()


def _release(target: Path) -> None:
    """Unmount one target and remove its mount point, an empty file or directory."""
    unmount(target)
    with suppress(FileNotFoundError):
        target.rmdir() if target.is_dir() else target.unlink()


def _create_mount_point(source_fd: int, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True, mode=0o750)
    if stat.S_ISDIR(os.fstat(source_fd).st_mode):
        target.mkdir()
    else:
        target.touch()


def _ensure(top: int, path: str) -> int:
    """Open ``path`` beneath ``top`` and return its descriptor. Missing directories are created."""
    info = os.fstat(top)
    mode = stat.S_IMODE(layer_format().mode_from_disk(".", top, info) if stat.S_ISDIR(info.st_mode) else info.st_mode)
    parts = [part for part in path.split("/") if part not in ("", ".")]
    for depth in range(1, len(parts)):
        os.close(_open_or_create(top, parts[:depth], mode))
    return _open_or_create(top, parts, mode)


def _open_or_create(top: int, parts: list[str], mode: int) -> int:
    with suppress(FileNotFoundError):
        return _open(top, "/".join(parts) or ".", O_PATH)
    parent = _open(top, "/".join(parts[:-1]) or ".", os.O_RDONLY | os.O_DIRECTORY)
    try:
        with suppress(FileExistsError):
            os.mkdir(parts[-1], dir_fd=parent)
            fd = os.open(parts[-1], os.O_RDONLY | os.O_NOFOLLOW | os.O_DIRECTORY | os.O_CLOEXEC, dir_fd=parent)
            try:
                os.fchmod(fd, mode)  # regardless of the umask, with fsGroup's setgid bit
                if layer_format().emulates_owners and (above := owner_records.recorded_owner(".", parent)):
                    layer_format().record_owner(".", (0, above[1] if mode & stat.S_ISGID else 0), fd)
            finally:
                os.close(fd)
    finally:
        os.close(parent)
    return _open(top, "/".join(parts), O_PATH)


def _open(top: int, path: str, flags: int) -> int:
    """Open ``path`` beneath ``top``. Raises ConfigError, OSError."""
    try:
        return openat2(top, path, flags, resolve=RESOLVE_BENEATH | RESOLVE_NO_MAGICLINKS)
    except OSError as err:
        if err.errno == errno.EXDEV:
            raise ConfigError(f"subPath {path} leads out of the volume") from err
        raise
