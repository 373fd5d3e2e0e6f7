"""Emulates cgroups for a user who cannot create them, by polling the memory usage of processes in /proc.

Each emulated cgroup is a plain directory. It contains the files from which the container reads its limits (see
``limit_files.py``). Limits on CPU and devices are not enforced. Only a container's tracer enforces ``pids.max``.

See proc(5) for the formats of the files in /proc.
"""

import asyncio
import os
import shutil
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from knarr.concurrency.clock import EARLY_S, until_tick
from knarr.cri_runtime.cgroups import limit_files, oom
from knarr.cri_runtime.cgroups.base import Join, Usage
from knarr.cri_runtime.cgroups.files import ancestors, read, read_int, read_table, subdirectory_names
from knarr.cri_runtime.cgroups.limits import CPU_PERIOD_US, Limits
from knarr.cri_runtime.linux import usage
from knarr.cri_runtime.linux.container_pids import pids_by_container, signal_all
from knarr.linux import procfs
from knarr.linux.paths import Held
from knarr.linux.signals import signal_found
from knarr.storage.files import replace_file

CACHE_S = 0.5
"""How long a scan of /proc is used for statistics."""
BUSY_SHARE_MAX = 0.1
"""The share of the time that checks may take. They are less frequent for containers that are costly to measure."""
OOM_GROUP = "memory.oom.group"
TICK_NS = 10**9 // os.sysconf("SC_CLK_TCK")


@dataclass
class _Watch:
    """The state of the checks of one memory limit. The times are on the monotonic clock."""

    started_at: float = -oom.YOUNG_S
    due_at: float = 0.0
    resident_bytes: int = 0


class EmulatedCgroups:
    """Emulates cgroups with plain directories under ``top``, for users who have no access to real cgroups."""

    version = "none"

    def __init__(self, top: Path, find: Callable[..., dict[str, list[int]]] = pids_by_container) -> None:
        self._top = top
        self._find = find
        self._limited = {file.parent: _Watch() for file in top.rglob("memory.max") if read_int(file)}
        self._hierarchies = limit_files.hierarchies(procfs.cgroups("self"))
        self._changed = asyncio.Event()
        self._killed: set[int] = set()
        """The killed processes that still exist. Their memory no longer counts, or a second one would be killed."""
        self._foreign: set[tuple[str, int]] = set()
        self._seen: dict[str, list[int]] = {}
        self._seen_at = 0.0
        self._cpu_ns: dict[str, int] = {}
        """The highest CPU time seen for each container, which keeps the reported total from dropping when a process
        exits.
        """

    async def watch(self) -> None:
        """Kill processes in cgroups that exceed their memory limit, as the kernel would. Runs until canceled."""
        while True:
            due_at = min((watch.due_at for watch in self._limited.values()), default=None)
            self._changed.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(None if due_at is None else due_at - time.monotonic()):
                    await self._changed.wait()
            self._check_due_limits()

    def on_start(self, container: str) -> None:
        """Check the limits of a container and of its pod frequently for a while, because its program has started."""
        for directory, watch in self._limited.items():
            if directory.name == container or (directory / container).exists():
                watch.started_at = watch.due_at = time.monotonic()
                self._changed.set()

    def _check_due_limits(self) -> None:
        now = time.monotonic()
        due = {directory: watch for directory, watch in self._limited.items() if watch.due_at <= now + EARLY_S}
        if not due:
            return
        cpu_s = time.thread_time()
        self._scan()
        delays_s = [self._check(directory, watch, now) for directory, watch in due.items()]
        delay_s_min = min((time.thread_time() - cpu_s) / BUSY_SHARE_MAX, oom.IDLE_S)
        for watch, delay_s in zip(due.values(), delays_s, strict=True):
            is_idle = delay_s >= oom.IDLE_S
            watch.due_at = time.monotonic() + (until_tick(delay_s) if is_idle else max(delay_s, delay_s_min))

    def _check(self, directory: Path, watch: _Watch, now: float) -> float:
        """Enforce the limit of a container or a pod, and return the time until its next check."""
        limit = read_int(directory / "memory.max") or 0
        cgroups = [directory, *(directory / name for name in subdirectory_names(directory))]
        members = {
            pid: cgroup for cgroup in cgroups for pid in self._seen.get(cgroup.name, ()) if pid not in self._killed
        }
        # The resident size is cheap to read, but counts a shared page for each process.
        used = resident = usage.anonymous_and_shared(usage.live_threads(members).values(), "status", "Rss")
        if resident > 0.9 * limit:
            used = usage.used_bytes(list(members))
        if used > limit:
            self._kill_excess(members, limit)
        with suppress(FileNotFoundError):  # another thread has removed the cgroup
            _write_files(directory, usage.memory_files(min(used, limit), limit))
        growth = resident - watch.resident_bytes
        watch.resident_bytes = resident
        return oom.next_check_s(now - watch.started_at, growth, used, limit)

    def _kill_excess(self, members: dict[int, Path], limit: int) -> None:
        """Kill processes in the order of the kernel's OOM killer, until the remaining ones fit within ``limit``.

        If a chosen process's cgroup has ``memory.oom.group`` set, all processes of that container are killed.
        """
        threads = usage.live_threads(members)
        victims = oom.rank_victims(filter(None, map(_candidate, threads, threads.values(), strict=False)), limit)
        # Measure the memory again, because the caller's total may be too high. If a process exits during a measurement,
        # its shared pages are counted twice: once for that process, and again for the processes that are read later.
        # The loop below uses only this new measurement, because a process may free memory at any moment.
        surviving = usage.bytes_by_process(list(members))
        chosen: dict[Path, list[int]] = {}
        for victim in victims:
            if usage.total(surviving) <= limit:
                break
            if victim.pid in self._killed:
                continue
            cgroup = members[victim.pid]
            if read(cgroup / OOM_GROUP) == "1":
                pids = [pid for pid in members if members[pid] == cgroup]
            else:
                pids = [
                    pid for pid in threads if pid == victim.pid or usage.share_memory(threads[pid], threads[victim.pid])
                ]
            for pid in pids:
                surviving.pop(pid, None)
            self._killed.update(pids)
            chosen.setdefault(cgroup, []).extend(pids)
        for cgroup, pids in chosen.items():
            events = cgroup / "memory.events"
            replace_file(events, f"oom_kill {read_table(events).get('oom_kill', 0) + len(pids)}\n", durable=False)
            if read(cgroup / OOM_GROUP) == "1":
                signal_all(cgroup.name, signal.SIGKILL, self._find)
            else:
                signal_found(pids, signal.SIGKILL, partial(self.pids, cgroup.name))

    def missing_ancestors(self, path: str) -> list[str]:
        return [above for above in ancestors(path) if not self._dir(above).exists()]

    def create(self, path: str, limits: Limits) -> Join:
        self._dir(path).mkdir(parents=True, exist_ok=True)
        # Every user in the container must be able to read the directory, whatever the umask is.
        self._dir(path).chmod(0o755)
        self._seen_at = 0.0
        self.apply(path, limits)
        return self.join(path)

    def apply(self, path: str, limits: Limits) -> None:
        directory = self._dir(path)
        if OOM_GROUP in limits.unified:
            (directory / OOM_GROUP).write_text(limits.unified[OOM_GROUP])
        # In ``limits``, zero means that the current limit is kept, and a negative number removes the limit.
        limit = max(limits.memory_bytes or read_int(directory / "memory.max") or 0, 0)
        quota_us = limits.cpu_quota_us or read_int(directory / "cpu.cfs_quota_us") or -1
        period_us = limits.cpu_period_us or read_int(directory / "cpu.cfs_period_us") or CPU_PERIOD_US
        files = usage.memory_files(read_int(directory / "memory.current") or 0, limit)
        files |= limit_files.memory_files(limit) | limit_files.cpu_files(quota_us, period_us)
        pids_max = str(limits.pids or limits.unified.get("pids.max") or read(directory / "pids.max") or "max")
        _write_files(directory, files | {"pids.max": pids_max})
        if limit:
            self._limited.setdefault(directory, _Watch()).due_at = 0.0
            self._changed.set()
        else:
            self._limited.pop(directory, None)

    def join(self, path: str) -> Join:
        directory = self._dir(path)
        return Join((), "", str(directory / "memory.events"), str(directory), self._hierarchies)

    def kill(self, path: str) -> None:
        signal_all(self._dir(path).name, signal.SIGKILL, self._find)

    def freeze(self, path: str, frozen: bool) -> None:
        # The file says "1" whenever a process may be stopped, even if the caller dies between the two steps.
        if not frozen:
            signal_all(self._dir(path).name, signal.SIGCONT, self._find)
        (self._dir(path) / "cgroup.freeze").write_text(str(int(frozen)))
        if frozen:
            signal_all(self._dir(path).name, signal.SIGSTOP, self._find)

    def is_frozen(self, path: str) -> bool:
        return read(self._dir(path) / "cgroup.freeze") == "1"

    def pids(self, path: str) -> list[int]:
        return self._find().get(self._dir(path).name, [])

    def remove(self, path: str) -> bool:
        directory = self._dir(path)
        if directory.exists():
            if self.pids(path) or not all(self.remove(f"{path}/{name}") for name in self.children(path)):
                return False
            shutil.rmtree(directory)
        self._limited.pop(directory, None)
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
        used = usage.used_bytes(pids)
        limit = read_int(directory / "memory.max")
        if directory not in self._limited:
            with suppress(FileNotFoundError):  # another thread has removed the cgroup
                _write_files(directory, usage.memory_files(used, limit))
        return Usage(self._cpu_ns[name], used, used, used, memory_limit_bytes=limit, pids=len(pids))

    def counters(self, path: str) -> dict[str, int]:
        return {}

    def _dir(self, path: str) -> Path:
        return self._top / path.strip("/")

    def _recent(self, container: str) -> list[int]:
        """Return a container's pids from a briefly cached scan of /proc."""
        if time.monotonic() > self._seen_at + CACHE_S:
            self._scan()
        return self._seen.get(container, [])

    def _scan(self) -> None:
        self._seen = self._find(self._foreign)
        self._seen_at = time.monotonic()
        self._killed.intersection_update(pid for pids in self._seen.values() for pid in pids)


def _write_files(directory: Path, contents: dict[str, str]) -> None:
    """Overwrite files in such a way that a reader never sees an empty file.

    The files are changed in place instead of being replaced, because they are bind-mounted into a container.
    """
    for name, text in contents.items():
        data = f"{text}\n".encode()
        with Held(os.open(directory / name, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC)) as fd:
            os.fchmod(fd, 0o644)
            os.write(fd, data.ljust(os.fstat(fd).st_size, b"\n"))
            os.ftruncate(fd, len(data))


def _candidate(pid: int, thread: int) -> oom.Candidate | None:
    with suppress(OSError):  # it has exited
        sizes = procfs.sizes(thread, "status")
        resident = sum(sizes.get(name, 0) for name in ("VmRSS", "VmSwap", "VmPTE"))
        return oom.Candidate(pid, resident, int(procfs.read(thread, "oom_score_adj"))) if resident else None
    return None


def _ticks(pid: int) -> int:
    """Return the CPU ticks of a process and its reaped children, or 0 if the process has exited."""
    try:
        stat = procfs.Stat(pid)
    except OSError:
        return 0
    return stat.cpu_ticks + stat.reaped_cpu_ticks
