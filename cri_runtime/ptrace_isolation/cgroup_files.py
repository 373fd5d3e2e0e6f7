"""Makes the files in /sys/fs/cgroup describe the container instead of the host, in the host's cgroup version.

- A file with a *limit* comes from the runtime's emulated cgroup. If the container has no such limit, it gets the real
  file. If knarr itself runs in a container, programs then find the limits of that outer container.
- A file with *usage* is generated from /proc when it is opened. A counter that knarr cannot measure shows 0.

The kernel documents these files in Documentation/admin-guide/cgroup-v{1,2}.
"""

import os
import re
import time
from contextlib import suppress

from knarr.cri_runtime.linux import usage
from knarr.cri_runtime.ptrace_isolation.descriptors import by_process
from knarr.cri_runtime.ptrace_isolation.union import Mount, Node, Union
from knarr.cri_runtime.syscalls.files import SHARED
from knarr.cri_runtime.syscalls.results import NewDescriptor
from knarr.cri_runtime.syscalls.threads import Threads
from knarr.linux import compat, procfs
from knarr.linux.paths import Held

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.shim.spec import Spec

TOP = b"/sys/fs/cgroup"
_LIMIT = re.compile(r"(memory|cpu|pids)\.(max|high|cfs_\w+_us|(soft_|memsw\.)?limit_in_bytes)")
_USAGE = re.compile(
    r"cpuacct\..*|blkio.*\.io_.*|cgroup\.(procs|threads|controllers)|tasks|memory\.oom_control|"
    r"(cpu|io|memory|pids)\.(.*\.)?(current|peak|(max_)?usage_in_bytes|failcnt|(numa_)?stat|events|pressure)(\.local)?"
)
_PIDS_NAMES = "pids.max", "pids.current"
_REFRESH_S = 1.0
"""How often a usage file is updated while a program keeps it open."""
_BUSY_SHARE_MAX = 0.1
"""The share of the time that the tracer may spend on measuring memory."""


class CgroupFiles:
    """A container's cgroup files. ``directory`` is the result of :func:`directory_of`."""

    def __init__(self, threads: Threads, directory: str) -> None:
        self._threads = threads
        self._directory = directory
        self._pids_max = -1
        with suppress(FileNotFoundError):  # knarr 0.10 has created the container
            self._pids_max = os.open(f"{directory}/pids.max", os.O_RDONLY)
        self._exited_s = 0.0, 0.0
        self._cpu_s = 0.0, 0.0
        self._memory_bytes = self._peak_bytes = 0
        self._memory_due_at = 0.0
        self._copies: dict[Node, tuple[NewDescriptor, float]] = {}
        """The in-memory copy of each usage file that may be open, and the time at which it must be updated."""

    def read_pids_max(self) -> int | None:
        """Return the container's current limit on threads, if it has one."""
        text = os.pread(self._pids_max, 32, 0).strip() if self._pids_max >= 0 else b""
        return int(text) if text.isdigit() else None

    def add_cpu_time(self, user_s: float, system_s: float) -> None:
        """Count the CPU time of a process that has exited, and whose parent is outside the container."""
        self._exited_s = self._exited_s[0] + user_s, self._exited_s[1] + system_s

    def open(self, node: Node, flags: int) -> NewDescriptor | None:
        """Open the container's version of a file below ``TOP``. Return None if the real file is right."""
        name = os.fsdecode(os.path.basename(node.path))
        if node.mount.source:  # the user has mounted this file on purpose
            return None
        if limit := _LIMIT.fullmatch(name):
            with suppress(FileNotFoundError):
                if not node.in_upper or not _read(f"{self._directory}/{limit[1]}.max").startswith("max"):
                    return NewDescriptor(os.open(f"{self._directory}/{name}", os.O_RDONLY), flags)
        if not _USAGE.fullmatch(name):
            return None
        node = next((known for known in self._copies if known.path == node.path), node)
        copy = self._copies[node][0] if node in self._copies else NewDescriptor(compat.memfd_create(name), 0)
        self._update(node, copy)
        return NewDescriptor(os.dup(copy.fd), flags)

    def refresh(self) -> float | None:
        """Update the usage files that are still open, and return the milliseconds until this must be called again."""
        if not self._copies:
            return None
        if due := [node for node, (_, due_at) in self._copies.items() if due_at <= time.monotonic()]:
            links = {link for _, links in by_process(self._threads) for link in links.values()}
            for node in due:
                copy, _ = self._copies.pop(node)
                if os.readlink(copy.path) in links:
                    with suppress(OSError):  # the host's cgroup has been removed
                        self._update(node, copy)
        return _REFRESH_S * 1000

    def _update(self, node: Node, copy: NewDescriptor) -> None:
        name = os.fsdecode(os.path.basename(node.path))
        data = self._text_of(name, _read(node.host)).encode()
        os.pwrite(copy.fd, data.ljust(os.fstat(copy.fd).st_size, b"\n"), 0)  # a reader never sees old digits
        os.ftruncate(copy.fd, len(data))
        self._copies[node] = copy, time.monotonic() + _REFRESH_S

    def _text_of(self, name: str, real: str) -> str:
        """Return the content of a usage file. ``real`` is the host's, which is empty if the host lacks the file."""
        if name == "cgroup.controllers":
            return " ".join(dict.fromkeys([*real.split(), "cpu", "memory", "pids"])) + "\n"
        if name.startswith(("io.stat", "blkio.")):
            return "Total 0\n" if name.startswith("blkio.") else ""
        measure = {"memory": self._memory, "cpu": self._cpu, "cpuacct": self._cpu}.get(name.split(".")[0], self._tasks)
        if (own := measure().get(name)) is None:  # replace each number with 0, but keep names such as "avg10"
            return re.sub(r"(?<![^\s=])\d+", "0", re.sub(r"\.\d\d\b", ".00", real))
        if not (real and name.endswith((".stat", ".events", ".events.local", ".oom_control"))):
            return own + "\n"
        # Keep the host's keys, because they differ between the cgroup versions, and programs expect all of them.
        values = dict(map(str.split, own.splitlines()))
        return "".join(f"{key} {values.get(key, 0)}\n" for key, *_ in map(str.split, real.splitlines()))

    def _pids(self) -> list[int]:
        pids = set()
        for thread in self._threads:
            with suppress(OSError):  # the thread has exited
                pids.add(thread.identity.pid)
        return sorted(pids)

    def _tasks(self) -> dict[str, str]:
        tids = "\n".join(map(str, self._threads.traced))
        count = str(sum(1 for _ in self._threads))
        pids = "\n".join(str(pid) for pid in self._pids() if pid in self._threads.traced)
        return {"cgroup.procs": pids, "cgroup.threads": tids, "tasks": tids, "pids.current": count, "pids.peak": count}

    def _memory(self) -> dict[str, str]:
        if (started_at := time.monotonic()) >= self._memory_due_at:
            self._memory_bytes = usage.used_bytes(pids := self._pids())
            self._peak_bytes = max(self._peak_bytes, self._memory_bytes, *map(usage.peak_bytes, pids))
            self._memory_due_at = started_at + (time.monotonic() - started_at) / _BUSY_SHARE_MAX
        limit = _read(f"{self._directory}/memory.max").strip()
        files = usage.memory_files(self._memory_bytes, int(limit) if limit.isdigit() else None)
        peaks = "memory.peak", "memory.max_usage_in_bytes", "memory.memsw.max_usage_in_bytes"
        with suppress(FileNotFoundError):  # no process has been killed
            kills = _read(f"{self._directory}/memory.events").strip()
            files |= dict.fromkeys(("memory.events", "memory.events.local", "memory.oom_control"), kills)
        return files | dict.fromkeys(peaks, str(self._peak_bytes))

    def _cpu(self) -> dict[str, str]:
        user_s, system_s = self._exited_s
        for pid in self._pids():
            with suppress(OSError):  # the process has exited
                stat = procfs.Stat(pid)
                if pid in self._threads.traced or stat.parent in self._threads.traced:
                    user_s += (stat.cpu_ticks + stat.reaped_cpu_ticks - stat.system_ticks) / procfs.TICKS_PER_S
                    system_s += stat.system_ticks / procfs.TICKS_PER_S
        # A process takes its time with it if its parent does not wait for it, but a counter must never decrease.
        self._cpu_s = max(user_s, self._cpu_s[0]), max(system_s, self._cpu_s[1])
        return usage.cpu_files(*self._cpu_s, os.cpu_count() or 1)


def directory_of(spec: Spec) -> str:
    """Return the directory of the container's emulated cgroup, in which the runtime keeps the limits."""
    return spec["cgroup"]["limit_files"][0]["source"]


def add_missing(union: Union, spec: Spec) -> None:
    """Add empty files for those that the host lacks. For example, the root cgroup has no limits. Raises OSError."""
    required = {files["target"]: files["names"] for files in spec["cgroup"]["limit_files"]}
    top = os.fsdecode(TOP)
    if top in required:
        required[top] = [*required[top], *_PIDS_NAMES, "memory.peak", "cpu.stat"]
    else:
        required[f"{top}/pids"] = [*_PIDS_NAMES]
    for target, names in required.items():
        node = union.at(os.fsencode(target))
        missing = [name for name in names if not os.path.exists(f"{target}/{name}")]
        if node and node.mount.upper == b"/sys" and missing:
            os.makedirs(directory := os.path.realpath(spec["work"] + target), exist_ok=True)
            for name in missing:
                os.close(os.open(f"{directory}/{name}", os.O_CREAT, 0o444))
            union.attach(Mount(node.path, node.path, (os.fsencode(directory),), SHARED, is_readonly=True))


def _read(path: str | bytes) -> str:
    with Held(os.open(path, os.O_RDONLY)) as fd:
        return os.read(fd, 1 << 16).decode()
