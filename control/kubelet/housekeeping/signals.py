"""Reads the eviction signals: the node's free memory, disk space, inodes and process ids, with a few system calls."""

import logging
import os
from collections.abc import Iterator
from pathlib import Path

from knarr.control.kubelet.cri.runtime import Runtime, RuntimeCallError
from knarr.control.kubelet.decisions.eviction.pressure import Level
from knarr.control.kubelet.decisions.state import POD_UID
from knarr.control.kubelet.node.machine import read_memory, read_processes
from knarr.protos.cri import runtime_pb2 as cri

log = logging.getLogger(__name__)


class SignalReader:
    """Measures the node's available memory, disk space, inodes and process IDs.

    ``root`` is a directory on nodefs. A nonzero ``memory_bytes`` simulates a node with that much memory.
    """

    def __init__(self, runtime: Runtime, root: Path, memory_bytes: int = 0) -> None:
        self._runtime = runtime
        self._root = root
        self._memory_bytes = memory_bytes
        self._images: Path | None = None
        self._used_bytes = 0

    async def measure_pods(self) -> None:
        """Measure the pods' memory usage if the node's memory size is simulated.

        On failure, the usage is taken as 0.
        """
        if not self._memory_bytes:
            return
        try:
            stats = [*(await self._runtime.call("ListContainerStats", cri.ListContainerStatsRequest())).stats]
        except RuntimeCallError as err:
            log.info("cannot get the memory usage of pods from the runtime", extra={"cause": str(err)})
            stats = []
        self._used_bytes = sum(row.memory.working_set_bytes.value for row in stats if POD_UID in row.attributes.labels)

    async def find_images(self) -> None:
        """Ask the runtime for its image directory, if that is not yet known.

        The imagefs signals need this directory.
        """
        if self._images is not None:
            return
        try:
            response = await self._runtime.call("ImageFsInfo", cri.ImageFsInfoRequest())
        except RuntimeCallError as err:
            log.info("cannot get the image directory from the runtime", extra={"cause": str(err)})
            return
        paths = [
            Path(filesystem.fs_id.mountpoint)
            for filesystem in response.image_filesystems
            if filesystem.fs_id.mountpoint
        ]
        self._images = next((path for path in paths if path.exists()), None)

    @property
    def has_image_disk(self) -> bool:
        """Whether images are stored on a different disk from the kubelet's files."""
        return self._images is not None and self._images.stat().st_dev != self._root.stat().st_dev

    @property
    def images(self) -> Level | None:
        """The free and total space of the image file system, or None if unknown."""
        return dict(_disk("", self._images)).get(".available") if self._images is not None else None

    def read(self) -> dict[str, Level]:
        """Return the current value of each eviction signal, such as ``memory.available``."""
        levels = dict(_disk("nodefs", self._root))
        if self._images is not None:
            levels |= _disk("imagefs", self._images)
        if (memory := read_memory())[1]:
            levels["memory.available"] = Level(*memory)
        if self._memory_bytes:  # the host may run out first
            available = max(self._memory_bytes - self._used_bytes, 0)
            levels["memory.available"] = Level(
                min(available, memory[0]) if memory[1] else available, self._memory_bytes
            )
        if (processes := read_processes())[1]:
            levels["pid.available"] = Level(*processes)
        return levels


def _disk(name: str, path: Path) -> Iterator[tuple[str, Level]]:
    """Yield the space and inode signals of a file system.

    The inode signal is omitted if there is no inode count, as on btrfs.
    """
    try:
        disk = os.statvfs(path)
    except OSError:
        return
    if disk.f_blocks:
        yield f"{name}.available", Level(disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize)
    if disk.f_files:
        yield f"{name}.inodesFree", Level(disk.f_favail, disk.f_files)
