"""The mounts that a pod's volumes need on the node, and their implementation with the kernel's mounts.

``emulated_mounts.py`` has the implementation for a node that isolates containers with ptrace. ``main`` chooses one.
"""

from pathlib import Path
from typing import Protocol

from knarr.containers.emulated_mounts import remove_emulated_mounts
from knarr.control.kubelet.storage.atomic_writer import DATA, Ownership
from knarr.control.kubelet.storage.mounts import is_mounted, mount_points_in, mount_tmpfs
from knarr.control.kubelet.storage.subpaths import bind_subpath, release_subpaths
from knarr.linux.directories import remove_tree
from knarr.linux.privileges import PRIVILEGES
from knarr.linux.unmounting import unmount

SUBPATHS = "volume-subpaths"
"""The subdirectory of a pod's directory that holds the bind mounts for subPaths."""


class NodeMounts(Protocol):
    """Creates and removes the mounts in a pod's directory, ``pod_dir``. The methods block, and may raise OSError."""

    def recover(self, pods: Path) -> None:
        """Delete what is left of mounts that no container can be using. ``pods`` contains the pods' directories."""

    def require(self, feature: str) -> None:
        """Raise ConfigError if the node cannot mount the file systems that ``feature`` needs."""

    def memory_directory(
        self,
        pod_dir: Path,
        name: str,
        size_bytes: int,
        mode: int,
        ownership: Ownership,
        shm_bytes: int = 0,
    ) -> Path:
        """Return the directory of a volume whose files are lost when it is released, creating it if necessary.

        A size of 0 selects the default. If the volume is a container's /dev/shm, ``shm_bytes`` is the space that it is
        expected to need.
        """

    def pin(self, pod_dir: Path, key: str, volume: str, path: str) -> Path:
        """Return a path for the runtime that leads to ``path`` in ``volume``, whatever a container puts there later.

        ``key`` is "CONTAINER/INDEX". The result replaces any earlier one for that key. Raises ConfigError if a link
        leads out of the volume.
        """

    def release(self, pod_dir: Path) -> None:
        """Remove the mounts of a pod whose containers have exited."""


class KernelMounts:
    """Implements ``NodeMounts`` with tmpfs and bind mounts."""

    def recover(self, pods: Path) -> None:
        remove_emulated_mounts(pods)  # the node has used ptrace before, and was not stopped in an orderly way

    def require(self, feature: str) -> None:
        pass

    def memory_directory(
        self,
        pod_dir: Path,
        name: str,
        size_bytes: int,
        mode: int,
        ownership: Ownership,
        shm_bytes: int = 0,
    ) -> Path:
        path = pod_dir / "volumes" / name
        if is_mounted(path):
            return path
        if (path / DATA).is_symlink():  # an earlier version has written the files to the disk
            remove_tree(path)
        path.mkdir(parents=True, exist_ok=True)
        mount_tmpfs(path, size_bytes, mode, *PRIVILEGES.owner(*ownership.ids()))
        ownership.apply(path, mode)
        return path

    def pin(self, pod_dir: Path, key: str, volume: str, path: str) -> Path:
        target = pod_dir / SUBPATHS / key
        bind_subpath(volume, path, target)
        return target

    def release(self, pod_dir: Path) -> None:
        release_subpaths(pod_dir / SUBPATHS)  # they would keep the memory in use
        for path in mount_points_in(pod_dir / "volumes"):
            unmount(path)
