"""Manages cgroup v1. On hybrid hosts, cgroup v2 is also used, for killing, freezing and huge page limits."""
# ruff: noqa: PTH110, PTH119 -- paths are strings, see V1

import errno
import os
import signal
from collections.abc import Iterable, Mapping
from contextlib import suppress
from itertools import groupby
from operator import itemgetter
from pathlib import Path

from knarr.cri_runtime.cgroups.base import CgroupError, Join, Usage
from knarr.cri_runtime.cgroups.files import (
    ancestors,
    create_cgroup,
    is_missing_swap_file,
    pids_of,
    read,
    read_int,
    read_table,
    remove_tree,
    subdirectory_names,
    write,
    write_all,
)
from knarr.cri_runtime.cgroups.limits import CPU_PERIOD_US, Limits, v1_writes, v2_writes
from knarr.cri_runtime.cgroups.v2 import V2
from knarr.linux.signals import signal_every

REQUIRED_CONTROLLERS = ("cpu", "cpuacct", "memory", "pids", "devices")
"""The controllers in which every container gets a cgroup. Other controllers are used only when needed."""
MOUNTED_CONTROLLERS = (*REQUIRED_CONTROLLERS, "cpuset")
"""Controllers that are mounted in every container."""

MIGRATE_ROUNDS = 5

UNLIMITED_BYTES = 1 << 62
"""The value above which memory.limit_in_bytes means "unlimited"."""


class V1:
    """The cgroup v1 implementation.

    ``tops`` maps controllers to mount points, and ``unified`` is the v2 mount point, if any.
    """

    def __init__(self, tops: Mapping[str, Path], unified: Path | None) -> None:
        # Paths are strings, because joining Path objects takes longer than creating a container's ten directories.
        self._tops = {controller: str(top) for controller, top in tops.items()}
        self._unified = str(unified) if unified else ""
        self.version = "hybrid" if unified else "v1"

    def missing_ancestors(self, path: str) -> list[str]:
        return [above for above in ancestors(path) if not any(map(os.path.exists, self._all_dirs(above)))]

    def create(self, path: str, limits: Limits) -> Join:
        controllers = self._needed_controllers(limits)
        try:
            self._make(controllers, path)
            if self._unified:
                create_cgroup(self._unified + path)
            self._write(path, limits, fresh=True)
        except OSError as err:
            self.remove(path)
            if isinstance(err, CgroupError):
                raise
            raise CgroupError(*err.args) from err
        return self._join(path, dict.fromkeys(self._dir(controller, path) for controller in controllers))

    def apply(self, path: str, limits: Limits) -> None:
        fresh = [c for c in self._needed_controllers(limits) if not os.path.exists(self._dir(c, path))]
        try:
            self._make(fresh, path)
            self._write(path, limits, fresh=False)
        except OSError as err:
            for controller in fresh:
                remove_tree(self._dir(controller, path))
            if isinstance(err, CgroupError):
                raise
            raise CgroupError(*err.args) from err
        for controller in fresh:
            self._migrate_processes(controller, path)

    def join(self, path: str) -> Join:
        return self._join(path, filter(os.path.exists, self._dirs(path)))

    def _join(self, path: str, directories: Iterable[str]) -> Join:
        tasks = tuple(f"{directory}/tasks" for directory in directories)
        oom_file = f"{self._dir('memory', path)}/memory.oom_control" if "memory" in self._tops else ""
        return Join(tasks, self._unified + path if self._unified else "", oom_file)

    def kill(self, path: str) -> None:
        switch = f"{self._unified}{path}/cgroup.kill"
        if self._unified and os.path.exists(switch):
            write(switch, "1")
        else:
            signal_every(lambda: self.pids(path), signal.SIGKILL)
        # A process that v1 has frozen dies only when it is thawed, and a container may freeze cgroups below its own.
        for directory, _, _ in os.walk(self._dir("freezer", path)):
            with suppress(CgroupError):  # the cgroup is gone
                write(f"{directory}/freezer.state", "THAWED")

    def freeze(self, path: str, frozen: bool) -> None:
        if self._unified:
            write(f"{self._unified}{path}/cgroup.freeze", str(int(frozen)))
        else:
            write(f"{self._dir('freezer', path)}/freezer.state", "FROZEN" if frozen else "THAWED")

    def is_frozen(self, path: str) -> bool:
        if self._unified:
            return read(f"{self._unified}{path}/cgroup.freeze") == "1"
        return read(f"{self._dir('freezer', path)}/freezer.state") in ("FROZEN", "FREEZING")

    def pids(self, path: str) -> list[int]:
        return sorted({pid for directory in self._all_dirs(path) for pid in pids_of(directory)})

    def remove(self, path: str) -> bool:
        removed = [remove_tree(directory) for directory in self._all_dirs(path)]  # all of them, even after a failure
        return all(removed)

    def children(self, path: str) -> list[str]:
        return sorted({name for directory in self._dirs(path) for name in subdirectory_names(directory)})

    def mounts(self, in_all_hierarchies: bool = False) -> list[tuple[str, str, str]]:
        # cgroup v2 is left out, because programs that find it mounted look for their limits there.
        mounted = [c for c in self._tops if in_all_hierarchies or c in MOUNTED_CONTROLLERS]
        by_top: dict[str, list[str]] = {}
        for controller in mounted:
            by_top.setdefault(self._tops[controller], []).append(controller)
        return [("cgroup", ",".join(names), os.path.basename(top)) for top, names in by_top.items()]

    def usage(self, path: str) -> Usage | None:
        directory = self._dir("memory", path)
        if not os.path.exists(directory):
            return None
        memory = read_table(f"{directory}/memory.stat")
        used = read_int(f"{directory}/memory.usage_in_bytes") or 0
        limit = read_int(f"{directory}/memory.limit_in_bytes") or 0
        with_swap = read_int(f"{directory}/memory.memsw.usage_in_bytes")
        return Usage(
            cpu_ns=read_int(f"{self._dir('cpuacct', path)}/cpuacct.usage") or 0,
            memory_bytes=used,
            working_set_bytes=max(used - memory.get("total_inactive_file", 0), 0),
            rss_bytes=memory.get("total_rss", 0),
            page_faults=memory.get("total_pgfault", 0),
            major_page_faults=memory.get("total_pgmajfault", 0),
            memory_limit_bytes=limit if 0 < limit < UNLIMITED_BYTES else None,
            swap_bytes=None if with_swap is None else max(with_swap - used, 0),
            pids=read_int(f"{self._dir('pids', path)}/pids.current") or 0,
        )

    def counters(self, path: str) -> dict[str, int]:
        acct, cpu, memory, pids = (self._dir(name, path) for name in ("cpuacct", "cpu", "memory", "pids"))
        cpu_stat = read_table(f"{cpu}/cpu.stat")
        memory_stat = read_table(f"{memory}/memory.stat")
        counters = {
            "cpu_user_ns": read_int(f"{acct}/cpuacct.usage_user"),
            "cpu_system_ns": read_int(f"{acct}/cpuacct.usage_sys"),
            "periods": cpu_stat.get("nr_periods"),
            "throttled_periods": cpu_stat.get("nr_throttled"),
            "throttled_ns": cpu_stat.get("throttled_time"),
            "cache_bytes": memory_stat.get("total_cache"),
            "mapped_bytes": memory_stat.get("total_mapped_file"),
            "kernel_bytes": read_int(f"{memory}/memory.kmem.usage_in_bytes"),
            "memory_max_bytes": read_int(f"{memory}/memory.max_usage_in_bytes"),
            "memory_failures": read_int(f"{memory}/memory.failcnt"),
            "oom_kills": read_table(f"{memory}/memory.oom_control").get("oom_kill"),
            "threads": read_int(f"{pids}/pids.current") or 0,
            "threads_max": read_int(f"{pids}/pids.max"),
        }
        return {name: value for name, value in counters.items() if value is not None}

    def _needed_controllers(self, limits: Limits) -> list[str]:
        freezer = () if self._unified else ("freezer",)  # v2 can freeze too
        needed = {
            *(self._tops if limits.in_all_hierarchies else REQUIRED_CONTROLLERS),
            *freezer,
            *(controller for controller, _, _ in v1_writes(limits)),
        }
        return [controller for controller in self._tops if controller in needed]

    def _dir(self, controller: str, path: str) -> str:
        return self._tops.get(controller, "/nonexistent") + path

    def _dirs(self, path: str) -> list[str]:
        return [top + path for top in dict.fromkeys(self._tops.values())]

    def _all_dirs(self, path: str) -> list[str]:
        """All directories of the cgroup, in every hierarchy."""
        return [*self._dirs(path), *([self._unified + path] if self._unified else [])]

    def _write(self, path: str, limits: Limits, fresh: bool) -> None:
        writes = [(f"{self._dir(c, path)}/{name}", value) for c, name, value in v1_writes(limits) if c in self._tops]
        writes = [(file, value) for file, value in writes if not is_missing_swap_file(file)]
        if self._unified and limits.hugepage_bytes and "hugetlb" not in self._tops:
            V2(Path(self._unified)).delegate(path)
            hugepages = v2_writes(Limits(hugepage_bytes=limits.hugepage_bytes))
            writes += [(f"{self._unified}{path}/{name}", value) for _, name, value in hugepages]
        if fresh:
            for file, same in groupby(writes, itemgetter(0)):
                write(file, *(value for _, value in same))
        else:
            write_all([*self._child_quotas(path, limits), *_grow_first(writes)])

    def _child_quotas(self, path: str, limits: Limits) -> list[tuple[str, str]]:
        """Return the writes that lower the child cgroups' CPU quotas to the new limit.

        cgroup v1 rejects a parent quota that is below a child's quota, even if the child is empty.
        """
        directory = self._dir("cpu", path)
        writes = []
        if limits.cpu_quota_us > 0:
            for name in subdirectory_names(directory):
                period = read_int(f"{directory}/{name}/cpu.cfs_period_us") or CPU_PERIOD_US
                highest = limits.cpu_quota_us * period // (limits.cpu_period_us or CPU_PERIOD_US)
                if (read_int(file := f"{directory}/{name}/cpu.cfs_quota_us") or 0) > highest:
                    writes.append((file, str(highest)))
        return writes

    def _make(self, controllers: Iterable[str], path: str) -> None:
        for controller in controllers:
            create_cgroup(self._dir(controller, path))
            if controller == "cpuset":
                self._seed_cpuset(path)

    def _migrate_processes(self, controller: str, path: str) -> None:
        """Move a cgroup's processes into the hierarchy of a newly added controller."""
        directory = self._dir(controller, path)
        # Repeat a few times, to catch children that were forked while their parent was being moved.
        for _ in range(MIGRATE_ROUNDS):
            for pid in set(pids_of(self._dir("pids", path))) - set(pids_of(directory)):
                try:
                    write(f"{directory}/cgroup.procs", str(pid))
                except CgroupError as err:
                    if err.errno != errno.ESRCH:  # the process has exited
                        raise

    def _seed_cpuset(self, path: str) -> None:
        """Copy CPUs and memory nodes from parent cgroups, because a new v1 cpuset is empty and accepts no processes."""
        top = self._tops["cpuset"]
        parent = top
        for name in path.strip("/").split("/"):
            child = f"{parent}/{name}"
            for file in ("cpuset.cpus", "cpuset.mems"):
                if not read(f"{child}/{file}"):
                    write(f"{child}/{file}", read(f"{parent}/{file}"))
            parent = child


def _grow_first(writes: list[tuple[str, str]]) -> list[tuple[str, str]]:
    """Reorder the writes so that the memory limit never exceeds the combined memory and swap limit."""
    names = [os.path.basename(file) for file, _ in writes]
    if "memory.memsw.limit_in_bytes" not in names or "memory.limit_in_bytes" not in names:
        return writes
    at = names.index("memory.limit_in_bytes")
    file, value = writes[at]
    if 0 <= int(value) <= (read_int(file) or 0):
        return writes
    return [*writes[:at], writes[at + 1], writes[at], *writes[at + 2 :]]
