"""Implements the Summary API (``/stats/summary``), which reports the resource usage of the node and its pods.

The field names come from Kubernetes' package k8s.io/kubelet/pkg/apis/stats/v1alpha1.
"""

import os
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from knarr.control.api.formats import times
from knarr.control.kubelet.api.stats import Sample, rate_nano_cores
from knarr.control.kubelet.api.volumestats import VolumeStats, VolumeUsage
from knarr.control.kubelet.cri.runtime import Runtime, RuntimeCallError
from knarr.control.kubelet.decisions.state import CONTAINER_NAME, POD_NAME, POD_NAMESPACE, POD_UID
from knarr.control.kubelet.kubelet import Kubelet
from knarr.control.kubelet.node.machine import read_cpu, read_memory, read_processes
from knarr.linux import procfs
from knarr.linux.constants import CLOCK_BOOTTIME
from knarr.protos.cri import runtime_pb2 as cri

Fields = dict[str, Any]
NODE = "node"
SECOND_NS = 10**9


@dataclass(frozen=True)
class HostUsage:
    """The resource usage of the host."""

    name: str
    started_s: float
    at_ns: int
    cpu_ns: int
    memory: tuple[int, int]
    """The available and the total memory, in bytes."""
    processes: tuple[int, int]
    """The number of free process IDs, and the maximum number of process IDs."""
    disk: os.statvfs_result | None = None
    devices: tuple[procfs.Device, ...] = ()
    rss_bytes: int = 0
    """The anonymous memory of all processes."""


@dataclass(frozen=True)
class Measurements:
    """The measurements from which a summary is built."""

    machine: HostUsage
    containers: Iterable[cri.ContainerStats]
    pods: Iterable[cri.PodSandboxStats] = ()
    started: Mapping[str, float] = field(default_factory=dict)
    """When pods (by uid) and containers (by id) started, as Unix time."""
    volumes: Iterable[VolumeUsage] = ()


class SummaryProvider:
    """Collects the data for ``/stats/summary``. It keeps the previous CPU samples to compute usage rates."""

    def __init__(self, kubelet: Kubelet) -> None:
        self._kubelet = kubelet
        self._runtime: Runtime = kubelet.services.runtime
        self._before: dict[str, Sample] = {}
        self.volumes = VolumeStats()

    async def read(self) -> Fields:
        """Return the current usage summary. Raises RuntimeCallError."""
        containers = (await self._runtime.call("ListContainerStats", cri.ListContainerStatsRequest())).stats
        try:
            pods = [*(await self._runtime.call("ListPodSandboxStats", cri.ListPodSandboxStatsRequest())).stats]
        except RuntimeCallError:  # containerd 1.6 has no statistics of pods
            pods = []
        volumes = await self.volumes.read(self._kubelet.workers.values())
        measured = Measurements(self._machine(containers), containers, pods, self._start_times(), volumes)
        samples = samples_of(measured)
        summary = build(measured, {key: rate_nano_cores(self._before.get(key), now) for key, now in samples.items()})
        self._before = samples
        return summary

    def _machine(self, containers: Iterable[cri.ContainerStats]) -> HostUsage:
        cpu = read_cpu()
        root = self._kubelet.services.volumes.root
        machine = self._kubelet.reporter.machine
        busy_ns = cpu.busy_ns
        memory = read_memory()
        rss_bytes = procfs.meminfo().get("AnonPages", 0)
        own = [row for row in containers if POD_UID in row.attributes.labels]
        if "cpu" in machine.simulated:
            busy_ns = sum(row.cpu.usage_core_nano_seconds.value for row in own)
        if "memory" in machine.simulated:
            used = sum(row.memory.working_set_bytes.value for row in own)
            memory = max(machine.memory_bytes - used, 0), machine.memory_bytes
            rss_bytes = sum(row.memory.rss_bytes.value for row in own)
        booted = time.time() - time.clock_gettime(CLOCK_BOOTTIME)
        return HostUsage(
            self._kubelet.services.node.name, booted, cpu.at_ns, busy_ns, memory, read_processes(),
            os.statvfs(root), tuple(procfs.network_devices("self")), rss_bytes,
        )  # fmt: skip

    def _start_times(self) -> dict[str, float]:
        started: dict[str, float] = {}
        for uid, worker in self._kubelet.workers.items():
            if worker.subject.pod is not None:
                started[uid] = float(worker.subject.pod.status.startTime.seconds)
            if worker.subject.runtime is not None:
                started |= {container.id: container.started_s for container in worker.subject.runtime.containers}
        return started


def samples_of(measured: Measurements) -> dict[str, Sample]:
    """Return the cumulative CPU times of the node and of each container, keyed by "node" or the container ID."""
    stats = {container.attributes.id: container.cpu for container in measured.containers}
    samples = {key: Sample(cpu.usage_core_nano_seconds.value, cpu.timestamp) for key, cpu in stats.items()}
    return {**samples, NODE: Sample(measured.machine.cpu_ns, measured.machine.at_ns)}


def build(measured: Measurements, rates: Mapping[str, int]) -> Fields:
    """Build the JSON document of ``/stats/summary``.

    ``rates`` holds the CPU usage of the node and each container, in nanocores.
    """
    pods: dict[str, Fields] = {}
    for stats in sorted(measured.containers, key=lambda container: container.attributes.metadata.name):
        labels = stats.attributes.labels
        if POD_UID in labels:
            pod = pods.setdefault(labels[POD_UID], _pod(labels, measured.started))
            pod["containers"].append(_container(stats, rates, measured.started))
    for uid, pod in pods.items():
        pod["cpu"] = _sum(pod["containers"], "cpu")
        pod["memory"] = _sum(pod["containers"], "memory")
        for sandbox in measured.pods:
            if sandbox.attributes.labels.get(POD_UID) == uid:
                pod |= _sandbox(sandbox)
    for usage in measured.volumes:
        if usage.pod_uid in pods:
            named = {"name": usage.volume, "pvcRef": {"name": usage.claim, "namespace": usage.namespace}}
            entry = {"time": _time(measured.machine.at_ns), **disk_fields(usage.disk), **named}
            pods[usage.pod_uid].setdefault("volume", []).append(entry)
    ordered = sorted(pods.values(), key=lambda pod: (pod["podRef"]["namespace"], pod["podRef"]["name"]))
    return {"node": _node(measured.machine, rates), "pods": ordered}


def _node(machine: HostUsage, rates: Mapping[str, int]) -> Fields:
    at = _time(machine.at_ns)
    free, total = machine.memory
    pids, pids_max = machine.processes
    node: Fields = {
        "nodeName": machine.name,
        "startTime": times.format_seconds(int(machine.started_s)),
        "cpu": {"time": at, "usageNanoCores": rates.get(NODE, 0), "usageCoreNanoSeconds": machine.cpu_ns},
        "memory": {
            "time": at, "availableBytes": free, "usageBytes": total - free, "workingSetBytes": total - free,
            "rssBytes": machine.rss_bytes,
        },
        "rlimit": {"time": at, "maxpid": pids_max, "curproc": pids_max - pids},
    }  # fmt: skip
    if machine.disk is not None:
        node["fs"] = {"time": at, **disk_fields(machine.disk)}
    if machine.devices:
        interfaces = [
            _device(device.name, device.rx_bytes, device.rx_errors, device.tx_bytes, device.tx_errors)
            for device in machine.devices
        ]
        node["network"] = {"time": at, **interfaces[0], "interfaces": interfaces}
    return node


def disk_fields(disk: os.statvfs_result) -> Fields:
    """Return the space and inode usage of a file system. Zero values are included, because alerts depend on them."""
    return {
        "availableBytes": disk.f_bavail * disk.f_frsize,
        "capacityBytes": disk.f_blocks * disk.f_frsize,
        "usedBytes": (disk.f_blocks - disk.f_bfree) * disk.f_frsize,
        "inodesFree": disk.f_ffree,
        "inodes": disk.f_files,
        "inodesUsed": disk.f_files - disk.f_ffree,
    }


def _device(name: str, rx_bytes: int, rx_errors: int, tx_bytes: int, tx_errors: int) -> Fields:
    return {"name": name, "rxBytes": rx_bytes, "rxErrors": rx_errors, "txBytes": tx_bytes, "txErrors": tx_errors}


def _pod(labels: Mapping[str, str], started: Mapping[str, float]) -> Fields:
    uid = labels[POD_UID]
    reference = {"name": labels[POD_NAME], "namespace": labels[POD_NAMESPACE], "uid": uid}
    return {"podRef": reference, "startTime": times.format_seconds(int(started.get(uid, 0))), "containers": []}


def _container(stats: cri.ContainerStats, rates: Mapping[str, int], started: Mapping[str, float]) -> Fields:
    key = stats.attributes.id
    memory = stats.memory
    layer = stats.writable_layer
    rate = stats.cpu.usage_nano_cores.value if stats.cpu.HasField("usage_nano_cores") else 0
    fields: Fields = {
        "name": stats.attributes.labels.get(CONTAINER_NAME, stats.attributes.metadata.name),
        "startTime": _time(int(started.get(key, 0) * SECOND_NS)),
        "cpu": {
            "time": _time(stats.cpu.timestamp),
            "usageNanoCores": rate or rates.get(key, 0),
            "usageCoreNanoSeconds": stats.cpu.usage_core_nano_seconds.value,
        },
        "memory": {
            "time": _time(memory.timestamp),
            "usageBytes": memory.usage_bytes.value,
            "workingSetBytes": memory.working_set_bytes.value,
            "rssBytes": memory.rss_bytes.value,
            "pageFaults": memory.page_faults.value,
            "majorPageFaults": memory.major_page_faults.value,
        },
    }
    if memory.HasField("available_bytes"):
        fields["memory"]["availableBytes"] = memory.available_bytes.value
    if layer.timestamp:
        used = {"usedBytes": layer.used_bytes.value, "inodesUsed": layer.inodes_used.value}
        fields["rootfs"] = {"time": _time(layer.timestamp), **used}
    if stats.HasField("swap"):
        fields["swap"] = {"time": _time(stats.swap.timestamp), "swapUsageBytes": stats.swap.swap_usage_bytes.value}
    return fields


def _sum(containers: list[Fields], part: str) -> Fields:
    """Add up the CPU or memory statistics of a pod's containers."""
    parts = [container[part] for container in containers]
    names = [name for name in parts[0] if name not in ("time", "availableBytes")]
    return {
        "time": max(usage["time"] for usage in parts),
        **{name: sum(usage[name] for usage in parts) for name in names},
    }


def _sandbox(stats: cri.PodSandboxStats) -> Fields:
    """Return a pod's process count and network statistics."""
    fields: Fields = {"process_stats": {"process_count": stats.linux.process.process_count.value}}
    network = stats.linux.network
    if network.HasField("default_interface"):
        interfaces = [
            _device(nic.name, nic.rx_bytes.value, nic.rx_errors.value, nic.tx_bytes.value, nic.tx_errors.value)
            for nic in (network.default_interface, *network.interfaces)
        ]
        fields["network"] = {"time": _time(network.timestamp), **interfaces[0], "interfaces": interfaces}
    return fields


def _time(at_ns: int) -> str:
    return times.format_micros(*divmod(at_ns, SECOND_NS))
