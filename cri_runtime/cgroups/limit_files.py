"""Generates the cgroup v1 and v2 files from which a container reads its limits, on a node without real cgroups.

Java, Node.js and Go detect the cgroup version from /proc/self/cgroup, and that file cannot be replaced by a mount. A
container must therefore get files in the format of the host's cgroup version. The kernel documents both formats in
Documentation/admin-guide/cgroup-v{1,2}.

This module is pure (it does no I/O).
"""

from collections.abc import Collection

from knarr.cri_runtime.cgroups.base import Hierarchy
from knarr.cri_runtime.linux.usage import UNLIMITED_V1

_V1_NAMES = {
    "memory": (
        "memory.limit_in_bytes",
        "memory.memsw.limit_in_bytes",
        "memory.soft_limit_in_bytes",
        "memory.usage_in_bytes",
        "memory.memsw.usage_in_bytes",
        "memory.stat",
    ),
    "cpu": ("cpu.cfs_quota_us", "cpu.cfs_period_us"),
    # Java ignores all limits unless cpuacct and cpuset are also mounted.
    "cpuacct": (),
    "cpuset": (),
}
_V2_NAMES = ("memory.max", "memory.high", "memory.current", "memory.stat", "cpu.max", "cgroup.controllers")


def hierarchies(controller_lists: Collection[str]) -> tuple[Hierarchy, ...]:
    """Return the cgroup hierarchies to show in a container's /sys/fs/cgroup.

    ``controller_lists`` contains the second field of each line of /proc/PID/cgroup.
    """
    if not any("memory" in controllers.split(",") for controllers in controller_lists):
        return (Hierarchy("cgroup2", "", _V2_NAMES),)
    found = []
    for controllers in controller_lists:
        if known := [name for name in controllers.split(",") if name in _V1_NAMES]:
            found.append(Hierarchy("cgroup", controllers, tuple(file for name in known for file in _V1_NAMES[name])))
    return tuple(found)


def memory_files(limit_bytes: int | None) -> dict[str, str]:
    """Return the contents of the memory limit files, by file name. A ``limit_bytes`` of None means no limit."""
    return {
        "memory.max": str(limit_bytes or "max"),
        "memory.high": "max",  # Node.js ignores memory.max unless it can also read this soft limit
        "memory.limit_in_bytes": str(limit_bytes or UNLIMITED_V1),
        "memory.memsw.limit_in_bytes": str(limit_bytes or UNLIMITED_V1),
        "memory.soft_limit_in_bytes": str(UNLIMITED_V1),
        "cgroup.controllers": "cpu memory",
    }


def cpu_files(quota_us: int, period_us: int) -> dict[str, str]:
    """Return the contents of the CPU limit files, by file name. A ``quota_us`` of -1 means no limit."""
    return {
        "cpu.max": f"{quota_us if quota_us > 0 else 'max'} {period_us}",
        "cpu.cfs_quota_us": str(max(quota_us, -1)),
        "cpu.cfs_period_us": str(period_us),
    }
