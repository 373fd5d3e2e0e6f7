"""The interface to control groups (cgroups), whichever version the host has."""

from dataclasses import dataclass
from typing import Protocol

from knarr.cri_runtime.cgroups.limits import Limits


class CgroupError(OSError):
    """A cgroup could not be created, updated or removed. The message includes the file and the value."""


@dataclass(frozen=True)
class Usage:
    """The resource usage of a cgroup. A value of None means unlimited or unknown."""

    cpu_ns: int = 0
    memory_bytes: int = 0
    working_set_bytes: int = 0
    rss_bytes: int = 0
    page_faults: int = 0
    major_page_faults: int = 0
    memory_limit_bytes: int | None = None
    swap_bytes: int | None = None
    pids: int = 0

    def __add__(self, other: Usage) -> Usage:
        return Usage(
            self.cpu_ns + other.cpu_ns,
            self.memory_bytes + other.memory_bytes,
            self.working_set_bytes + other.working_set_bytes,
            self.rss_bytes + other.rss_bytes,
            self.page_faults + other.page_faults,
            self.major_page_faults + other.major_page_faults,
            None,
            (self.swap_bytes or 0) + (other.swap_bytes or 0),
            self.pids + other.pids,
        )


@dataclass(frozen=True)
class Hierarchy:
    """One of the host's cgroup hierarchies. ``names`` lists the files in the hierarchy that knarr emulates."""

    filesystem: str
    controllers: str
    """The controllers of a cgroup v1 hierarchy, such as "cpu,cpuacct", or "" for cgroup v2."""
    names: tuple[str, ...]


@dataclass(frozen=True)
class Join:
    """The paths that a new process needs in order to join a cgroup."""

    tasks: tuple[str, ...]
    """The cgroup v1 ``tasks`` files.

    A thread joins by writing "0" to each file, which avoids the kernel's wait for an RCU grace period.
    """
    directory: str
    """The cgroup v2 directory for CLONE_INTO_CGROUP, or "" if v2 is not mounted."""
    oom_file: str
    """The file that contains the ``oom_kill`` counter, or "" if the host has no such file."""
    limit_directory: str = ""
    """For an emulated cgroup, the host directory that contains limit files such as ``memory.max``. Otherwise ""."""
    hierarchies: tuple[Hierarchy, ...] = ()
    """The cgroup hierarchies to mount in the container. The emulated limit files appear in these hierarchies."""


class Cgroups(Protocol):
    """The interface for managing cgroups, which are identified by paths such as ``/knarr/3f2a``.

    All calls are fast and idempotent.
    """

    version: str
    """The cgroup version, which is "v1", "v2", "hybrid", or "none" for emulated cgroups."""

    def missing_ancestors(self, path: str) -> list[str]:
        """The cgroups above ``path`` that :meth:`create` would have to create, outermost first."""

    def create(self, path: str, limits: Limits) -> Join:
        """Create a cgroup and any missing ancestors, apply the limits, and return the paths for joining the cgroup.

        Raises CgroupError. New ancestors may remain after a failure.
        """

    def apply(self, path: str, limits: Limits) -> None:
        """Update limits, all or nothing. Raises CgroupError."""

    def join(self, path: str) -> Join:
        """Return the paths that a new process needs in order to join the cgroup."""

    def kill(self, path: str) -> None:
        """Send SIGKILL to all processes in the cgroup, without waiting for them to exit."""

    def freeze(self, path: str, frozen: bool) -> None:
        """Freeze or thaw all processes in the cgroup. The change takes effect asynchronously. Raises CgroupError."""

    def is_frozen(self, path: str) -> bool:
        """Whether the cgroup is frozen or freezing."""

    def pids(self, path: str) -> list[int]:
        """The processes in the cgroup and its descendants."""

    def remove(self, path: str) -> bool:
        """Remove a cgroup and its descendants. Return False if processes remain, and True if the cgroup is gone."""

    def usage(self, path: str) -> Usage | None:
        """Return the cgroup's resource usage, or None if the cgroup does not exist."""

    def counters(self, path: str) -> dict[str, int]:
        """Return additional counters for metrics, by name. Counters that the host does not provide are omitted.

        The names are cpu_user_ns, cpu_system_ns, periods, throttled_periods, throttled_ns, cache_bytes, mapped_bytes,
        kernel_bytes, memory_max_bytes, memory_failures, oom_kills, threads and threads_max.
        """

    def children(self, path: str) -> list[str]:
        """Return the names of the direct child cgroups."""

    def mounts(self, in_all_hierarchies: bool = False) -> list[tuple[str, str, str]]:
        """Return ``(file system type, mount options, subdirectory)`` for each mount in a container's /sys/fs/cgroup.

        With ``in_all_hierarchies``, every cgroup v1 hierarchy is included.
        """
