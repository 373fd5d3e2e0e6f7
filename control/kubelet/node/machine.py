"""Reads information about this host (CPUs, memory, disk, kernel) from /proc and /etc. ``nodestatus`` reports it."""

import os
import platform
import time
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from knarr.control.api.formats import quantity
from knarr.control.kubelet.decisions.hugepages import read_hugepages
from knarr.linux import procfs
from knarr.linux.architecture import architecture
from knarr.linux.privileges import PRIVILEGES


@dataclass(frozen=True)
class Machine:
    """The properties of a host that do not change while it runs."""

    cpus: float
    memory_bytes: int
    storage_bytes: int
    hostname: str
    machine_id: str
    boot_id: str
    kernel: str
    os_image: str
    architecture: str
    hugepages: tuple[tuple[str, int], ...] = ()
    """The page size and the number of reserved bytes for each huge page size."""
    simulated: frozenset[str] = frozenset()
    """The resources ("cpu" or "memory") whose capacity is simulated with ``--capacity``."""
    swap_bytes: int = 0
    in_user_namespace: bool = False


def read_machine(storage: Path) -> Machine:
    """Read the host's properties. ``storage`` is a directory on the file system that holds the pods' files."""
    disk = os.statvfs(storage)
    return Machine(
        cpus=len(os.sched_getaffinity(0)),
        memory_bytes=procfs.meminfo()["MemTotal"],
        storage_bytes=disk.f_blocks * disk.f_frsize,
        hostname=platform.node(),
        machine_id=_text("/etc/machine-id") or _text("/var/lib/dbus/machine-id"),
        boot_id=_text("/proc/sys/kernel/random/boot_id"),
        kernel=platform.release(),
        os_image=_os_image(),
        architecture=architecture(),
        hugepages=read_hugepages(),
        swap_bytes=procfs.meminfo().get("SwapTotal", 0),
        in_user_namespace=PRIVILEGES.is_confined,
    )


def parse_capacity(text: str) -> dict[str, int]:
    """Parse text such as ``cpu=500m,memory=1Gi`` into millicores and bytes. Raises ValueError."""
    capacity = {}
    for name, _, amount in (word.partition("=") for word in text.split(",") if word):
        capacity[name] = quantity.milli(amount) if name == "cpu" else quantity.ceil_value(amount)
        if name not in ("cpu", "memory") or capacity[name] <= 0:
            raise ValueError(f"{name}={amount} is not a positive amount of cpu or memory")
    return capacity


def with_capacity(machine: Machine, capacity: Mapping[str, int]) -> Machine:
    """Return a copy of ``machine`` with a simulated CPU or memory capacity, given in millicores and bytes."""
    if "cpu" in capacity:
        machine = replace(machine, cpus=capacity["cpu"] / 1000)
    if "memory" in capacity:  # the host's huge pages are not part of it
        machine = replace(machine, memory_bytes=capacity["memory"], hugepages=())
    return replace(machine, simulated=frozenset(capacity))


def read_memory() -> tuple[int, int]:
    """Return the host's available and total memory in bytes. Available memory includes reclaimable page cache."""
    info = procfs.meminfo()
    return info.get("MemAvailable", 0), info.get("MemTotal", 0)


def read_processes() -> tuple[int, int]:
    """Return the number of free process IDs, and the maximum number of process IDs, or zeros if it is unknown."""
    limit = int(_text("/proc/sys/kernel/pid_max") or 0)
    return max(limit - procfs.thread_count(), 0), limit


@dataclass(frozen=True)
class CpuTimes:
    """The total CPU time used since boot, and the time of the measurement, both in nanoseconds."""

    busy_ns: int
    at_ns: int


def read_cpu() -> CpuTimes:
    """CPU time used since boot."""
    return CpuTimes(procfs.busy_ticks() * (1_000_000_000 // procfs.TICKS_PER_S), time.time_ns())


def memory_used_bytes() -> int:
    """Return the number of bytes of memory that are unavailable to new processes."""
    info = procfs.meminfo()
    return info["MemTotal"] - info.get("MemAvailable", 0)


def _os_image() -> str:
    for line in _text("/etc/os-release").splitlines():
        if line.startswith("PRETTY_NAME="):
            return line.partition("=")[2].strip('"')
    return platform.system()


def _text(path: str) -> str:
    try:
        return Path(path).read_text().strip()
    except OSError:
        return ""
