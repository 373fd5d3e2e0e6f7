"""The interface to control groups (cgroups), whichever version the host has."""

from dataclasses import dataclass
from typing import Protocol

from knarr.cri_runtime.cgroups.limits import Limits


class CgroupError(OSError):
    """A cgroup could not be created, updated or removed; the message names the file and the value."""


@dataclass(frozen=True)
class Usage:
    """The resource usage of a cgroup. Times in nanoseconds, sizes in bytes; None: unknown on this host."""

    cpu_ns: int = 0
    memory_bytes: int = 0
    working_set_bytes: int = 0
    rss_bytes: int = 0
    page_faults: int = 0
    major_page_faults: int = 0
    memory_limit_bytes: int | None = None
    swap_bytes: int | None = None
    pids: int = 0

    def __add__(self, other: "Usage") -> "Usage":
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
class Join:
    """How a new process joins a cgroup. The daemon sends this to the shim."""

    tasks: tuple[str, ...]
    """v1 files into which the process writes "0" to join: a single thread that moves itself does not wait for an RCU
    grace period."""
    directory: str
    """The v2 directory for CLONE_INTO_CGROUP; empty without v2."""
    oom_file: str
    """File with a line ``oom_kill <count>``; empty when the host has none."""


class Cgroups(Protocol):
    """Cgroups by path below the root of the hierarchies, such as ``/knarr/3f2a``. Calls are quick, and idempotent."""

    version: str
    """"v2", "v1" or "hybrid"."""

    def missing_ancestors(self, path: str) -> list[str]:
        """The cgroups above ``path`` that :meth:`create` would have to create, outermost first."""

    def create(self, path: str, limits: Limits) -> Join:
        """Create the cgroup with ``limits``, and its missing ancestors. Returns how a process joins it. Raises
        CgroupError; the ancestors may then remain."""

    def apply(self, path: str, limits: Limits) -> None:
        """Update limits, all or nothing. Raises CgroupError."""

    def join(self, path: str) -> Join:
        """How a process joins the cgroup."""

    def kill(self, path: str) -> None:
        """Send SIGKILL to all processes in the cgroup, without waiting for them to exit."""

    def freeze(self, path: str, frozen: bool) -> None:
        """Freeze or thaw all processes in the cgroup; takes effect asynchronously. Raises CgroupError."""

    def is_frozen(self, path: str) -> bool:
        """Whether the cgroup is frozen or freezing."""

    def pids(self, path: str) -> list[int]:
        """The processes in the cgroup and its descendants."""

    def remove(self, path: str) -> bool:
        """Remove the cgroup and its empty descendants. False while it has processes; True if it does not exist."""

    def usage(self, path: str) -> Usage | None:
        """The cgroup's usage; None when it is gone."""

    def counters(self, path: str) -> "dict[str, int]":
        """The counters that metrics need beyond :meth:`usage`, by name; those unknown on this host are absent.

        ``cpu_user_ns cpu_system_ns periods throttled_periods throttled_ns cache_bytes mapped_bytes kernel_bytes
        memory_max_bytes memory_failures oom_kills threads threads_max``
        """

    def children(self, path: str) -> list[str]:
        """Names of the cgroups directly below."""

    def mounts(self, in_all_hierarchies: bool = False) -> list[tuple[str, str, str]]:
        """The mounts of a container's ``/sys/fs/cgroup``: (file system type, data, directory below it).
        ``in_all_hierarchies`` is that of its limits."""
