"""Data classes for the memory, disk and process usage of pods."""

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True)
class Space:
    """Disk usage."""

    bytes: int = 0
    inodes: int = 0

    def __add__(self, other: Space) -> Space:
        return Space(self.bytes + other.bytes, self.inodes + other.inodes)


@dataclass(frozen=True)
class ContainerUsage:
    """The usage of one container: its working set, its writable layer and its logs."""

    memory_bytes: int = 0
    layer: Space = Space()
    logs: Space = Space()


@dataclass(frozen=True)
class PodUsage:
    """The resource usage of one pod. ``volumes`` holds the disk usage of each emptyDir, by name."""

    containers: Mapping[str, ContainerUsage] = field(default_factory=dict)
    volumes: Mapping[str, Space] = field(default_factory=dict)
    processes: int = 0

    @property
    def memory_bytes(self) -> int:
        """The working set of all containers."""
        return sum(container.memory_bytes for container in self.containers.values())

    @property
    def layers(self) -> Space:
        """The total disk usage of the containers' writable layers."""
        return sum((container.layer for container in self.containers.values()), Space())

    @property
    def kubelet_disk(self) -> Space:
        """The total disk usage of the pod's logs and emptyDir volumes."""
        return sum([container.logs for container in self.containers.values()] + list(self.volumes.values()), Space())
