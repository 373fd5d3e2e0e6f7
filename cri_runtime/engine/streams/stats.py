"""The resource usage of a container, as Docker's stats, and its processes."""

import os
import pwd
import time

from knarr.containers.docker_responses import BlkioEntry, CpuStats, MemoryStats, NetworkStats, Processes, Sample
from knarr.cri_runtime.cgroups import Cgroups, Usage
from knarr.cri_runtime.cgroups.files import read
from knarr.cri_runtime.engine.errors import EngineError, Unsupported
from knarr.formats.rfc3339 import docker_time
from knarr.linux import procfs
from knarr.linux.constants import CLOCK_BOOTTIME
from knarr.processes import subprocesses

TITLES = ["UID", "PID", "PPID", "C", "STIME", "TTY", "TIME", "CMD"]
IO_LISTS = (
    "io_service_bytes",
    "io_serviced",
    "io_queue",
    "io_service_time",
    "io_wait_time",
    "io_merged",
    "io_time",
    "sectors",
)


def sample(cgroups: Cgroups, cgroup: str, pid: int, has_network: bool) -> Sample:
    """Return Docker's current stats. ``pid`` is the container's main process, or 0 if it is not running."""
    usage = cgroups.usage(cgroup) if cgroup and pid else None
    counters = cgroups.counters(cgroup) if usage else {}
    stats: Sample = {
        "read": docker_time(time.time_ns() if usage else 0),
        "pids_stats": {},
        "blkio_stats": {f"{name}_recursive": None for name in IO_LISTS},
        "num_procs": 0,
        "storage_stats": {},
        "cpu_stats": _cpu(usage, counters),
        "memory_stats": {},
    }
    if usage is None:
        return stats
    directory = cgroups.join(cgroup).directory
    stats["blkio_stats"].update(parse_io(read(f"{directory}/io.stat") if directory else ""))
    stats["pids_stats"]["current"] = usage.pids
    if "threads_max" in counters:
        stats["pids_stats"]["limit"] = counters["threads_max"]
    stats["memory_stats"] = _memory(usage, counters)
    if has_network and (networks := _networks(pid)):
        stats["networks"] = networks
    return stats


def _cpu(usage: Usage | None, counters: dict[str, int]) -> CpuStats:
    names = {"periods": "periods", "throttled_periods": "throttled_periods", "throttled_time": "throttled_ns"}
    stats: CpuStats = {
        "cpu_usage": {
            "total_usage": usage.cpu_ns if usage else 0,
            "usage_in_kernelmode": counters.get("cpu_system_ns", 0),
            "usage_in_usermode": counters.get("cpu_user_ns", 0),
        },
        "throttling_data": {name: counters.get(counter, 0) for name, counter in names.items()},
    }
    if usage:  # clients compute: total_usage / system_cpu_usage * online_cpus, between two samples
        online = os.cpu_count() or 1
        stats |= {"system_cpu_usage": time.clock_gettime_ns(CLOCK_BOOTTIME) * online, "online_cpus": online}
    return stats


def _memory(usage: Usage, counters: dict[str, int]) -> MemoryStats:
    """Build Docker's memory statistics, using both cgroup v1 and v2 field names because clients may read either."""
    host_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    details = {
        ("rss", "anon"): usage.rss_bytes,
        ("cache", "file"): counters.get("cache_bytes", 0),
        ("mapped_file", "file_mapped"): counters.get("mapped_bytes", 0),
        ("total_inactive_file", "inactive_file"): usage.memory_bytes - usage.working_set_bytes,
        ("pgfault",): usage.page_faults,
        ("pgmajfault",): usage.major_page_faults,
    }
    return {
        "usage": usage.memory_bytes,
        "max_usage": counters.get("memory_max_bytes", 0),
        "stats": {name: value for names, value in details.items() for name in names},
        "failcnt": counters.get("memory_failures", 0),
        "limit": min(usage.memory_limit_bytes or host_bytes, host_bytes),
    }


def parse_io(text: str) -> dict[str, list[BlkioEntry]]:
    """Parse cgroup v2's ``io.stat`` into Docker's block I/O statistics."""
    lists: dict[str, list[BlkioEntry]] = {"io_service_bytes_recursive": [], "io_serviced_recursive": []}
    for device, *words in map(str.split, text.splitlines()):
        major, minor = map(int, device.split(":"))
        values = {name: value for name, _, value in (word.partition("=") for word in words)}
        for rows, unit in zip(lists.values(), ("bytes", "ios"), strict=True):
            for op in ("read", "write"):
                rows.append({"major": major, "minor": minor, "op": op, "value": int(values.get(op[0] + unit, 0))})
    return lists


def _networks(pid: int) -> dict[str, NetworkStats]:
    try:
        if procfs.namespace(pid, "net") == procfs.namespace("self", "net"):
            return {}  # in the engine's own network namespace, the counters would include the host's traffic
        devices = procfs.network_devices(pid)
    except OSError:
        return {}
    return {
        device.name: {
            "rx_bytes": device.rx_bytes,
            "rx_packets": device.rx_packets,
            "rx_errors": device.rx_errors,
            "rx_dropped": device.rx_dropped,
            "tx_bytes": device.tx_bytes,
            "tx_packets": device.tx_packets,
            "tx_errors": device.tx_errors,
            "tx_dropped": device.tx_dropped,
        }
        for device in devices
    }


async def top(pids: list[int], ps_args: str) -> Processes:
    """List the processes in ``ps -ef`` format, or run the host's ps with custom ``ps_args``. Raises EngineError."""
    if ps_args.strip() in ("", "-ef"):
        return {"Titles": TITLES, "Processes": [row for pid in pids if (row := process_row(pid))]}
    try:
        result = await subprocesses.run(["ps", *ps_args.split(), "-q", ",".join(map(str, pids))])
        if result.returncode:  # some options cannot be combined with a list of processes
            result = await subprocesses.run(["ps", *ps_args.split()])
    except FileNotFoundError:
        raise Unsupported("options for top need 'ps' on the host (Debian's package procps)") from None
    if result.returncode:
        raise EngineError(f"ps: {result.stderr.decode(errors='replace').partition(chr(10))[0]}")
    return parse_ps(result.stdout.decode(errors="replace"), pids)


def parse_ps(text: str, pids: list[int]) -> Processes:
    """Parse the output of ps into a table, keeping only the rows for ``pids``. Raises EngineError."""
    header, _, lines = text.partition("\n")
    if "PID" not in (titles := header.split()):
        raise EngineError("Couldn't find PID field in ps output")
    column = titles.index("PID")
    pid_cells = [[str(pid)] for pid in pids]
    rows = (line.split(None, len(titles) - 1) for line in lines.splitlines())
    return {"Titles": titles, "Processes": [row for row in rows if row[column : column + 1] in pid_cells]}


def process_row(pid: int) -> list[str]:
    """Read a process's ``ps -ef`` columns from /proc, or return [] if the process has exited. Source: proc(5)."""
    try:
        stat = procfs.Stat(pid)
        cmdline = procfs.command(pid).strip()
        name = procfs.name(pid)
        uid = procfs.owner(pid)
    except OSError:
        return []
    used = stat.cpu_ticks // procfs.TICKS_PER_S
    age = time.clock_gettime(CLOCK_BOOTTIME) - stat.started_ticks / procfs.TICKS_PER_S
    started = time.localtime(time.time() - age)
    minutes, seconds = divmod(used, 60)
    return [
        _user(uid),
        str(pid),
        str(stat.parent),
        str(int(100 * used / age) if age > 0 else 0),
        time.strftime("%H:%M" if age < 86400 else "%b%d", started),
        f"pts/{stat.terminal & 0xFF}" if stat.terminal else "?",
        f"{minutes // 60:02d}:{minutes % 60:02d}:{seconds:02d}",
        cmdline or f"[{name}]",
    ]


def _user(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)
