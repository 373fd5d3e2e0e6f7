"""Emulates cgroups for a user who has none: measures processes in /proc, and polls their memory usage.

Each cgroup is a plain directory. CPU, process and device limits have no effect. Source: proc(5).
"""

import asyncio
import os
import shutil
import signal
import time
from contextlib import suppress
from pathlib import Path

from knarr.concurrency.clock import until_tick
from knarr.cri_runtime.cgroups.base import Join, Usage
from knarr.cri_runtime.cgroups.files import ancestors, read, read_int, subdirectory_names
from knarr.cri_runtime.cgroups.limits import Limits
from knarr.cri_runtime.linux.container_pids import pids_by_container, signal_all
from knarr.linux import procfs

WATCH_S = 1.0
"""How often memory is compared with the limits. A container can exceed its limit for that long."""
TICK_NS = 10**9 // os.sysconf("SC_CLK_TCK")


class EmulatedCgroups:
    """Emulates cgroups with plain directories under ``top``, for users who have no access to real cgroups."""

    version = "none"

    def __init__(self, top: Path) -> None:
        self._top = top
        self._limited = {file.parent for file in top.rglob("memory.max")}
        self._limit_added = asyncio.Event()
        self._foreign: set[tuple[str, int]] = set()
        self._seen: dict[str, list[int]] = {}
        self._seen_at = 0.0
        self._cpu_ns: dict[str, int] = {}
        """The highest CPU time seen for each container, which keeps the reported total from dropping when a process
        exits.
        """

    async def watch(self) -> None:
        """Kill containers that use more memory than their limit, as the kernel would. Runs until canceled."""
        while True:
            if not self._limited:
                self._limit_added.clear()
                await self._limit_added.wait()
            await asyncio.sleep(until_tick(WATCH_S))
            for directory in self._limited:
                self._enforce(directory)

    def _enforce(self, directory: Path) -> None:
        """Kill a container that exceeds its memory limit.

        For a pod's limit, kill the container that uses the most memory.
        """
        limit = read_int(directory / "memory.max") or 0
        cgroups = [directory, *(directory / name for name in subdirectory_names(directory))]
        pids = {cgroup: self._recent(cgroup.name) for cgroup in cgroups}
        # The resident size is cheap to read, but counts a shared page for each process.
        if limit < sum(_memory(own, "status", "Rss") for own in pids.values()):
            used = {cgroup: _memory(own, "smaps_rollup", "Pss_") for cgroup, own in pids.items()}
            if limit < sum(used.values()):
                victim = max(used, key=used.__getitem__)
                (victim / "memory.events").write_text("oom_kill 1\n")
                signal_all(victim.name, signal.SIGKILL)

    def missing_ancestors(self, path: str) -> list[str]:
        return [above for above in ancestors(path) if not self._dir(above).exists()]

    def create(self, path: str, limits: Limits) -> Join:
        self._dir(path).mkdir(parents=True, exist_ok=True)
        self._seen_at = 0.0
        self.apply(path, limits)
        return self.join(path)

    def apply(self, path: str, limits: Limits) -> None:
        directory = self._dir(path)
        if limits.memory_bytes > 0:
            (directory / "memory.max").write_text(str(limits.memory_bytes))
            self._limited.add(directory)
            self._limit_added.set()
        elif limits.memory_bytes < 0:
            (directory / "memory.max").unlink(missing_ok=True)
            self._limited.discard(directory)

    def join(self, path: str) -> Join:
        return Join((), "", str(self._dir(path) / "memory.events"))

    def kill(self, path: str) -> None:
        signal_all(self._dir(path).name, signal.SIGKILL)

    def freeze(self, path: str, frozen: bool) -> None:
        (self._dir(path) / "cgroup.freeze").write_text(str(int(frozen)))
        signal_all(self._dir(path).name, signal.SIGSTOP if frozen else signal.SIGCONT)

    def is_frozen(self, path: str) -> bool:
        return read(self._dir(path) / "cgroup.freeze") == "1"

    def pids(self, path: str) -> list[int]:
        return list(pids_by_container().get(self._dir(path).name, ()))

    def remove(self, path: str) -> bool:
        directory = self._dir(path)
        if directory.exists():
            if self.pids(path) or not all(self.remove(f"{path}/{name}") for name in self.children(path)):
                return False
            shutil.rmtree(directory)
        self._limited.discard(directory)
        self._cpu_ns.pop(directory.name, None)
        return True

    def children(self, path: str) -> list[str]:
        return subdirectory_names(self._dir(path))

    def mounts(self, in_all_hierarchies: bool = False) -> list[tuple[str, str, str]]:
        return []

    def usage(self, path: str) -> Usage | None:
        directory = self._dir(path)
        if not directory.exists():
            return None
        name = directory.name
        pids = self._recent(directory.name)
        self._cpu_ns[name] = max(self._cpu_ns.get(name, 0), sum(map(_ticks, pids)) * TICK_NS)
        used = _memory(pids, "smaps_rollup", "Pss_")
        limit = read_int(directory / "memory.max")
        return Usage(self._cpu_ns[name], used, used, used, memory_limit_bytes=limit, pids=len(pids))

    def counters(self, path: str) -> dict[str, int]:
        return {}

    def _dir(self, path: str) -> Path:
        return self._top / path.strip("/")

    def _recent(self, container: str) -> list[int]:
        """Return a container's pids from a briefly cached scan of /proc."""
        if time.monotonic() > self._seen_at + WATCH_S / 2:
            self._seen = pids_by_container(self._foreign)
            self._seen_at = time.monotonic()
        return self._seen.get(container, [])


def _memory(pids: list[int], file: str, prefix: str) -> int:
    """Return the total anonymous and shared memory of the processes, in bytes, from ``/proc/PID/<file>``."""
    total = 0
    for pid in pids:
        with suppress(OSError):  # it has exited
            sizes = procfs.sizes(pid, file)
            total += sizes.get(f"{prefix}Anon", 0) + sizes.get(f"{prefix}Shmem", 0)
    return total


def _ticks(pid: int) -> int:
    """Return the CPU ticks of a process and its reaped children, or 0 if the process has exited."""
    try:
        stat = procfs.Stat(pid)
    except OSError:
        return 0
    return stat.cpu_ticks + stat.reaped_cpu_ticks
