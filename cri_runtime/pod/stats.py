"""The resource usage of containers and pods, as CRI messages."""

import time
from collections.abc import Sequence
from dataclasses import replace

from knarr.concurrency.tasks import gather
from knarr.cri_runtime.cgroups import Usage
from knarr.cri_runtime.pod.isolation import isolation
from knarr.cri_runtime.pod.layer_usage import LayerUsage
from knarr.cri_runtime.pod.state import Container, RuntimeState, Sandbox
from knarr.linux import procfs
from knarr.protos.cri import runtime_pb2 as cri


class Stats:
    """Reads the usage from cgroups, writable layers and network devices."""

    def __init__(self, runtime: RuntimeState, layers: LayerUsage) -> None:
        self._runtime = runtime
        self._layers = layers

    async def container(self, container: Container) -> cri.ContainerStats:
        """Return a container's resource usage. The writable layer's size may be stale if it is slow to measure."""
        await self._layers.measure(container)
        return self._container(container)

    def _container(self, container: Container) -> cri.ContainerStats:
        record = container.record
        config = container.record.message
        stats = cri.ContainerStats()
        stats.attributes.id = record.id
        stats.attributes.metadata.CopyFrom(config.metadata)
        stats.attributes.labels.update(config.labels)
        stats.attributes.annotations.update(config.annotations)
        usage = self._runtime.cgroups.usage(record.cgroup) or Usage()
        container.cpu_sample = fill_usage(stats, usage, container.cpu_sample)
        if container.layer is not None:
            layer = stats.writable_layer
            layer.fs_id.mountpoint = str(self._runtime.root)
            layer.timestamp, layer.used_bytes.value, layer.inodes_used.value = container.layer
        return stats

    async def sandbox(self, sandbox: Sandbox) -> cri.PodSandboxStats:
        """Return a pod's resource usage, summed over its running containers. CPU time includes exited containers."""
        record = sandbox.record
        config = sandbox.record.message
        stats = cri.PodSandboxStats()
        stats.attributes.id = record.id
        stats.attributes.metadata.CopyFrom(config.metadata)
        stats.attributes.labels.update(config.labels)
        stats.attributes.annotations.update(config.annotations)
        containers = self._runtime.containers_of(record.id)
        running = [container for container in containers if container.record.status.state == "running"]
        stats.linux.containers.extend(await gather([self.container(container) for container in running]))
        usages = {c.record.id: self._runtime.cgroups.usage(c.record.cgroup) for c in containers}
        sandbox.cpu_ns |= {name: usage.cpu_ns for name, usage in usages.items() if usage}
        total = sum((usages[container.record.id] or Usage() for container in running), Usage())
        total = replace(total, cpu_ns=sum(sandbox.cpu_ns.values()))
        sandbox.cpu_sample = fill_usage(stats.linux, total, sandbox.cpu_sample)
        stats.linux.process.timestamp = time.time_ns()
        stats.linux.process.process_count.value = total.pids
        if sandbox.supervisor and not record.host_network:
            _fill_network(stats.linux.network, _devices(sandbox.supervisor.pid))
        return stats


def fill_usage(
    stats: cri.ContainerStats | cri.LinuxPodSandboxStats, usage: Usage, before: tuple[int, int]
) -> tuple[int, int]:
    """Copy ``usage`` into ``stats``, and return a new (timestamp, CPU time) sample.

    The CPU usage rate is computed relative to the previous sample, ``before``.
    """
    now = time.time_ns()
    stats.cpu.timestamp = stats.memory.timestamp = now
    stats.cpu.usage_core_nano_seconds.value = usage.cpu_ns
    elapsed = now - before[0]
    rate = (usage.cpu_ns - before[1]) * 1_000_000_000 // elapsed if before[0] and elapsed > 0 else 0
    stats.cpu.usage_nano_cores.value = max(rate, 0)
    memory = stats.memory
    memory.usage_bytes.value = usage.memory_bytes
    memory.working_set_bytes.value = usage.working_set_bytes
    memory.rss_bytes.value = usage.rss_bytes
    memory.page_faults.value = usage.page_faults
    memory.major_page_faults.value = usage.major_page_faults
    if usage.memory_limit_bytes is not None:
        memory.available_bytes.value = max(usage.memory_limit_bytes - usage.working_set_bytes, 0)
    if usage.swap_bytes is not None and isinstance(stats, cri.ContainerStats):
        stats.swap.timestamp = now
        stats.swap.swap_usage_bytes.value = usage.swap_bytes
    return now, usage.cpu_ns


def _devices(pid: int) -> list[procfs.Device]:
    try:
        return isolation().network_devices(pid)
    except OSError:
        return []


def _fill_network(usage: cri.NetworkUsage, devices: Sequence[procfs.Device]) -> None:
    usage.timestamp = time.time_ns()
    for index, counters in enumerate(devices):
        device = usage.default_interface if index == 0 else usage.interfaces.add()
        device.name = counters.name
        device.rx_bytes.value = counters.rx_bytes
        device.rx_errors.value = counters.rx_errors
        device.tx_bytes.value = counters.tx_bytes
        device.tx_errors.value = counters.tx_errors
