"""Implements ``NodeMounts`` without mounting anything, for a node that isolates containers with ptrace.

``knarr/containers/emulated_mounts.py`` describes what the runtime gets instead. Secrets are on the disk here. They are
private because only the cluster's owner can enter the directory that contains the pods' directories.
"""

import errno
import os
import stat
from pathlib import Path

from knarr.containers.emulated_mounts import DIRECTORY_PREFIX, PIN_SUFFIX, mark_tmpfs, remove_emulated_mounts
from knarr.containers.shared_memory import SharedMemory
from knarr.control.kubelet.decisions.env import ConfigError
from knarr.control.kubelet.storage.atomic_writer import DATA, Ownership
from knarr.control.kubelet.storage.subpaths import open_subpath
from knarr.installation.portable import boot_id
from knarr.linux.directories import remove_tree
from knarr.linux.owner_records import fd_path
from knarr.linux.paths import Held


class EmulatedMounts:
    """Keeps a pod's memory-backed volumes and subPaths in one directory, which lasts until the host reboots."""

    def __init__(self) -> None:
        self._name = DIRECTORY_PREFIX + boot_id()

    def recover(self, pods: Path) -> None:
        remove_emulated_mounts(pods, kept=self._name)

    def require(self, feature: str) -> None:
        raise ConfigError(f"{feature} needs namespaces, but this node isolates containers with ptrace")

    def memory_directory(
        self,
        pod_dir: Path,
        name: str,
        size_bytes: int,
        mode: int,
        ownership: Ownership,
        shm_bytes: int = 0,
    ) -> Path:
        path = pod_dir / self._name / "volumes" / name
        memory = SharedMemory(pod_dir.parent)
        if path.is_symlink() and not memory.has(path):  # another program has emptied the host's /dev/shm
            path.unlink()
        if not path.exists():
            path.parent.mkdir(parents=True, exist_ok=True)
            in_memory = memory.allocate(path, shm_bytes) if shm_bytes else None
            incomplete = in_memory or path.with_name(f".{name}")
            incomplete.mkdir(exist_ok=True)
            mark_tmpfs(incomplete, 0, size_bytes)
            ownership.apply(incomplete, mode)
            path.symlink_to(in_memory) if in_memory else incomplete.rename(path)
        return path.readlink() if path.is_symlink() else path

    def pin(self, pod_dir: Path, key: str, volume: str, path: str) -> Path:
        copy = pod_dir / self._name / "subpaths" / key
        pin = copy.with_name(copy.name + PIN_SUFFIX)
        with Held(open_subpath(volume, path)) as source:
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.unlink(missing_ok=True)
            pin.unlink(missing_ok=True)
            # An update of a ConfigMap or Secret could delete the file's name before the runtime has opened the file.
            is_projected = Path(volume).is_relative_to(pod_dir) and Path(volume, DATA).is_symlink()
            if is_projected and stat.S_ISREG(os.fstat(source).st_mode):
                os.link(fd_path(source), copy, follow_symlinks=True)
                return copy
            pin.symlink_to(Path(fd_path(source)).readlink())
        return pin

    def release(self, pod_dir: Path) -> None:
        directory = pod_dir / self._name
        for volume in directory.glob("volumes/*"):
            SharedMemory(pod_dir.parent).remove(volume)
        remove_tree(directory)
        if directory.exists():
            raise OSError(errno.ENOTEMPTY, "cannot delete all files", str(directory))
