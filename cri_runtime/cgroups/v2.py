"""Cgroups v2: the unified hierarchy."""

import errno
from pathlib import Path

from knarr.cri_runtime.cgroups.base import CgroupError, Join, Usage
from knarr.cri_runtime.cgroups.devices import restrict
from knarr.cri_runtime.cgroups.files import (
    ancestors,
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
from knarr.cri_runtime.cgroups.limits import Limits, v2_writes
from knarr.linux.privileges import PRIVILEGES

CONTROLLERS = ("cpu", "memory", "pids", "cpuset", "hugetlb", "io")
TOP_LEAF = "init"
"""The child cgroup into which existing processes are moved when knarr runs inside a container.

A non-root cgroup cannot both contain processes and enable controllers for its children.
"""


class V2:
    """The cgroup v2 implementation. ``top`` is the mount point of the cgroup2 file system."""

    version = "v2"

    def __init__(self, top: Path) -> None:
        self._top = top

    def missing_ancestors(self, path: str) -> list[str]:
        return [above for above in ancestors(path) if not self._dir(above).exists()]

    def create(self, path: str, limits: Limits) -> Join:
        try:
            self._dir(path).mkdir(parents=True, exist_ok=True)
            self.delegate(path)
            self.apply(path, limits)
        except OSError as err:
            self.remove(path)
            if isinstance(err, CgroupError):
                raise
            raise CgroupError(*err.args) from err
        return self.join(path)

    def apply(self, path: str, limits: Limits) -> None:
        directory = self._dir(path)
        if limits.memory_bytes > 0:
            _refuse_less_than_used(directory, limits.memory_bytes)
        writes = [(directory / name, value) for _, name, value in v2_writes(limits)]
        write_all(
            [(file, value) for file, value in writes if not is_missing_swap_file(file) and _should_write(file, value)]
        )
        if limits.devices is not None and not PRIVILEGES.is_confined:  # there the kernel refuses to create device files
            restrict(directory, limits.devices)

    def join(self, path: str) -> Join:
        directory = self._dir(path)
        return Join((), str(directory), str(directory / "memory.events"))

    def kill(self, path: str) -> None:
        if (self._dir(path) / "cgroup.kill").exists():
            write(self._dir(path) / "cgroup.kill", "1")

    def freeze(self, path: str, frozen: bool) -> None:
        write(self._dir(path) / "cgroup.freeze", str(int(frozen)))

    def is_frozen(self, path: str) -> bool:
        return read(self._dir(path) / "cgroup.freeze") == "1"

    def pids(self, path: str) -> list[int]:
        return pids_of(self._dir(path))

    def remove(self, path: str) -> bool:
        return remove_tree(self._dir(path))

    def children(self, path: str) -> list[str]:
        return subdirectory_names(self._dir(path))

    def mounts(self, in_all_hierarchies: bool = False) -> list[tuple[str, str, str]]:
        return [("cgroup2", "", "")]

    def usage(self, path: str) -> Usage | None:
        directory = self._dir(path)
        if not directory.exists():
            return None
        memory = read_table(directory / "memory.stat")
        used = read_int(directory / "memory.current") or 0
        return Usage(
            cpu_ns=read_table(directory / "cpu.stat").get("usage_usec", 0) * 1000,
            memory_bytes=used,
            working_set_bytes=max(used - memory.get("inactive_file", 0), 0),
            rss_bytes=memory.get("anon", 0),
            page_faults=memory.get("pgfault", 0),
            major_page_faults=memory.get("pgmajfault", 0),
            memory_limit_bytes=read_int(directory / "memory.max"),
            swap_bytes=read_int(directory / "memory.swap.current"),
            pids=read_int(directory / "pids.current") or len(self.pids(path)),
        )

    def counters(self, path: str) -> dict[str, int]:
        directory = self._dir(path)
        cpu, memory, events = (read_table(directory / name) for name in ("cpu.stat", "memory.stat", "memory.events"))
        counters = {
            "cpu_user_ns": cpu.get("user_usec", 0) * 1000,
            "cpu_system_ns": cpu.get("system_usec", 0) * 1000,
            "periods": cpu.get("nr_periods"),
            "throttled_periods": cpu.get("nr_throttled"),
            "throttled_ns": cpu.get("throttled_usec", 0) * 1000,
            "cache_bytes": memory.get("file"),
            "mapped_bytes": memory.get("file_mapped"),
            "kernel_bytes": memory.get("kernel"),
            "memory_max_bytes": read_int(directory / "memory.peak"),
            "memory_failures": events.get("max"),
            "oom_kills": events.get("oom_kill"),
            "threads": read_int(directory / "pids.current") or len(read(directory / "cgroup.threads").split()),
            "threads_max": read_int(directory / "pids.max"),
        }
        return {name: value for name, value in counters.items() if value is not None}

    def _dir(self, path: str) -> Path:
        return self._top / path.strip("/")

    def delegate(self, path: str) -> None:
        """Enable the available controllers in every ancestor of a cgroup. Raises CgroupError."""
        directory = self._top
        for name in path.strip("/").split("/"):
            available = set(read(directory / "cgroup.controllers").split()) & set(CONTROLLERS)
            missing = available - set(read(directory / "cgroup.subtree_control").split())
            if missing:
                self._enable_controllers(directory, " ".join(f"+{c}" for c in sorted(missing)))
            directory = directory / name

    def _enable_controllers(self, directory: Path, controllers: str) -> None:
        """Enable controllers for the children of ``directory``. Raises CgroupError."""
        try:
            write(directory / "cgroup.subtree_control", controllers)
        except CgroupError as err:
            if err.errno != errno.EBUSY or directory != self._top:
                raise
            _move_processes(directory, directory / TOP_LEAF)
            write(directory / "cgroup.subtree_control", controllers)


def _should_write(file: Path, value: str) -> bool:
    """Return whether a value should be written to a cgroup file.

    If the file's controller is unavailable, CPU weights and "unlimited" values are skipped, and real limits raise
    CgroupError.
    """
    if file.name == "memory.oom.group":  # the kubelet sets it for every container, also where memory has no controller
        return file.exists()
    controller = file.name.partition(".")[0]
    if (
        file.exists()
        or controller not in CONTROLLERS
        or controller in read(file.with_name("cgroup.controllers")).split()
    ):
        return True
    if file.name == "cpu.weight" or value.split()[:1] == ["max"] or (file.name.startswith("hugetlb.") and value == "0"):
        return False
    text = f"the cgroup lacks the controller {controller}: remove the limit, or run 'ctl doctor'"
    raise CgroupError(errno.ENOTSUP, text, str(file))


def _move_processes(source: Path, target: Path) -> None:
    """Move all processes to another cgroup, including processes that are forked during the move. Raises CgroupError."""
    target.mkdir(exist_ok=True)
    while pids := read(source / "cgroup.procs").split():
        for pid in pids:
            try:
                write(target / "cgroup.procs", pid)
            except CgroupError as err:
                if err.errno != errno.ESRCH:  # the process has exited
                    raise


def _refuse_less_than_used(directory: Path, memory_bytes: int) -> None:
    """Raise CgroupError if a memory limit is below the unreclaimable usage, because cgroup v2 would kill processes."""
    stat = read_table(directory / "memory.stat")
    used = (read_int(directory / "memory.current") or 0) - stat.get("file", 0) + stat.get("shmem", 0)
    if memory_bytes < used:
        text = f'cannot write "{memory_bytes}": {used} bytes are in use'
        raise CgroupError(errno.EBUSY, text, str(directory / "memory.max"))
