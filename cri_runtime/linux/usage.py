"""Measures processes through /proc on a node without cgroups, and formats the results as cgroup files.

Both the runtime daemon and a container's tracer use this module, so it must import little. See proc(5), and
Documentation/admin-guide/cgroup-v{1,2} in the kernel.
"""

from collections.abc import Iterable
from contextlib import suppress

from knarr.linux import compat, procfs
from knarr.linux.libc import syscall

KCMP_VM = 1
UNLIMITED_V1 = 0x7FFFFFFFFFFFF000
"""The value that cgroup v1 reports as the memory limit when no limit is set."""


def used_bytes(pids: list[int]) -> int:
    """Return the memory of the processes, counting each page once."""
    return total(bytes_by_process(pids))


def total(sizes: dict[int, int]) -> int:
    """Add up the result of :func:`bytes_by_process`."""
    # gVisor does not show which pages are shared. A sum would count those pages several times, and could get a
    # container killed while it is below its limit. On gVisor, only the largest process is therefore counted.
    return max(sizes.values(), default=0) if compat.IS_GVISOR else sum(sizes.values())


def bytes_by_process(pids: list[int]) -> dict[int, int]:
    """Return the memory usage of each process, with shared pages divided among the processes that share them."""
    if compat.IS_GVISOR:
        return {pid: _anonymous_bytes(pid) for pid in pids}
    # Between vfork(2) and exec, a child has its parent's address space, and each of them reports all of it.
    threads = live_threads(pids)
    return {
        pid: anonymous_and_shared([thread], "smaps_rollup", "Pss_")
        for pid, thread in threads.items()
        if not ((parent := _parent_of(thread)) in threads and share_memory(thread, threads[parent]))
    }


def _anonymous_bytes(pid: int) -> int:
    with suppress(OSError):  # the process has exited
        lines = procfs.read(pid, "smaps").split("\n")
        return sum(int(line.split()[1]) << 10 for line in lines if line.startswith("Anonymous:"))
    return 0


def live_threads(pids: Iterable[int]) -> dict[int, int]:
    """Map each pid to the thread ID under which /proc shows the process's memory. Exited processes are omitted."""
    threads = {}
    for pid in pids:
        with suppress(OSError):  # the process has exited
            threads[pid] = procfs.live_thread(pid)
    return threads


def _parent_of(pid: int) -> int:
    with suppress(OSError):  # it has exited
        return procfs.Stat(pid).parent
    return 0


def share_memory(thread: int, other: int) -> bool:
    """Return whether two threads have the same address space."""
    with suppress(OSError):  # one of them has exited, or the kernel lacks this call
        return syscall("kcmp", thread, other, KCMP_VM) == 0
    return False


def anonymous_and_shared(pids: Iterable[int], file: str, prefix: str) -> int:
    """Return the total anonymous and shared memory of the processes, in bytes, from ``/proc/PID/<file>``."""
    size = 0
    for pid in pids:
        with suppress(OSError):  # it has exited
            sizes = procfs.sizes(pid, file)  # gVisor shows only the whole resident size
            size += sizes.get(f"{prefix}Anon", sizes.get("VmRSS", 0)) + sizes.get(f"{prefix}Shmem", 0)
    return size


def peak_bytes(pid: int) -> int:
    """Return the largest resident size that a process has had, or 0 if the process has exited."""
    with suppress(OSError):
        return procfs.sizes(pid, "status").get("VmHWM", 0)
    return 0


def memory_files(used: int, limit: int | None) -> dict[str, str]:
    """Return the contents of the memory usage files, by file name. The sizes are in bytes. The page cache shows 0."""
    statistics = {
        **dict.fromkeys(("anon", "rss", "total_rss"), used),
        **dict.fromkeys(("file", "cache", "total_cache", "inactive_file", "total_inactive_file"), 0),
        **dict.fromkeys(("hierarchical_memory_limit", "hierarchical_memsw_limit"), limit or UNLIMITED_V1),
    }
    return {
        **dict.fromkeys(("memory.current", "memory.usage_in_bytes", "memory.memsw.usage_in_bytes"), str(used)),
        "memory.stat": "\n".join(f"{name} {value}" for name, value in statistics.items()),
    }


def cpu_files(user_s: float, system_s: float, cpus: int) -> dict[str, str]:
    """Return the contents of the CPU usage files, by file name. All of the time is attributed to the first CPU."""
    user, system = round(user_s * 1e9), round(system_s * 1e9)
    files = {
        "cpu.stat": f"usage_usec {(user + system) // 1000}\nuser_usec {user // 1000}\nsystem_usec {system // 1000}",
        "cpuacct.stat": f"user {user_s * procfs.TICKS_PER_S:.0f}\nsystem {system_s * procfs.TICKS_PER_S:.0f}",
        "cpuacct.usage_all": f"cpu user system\n0 {user} {system}" + "".join(f"\n{cpu} 0 0" for cpu in range(1, cpus)),
    }
    for suffix, time_ns in (("", user + system), ("_user", user), ("_sys", system)):
        files[f"cpuacct.usage{suffix}"] = str(time_ns)
        files[f"cpuacct.usage_percpu{suffix}"] = f"{time_ns} " + "0 " * (cpus - 1)
    return files
