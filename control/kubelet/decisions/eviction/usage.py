"""The memory, disk space and processes that pods use, as values. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True)
class Space:
    """Disk usage."""

    bytes: int = 0
    inodes: int = 0

    def __add__(self, other: "Space") -> "Space":
        return Space(self.bytes + other.bytes, self.inodes + other.inodes)


@dataclass(frozen=True)
class ContainerUsage:
    """The usage of one container: its working set, its writable layer and its logs."""

    memory_bytes: int = 0
    layer: Space = Space()
    logs: Space = Space()


@dataclass(frozen=True)
class PodUsage:
    """The usage of one pod. ``volumes``: its emptyDirs, by name."""

    containers: Mapping[str, ContainerUsage] = field(default_factory=dict)
    volumes: Mapping[str, Space] = field(default_factory=dict)
    processes: int = 0

    @property
    def memory_bytes(self) -> int:
        """The working set of all containers."""
        return sum(container.memory_bytes for container in self.containers.values())

    @property
    def layers(self) -> Space:
        """The writable layers of all containers."""
        return sum((container.layer for container in self.containers.values()), Space())

    @property
    def kubelet_disk(self) -> Space:
        """Logs and emptyDirs, which are on the kubelet's own disk."""
        return sum([container.logs for container in self.containers.values()] + list(self.volumes.values()), Space())
