"""Metrics of pods and containers under cadvisor's names, for ListMetricDescriptors and ListPodSandboxMetrics.

Label values have the order of the descriptor's label keys. Seconds are whole numbers, since CRI's Metric has integers.
Source: CRI v1; the names are those in a kubelet's /metrics/cadvisor.
"""

import asyncio
import itertools
import os
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from knarr.cri_runtime.cgroups import Usage
from knarr.cri_runtime.pod.isolation import isolation
from knarr.cri_runtime.pod.layer_usage import LayerUsage
from knarr.cri_runtime.pod.state import Container, RuntimeState, Sandbox
from knarr.linux import procfs
from knarr.protos.cri import runtime_pb2 as cri

FILES_MAX = 20_000
"""The maximum number of open files to count per container, which limits the cost of collecting metrics."""
LABELS = ("container", "id", "image", "name", "namespace", "pod")
SECOND_NS = 1_000_000_000

TABLE: dict[str, tuple[int, tuple[str, ...], str]] = {
    "container_blkio_device_usage_total": (cri.COUNTER, ("device", "operation"), "Bytes moved to and from a device"),
    "container_cpu_cfs_periods_total": (cri.COUNTER, (), "Elapsed enforcement periods"),
    "container_cpu_cfs_throttled_periods_total": (cri.COUNTER, (), "Throttled periods"),
    "container_cpu_cfs_throttled_seconds_total": (cri.COUNTER, (), "Time throttled, in seconds"),
    "container_cpu_system_seconds_total": (cri.COUNTER, (), "Time in the kernel, in seconds"),
    "container_cpu_usage_seconds_total": (cri.COUNTER, ("cpu",), "CPU time, in seconds"),
    "container_cpu_user_seconds_total": (cri.COUNTER, (), "Time in user space, in seconds"),
    "container_file_descriptors": (cri.GAUGE, (), "Open file descriptors"),
    "container_fs_inodes_free": (cri.GAUGE, ("device",), "Free inodes of the file system of writable layers"),
    "container_fs_inodes_total": (cri.GAUGE, ("device",), "Inodes of the file system of writable layers"),
    "container_fs_limit_bytes": (cri.GAUGE, ("device",), "Size of the file system of writable layers"),
    "container_fs_reads_bytes_total": (cri.COUNTER, ("device",), "Bytes read from a device"),
    "container_fs_reads_total": (cri.COUNTER, ("device",), "Reads from a device"),
    "container_fs_usage_bytes": (cri.GAUGE, ("device",), "Bytes of the writable layer"),
    "container_fs_writes_bytes_total": (cri.COUNTER, ("device",), "Bytes written to a device"),
    "container_fs_writes_total": (cri.COUNTER, ("device",), "Writes to a device"),
    "container_last_seen": (cri.GAUGE, (), "Time of the last measurement, in seconds since the epoch"),
    "container_memory_cache": (cri.GAUGE, (), "Bytes of page cache"),
    "container_memory_failcnt": (cri.COUNTER, (), "Times the memory limit was hit"),
    "container_memory_failures_total": (cri.COUNTER, ("failure_type", "scope"), "Page faults"),
    "container_memory_kernel_usage": (cri.GAUGE, (), "Bytes of kernel memory"),
    "container_memory_mapped_file": (cri.GAUGE, (), "Bytes of mapped files"),
    "container_memory_max_usage_bytes": (cri.GAUGE, (), "Maximum memory usage, in bytes"),
    "container_memory_rss": (cri.GAUGE, (), "Bytes of anonymous memory"),
    "container_memory_swap": (cri.GAUGE, (), "Bytes of swap"),
    "container_memory_usage_bytes": (cri.GAUGE, (), "Memory in use, in bytes, page cache included"),
    "container_memory_working_set_bytes": (cri.GAUGE, (), "Working set, in bytes"),
    "container_network_receive_bytes_total": (cri.COUNTER, ("interface",), "Bytes received"),
    "container_network_receive_errors_total": (cri.COUNTER, ("interface",), "Errors while receiving"),
    "container_network_receive_packets_dropped_total": (cri.COUNTER, ("interface",), "Received packets dropped"),
    "container_network_receive_packets_total": (cri.COUNTER, ("interface",), "Packets received"),
    "container_network_transmit_bytes_total": (cri.COUNTER, ("interface",), "Bytes sent"),
    "container_network_transmit_errors_total": (cri.COUNTER, ("interface",), "Errors while sending"),
    "container_network_transmit_packets_dropped_total": (cri.COUNTER, ("interface",), "Sent packets dropped"),
    "container_network_transmit_packets_total": (cri.COUNTER, ("interface",), "Packets sent"),
    "container_oom_events_total": (cri.COUNTER, (), "Processes killed by the OOM killer"),
    "container_pressure_cpu_stalled_seconds_total": (cri.COUNTER, (), "Time all tasks waited for CPU"),
    "container_pressure_cpu_waiting_seconds_total": (cri.COUNTER, (), "Time some tasks waited for CPU"),
    "container_pressure_io_stalled_seconds_total": (cri.COUNTER, (), "Time all tasks waited for I/O"),
    "container_pressure_io_waiting_seconds_total": (cri.COUNTER, (), "Time some tasks waited for I/O"),
    "container_pressure_memory_stalled_seconds_total": (cri.COUNTER, (), "Time all tasks waited for memory"),
    "container_pressure_memory_waiting_seconds_total": (cri.COUNTER, (), "Time some tasks waited for memory"),
    "container_processes": (cri.GAUGE, (), "Processes"),
    "container_sockets": (cri.GAUGE, (), "Open sockets"),
    "container_spec_cpu_period": (cri.GAUGE, (), "CPU period, in microseconds"),
    "container_spec_cpu_quota": (cri.GAUGE, (), "CPU quota, in microseconds per period"),
    "container_spec_cpu_shares": (cri.GAUGE, (), "CPU shares"),
    "container_spec_memory_limit_bytes": (cri.GAUGE, (), "Memory limit, in bytes; 0 for none"),
    "container_spec_memory_swap_limit_bytes": (cri.GAUGE, (), "Memory and swap limit, in bytes; 0 for none"),
    "container_start_time_seconds": (cri.GAUGE, (), "Start time, in seconds since the epoch"),
    "container_threads": (cri.GAUGE, (), "Threads"),
    "container_threads_max": (cri.GAUGE, (), "Maximum number of threads; 0 for no limit"),
    "container_ulimits_soft": (cri.GAUGE, ("ulimit",), "Soft limits of the container's first process"),
}
"""Maps each metric name to its type, its extra label keys and its help text."""

Row = tuple[str, int, tuple[str, ...]]
"""One metric sample, as (metric name, value, values of the metric's extra labels)."""

COUNTERS = {
    "container_cpu_cfs_periods_total": ("periods", 1),
    "container_cpu_cfs_throttled_periods_total": ("throttled_periods", 1),
    "container_cpu_cfs_throttled_seconds_total": ("throttled_ns", SECOND_NS),
    "container_cpu_system_seconds_total": ("cpu_system_ns", SECOND_NS),
    "container_cpu_user_seconds_total": ("cpu_user_ns", SECOND_NS),
    "container_memory_cache": ("cache_bytes", 1),
    "container_memory_failcnt": ("memory_failures", 1),
    "container_memory_kernel_usage": ("kernel_bytes", 1),
    "container_memory_mapped_file": ("mapped_bytes", 1),
    "container_memory_max_usage_bytes": ("memory_max_bytes", 1),
    "container_oom_events_total": ("oom_kills", 1),
    "container_threads": ("threads", 1),
    "container_threads_max": ("threads_max", 1),
}
"""Maps metric names to the cgroup counter to read and the divisor that converts its unit."""


def descriptors() -> list[cri.MetricDescriptor]:
    """Return descriptors for all pod and container metrics."""
    return [
        cri.MetricDescriptor(name=name, help=text, label_keys=(*LABELS, *extra_labels))
        for name, (_, extra_labels, text) in TABLE.items()
    ]


class Metrics:
    """Reads the metrics of cgroups, processes, writable layers and network devices."""

    def __init__(self, runtime: RuntimeState, layers: LayerUsage) -> None:
        self._runtime = runtime
        self._layers = layers

    async def sandbox(self, sandbox: Sandbox) -> cri.PodSandboxMetrics:
        """The metrics of the pod's network and of its running containers."""
        record = sandbox.record
        meta = sandbox.record.message.metadata
        response = cri.PodSandboxMetrics(pod_sandbox_id=record.id)
        labels = ("", record.id, "", "", meta.namespace, meta.name)
        if sandbox.supervisor and not record.host_network:
            response.metrics.extend(_messages(_network_rows(sandbox.supervisor.pid), labels))
        for container in self._runtime.containers_of(record.id):
            if container.record.status.state == "running":
                await self._layers.measure(container)
                rows = await asyncio.to_thread(self._rows_now, container)
                config = container.record.message
                own = (config.metadata.name, container.record.id, config.image.image, container.record.id)
                metrics = response.container_metrics.add(container_id=container.record.id)
                metrics.metrics.extend(_messages(rows, (*own, meta.namespace, meta.name)))
        return response

    def _rows_now(self, container: Container) -> list[Row]:
        return list(self._rows(container))

    def _rows(self, container: Container) -> Iterator[Row]:
        cgroup = container.record.cgroup
        counters = self._runtime.cgroups.counters(cgroup)
        for name, (key, divisor) in COUNTERS.items():
            yield name, counters.get(key, 0) // divisor, ()
        pids = self._runtime.cgroups.pids(cgroup)
        yield from usage_rows(self._runtime.cgroups.usage(cgroup) or Usage())
        yield from _process_rows(container.record.status.pid, pids)
        yield from _disk_rows(self._runtime.container_home(container.record.id), container.layer)
        yield from spec_rows(cri.LinuxContainerResources.FromString(container.record.resources))
        yield "container_start_time_seconds", container.record.status.started_at // SECOND_NS, ()
        yield "container_last_seen", int(time.time()), ()
        directory = self._runtime.cgroups.join(cgroup).directory
        if directory:
            for resource in ("cpu", "io", "memory"):
                yield from pressure_rows(resource, _lines(f"{directory}/{resource}.pressure"))


def _messages(rows: list[Row] | Iterator[Row], labels: tuple[str, ...]) -> list[cri.Metric]:
    return [
        cri.Metric(
            name=name,
            metric_type=TABLE[name][0],  # type: ignore[arg-type]
            label_values=(*labels, *extra_labels),
            value=cri.UInt64Value(value=value),
        )
        for name, value, extra_labels in rows
    ]


def usage_rows(usage: Usage) -> Iterator[Row]:
    """Yield CPU and memory metrics from a cgroup's usage."""
    yield "container_cpu_usage_seconds_total", usage.cpu_ns // SECOND_NS, ("total",)
    yield "container_memory_usage_bytes", usage.memory_bytes, ()
    yield "container_memory_working_set_bytes", usage.working_set_bytes, ()
    yield "container_memory_rss", usage.rss_bytes, ()
    yield "container_memory_swap", usage.swap_bytes or 0, ()
    for scope in ("container", "hierarchy"):
        yield "container_memory_failures_total", usage.page_faults, ("pgfault", scope)
        yield "container_memory_failures_total", usage.major_page_faults, ("pgmajfault", scope)


def spec_rows(resources: cri.LinuxContainerResources) -> Iterator[Row]:
    """Yield the ``container_spec_*`` metrics for a container's resource limits."""
    yield "container_spec_cpu_period", resources.cpu_period, ()
    yield "container_spec_cpu_shares", resources.cpu_shares, ()
    yield "container_spec_memory_limit_bytes", max(resources.memory_limit_in_bytes, 0), ()
    yield "container_spec_memory_swap_limit_bytes", max(resources.memory_swap_limit_in_bytes, 0), ()
    if resources.cpu_quota > 0:
        yield "container_spec_cpu_quota", resources.cpu_quota, ()


def _network_rows(pid: int) -> Iterator[Row]:
    with suppress(OSError):
        for device in isolation().network_devices(pid):
            yield "container_network_receive_bytes_total", device.rx_bytes, (device.name,)
            yield "container_network_receive_packets_total", device.rx_packets, (device.name,)
            yield "container_network_receive_errors_total", device.rx_errors, (device.name,)
            yield "container_network_receive_packets_dropped_total", device.rx_dropped, (device.name,)
            yield "container_network_transmit_bytes_total", device.tx_bytes, (device.name,)
            yield "container_network_transmit_packets_total", device.tx_packets, (device.name,)
            yield "container_network_transmit_errors_total", device.tx_errors, (device.name,)
            yield "container_network_transmit_packets_dropped_total", device.tx_dropped, (device.name,)


def pressure_rows(resource: str, lines: list[str]) -> Iterator[Row]:
    """Yield pressure stall metrics from the lines of a cgroup's ``<resource>.pressure`` file."""
    for line in lines:
        kind, *fields = line.split()
        total = dict(field.split("=", 1) for field in fields).get("total", "0")
        verb = {"some": "waiting", "full": "stalled"}[kind]
        yield f"container_pressure_{resource}_{verb}_seconds_total", int(total) // 1_000_000, ()


def _process_rows(first: int, pids: list[int]) -> Iterator[Row]:
    descriptors_open = sockets = 0
    for name in itertools.islice(_open_files(pids), FILES_MAX):
        descriptors_open += 1
        sockets += name.startswith("socket:")
    yield "container_processes", len(pids), ()
    yield "container_file_descriptors", descriptors_open, ()
    yield "container_sockets", sockets, ()
    for line in _lines(f"/proc/{first}/limits"):
        if line.startswith("Max open files"):
            soft = line.split()[3]
            yield "container_ulimits_soft", int(soft) if soft.isdigit() else 0, ("max_open_files",)


def _open_files(pids: list[int]) -> Iterator[str]:
    """Yield the open files of the given processes, skipping processes that have exited."""
    for pid in pids:
        with suppress(OSError):
            yield from procfs.open_files(pid)


def _disk_rows(home: Path, layer: tuple[int, int, int] | None) -> Iterator[Row]:
    filesystem = os.statvfs(home)
    device = (str(home.stat().st_dev),)
    if layer is not None:
        yield "container_fs_usage_bytes", layer[1], device
    yield "container_fs_limit_bytes", filesystem.f_blocks * filesystem.f_frsize, device
    yield "container_fs_inodes_total", filesystem.f_files, device
    yield "container_fs_inodes_free", filesystem.f_ffree, device


def _lines(path: str) -> list[str]:
    """Read a file's lines, or return an empty list if the file cannot be read."""
    try:
        return Path(path).read_text().splitlines()
    except OSError:
        return []
