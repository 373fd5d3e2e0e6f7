"""Computes the CPU and memory usage of the node and its pods from the runtime's statistics and /proc."""

import time
from collections.abc import Collection, Mapping
from dataclasses import dataclass

from knarr.control.kubelet.cri.runtime import Runtime
from knarr.control.kubelet.decisions.state import CONTAINER_NAME, POD_NAME, POD_NAMESPACE, POD_UID
from knarr.control.kubelet.node.machine import CpuTimes, memory_used_bytes, read_cpu
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.knarr import node_pb2 as pb


@dataclass(frozen=True)
class Sample:
    """The cumulative CPU time of a container or the node at one time."""

    cpu_ns: int
    at_ns: int


def rate_nano_cores(before: Sample | None, after: Sample) -> int:
    """Return the CPU usage between two samples in nanocores, or 0 if the samples cannot be compared."""
    if before is None or after.at_ns <= before.at_ns or after.cpu_ns < before.cpu_ns:
        return 0
    return (after.cpu_ns - before.cpu_ns) * 1_000_000_000 // (after.at_ns - before.at_ns)


class Stats:
    """Keeps the previous samples, to turn CPU times into rates."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._before: dict[str, Sample] = {}
        self._node_before: CpuTimes | None = read_cpu()

    async def read(self, simulated: Collection[str] = ()) -> pb.StatsResponse:
        """Return the current CPU and memory usage of the node and its pods.

        If the runtime reports no CPU rate, the rate is averaged since the previous call. For each resource in
        ``simulated`` ("cpu" or "memory"), the node's usage is the sum over its pods instead of the host's usage.
        """
        listing = await self._runtime.call("ListContainerStats", cri.ListContainerStatsRequest())
        response = pb.StatsResponse(node=self._node())
        pods: dict[str, pb.PodStats] = {}
        seen: dict[str, Sample] = {}
        for stats in sorted(
            listing.stats, key=lambda s: (s.attributes.labels.get(POD_NAME, ""), s.attributes.metadata.name)
        ):
            labels = stats.attributes.labels
            if POD_UID in labels:
                pod = pods.setdefault(labels[POD_UID], _pod(labels))
                usage = self._usage(stats, seen)
                pod.containers.add(name=labels.get(CONTAINER_NAME, stats.attributes.metadata.name), usage=usage)
                pod.usage.cpu_nano_cores += usage.cpu_nano_cores
                pod.usage.memory_working_set_bytes += usage.memory_working_set_bytes
                pod.usage.timestamp_ns = max(pod.usage.timestamp_ns, usage.timestamp_ns)
        self._before = seen
        response.pods.extend(pods.values())
        if "cpu" in simulated:
            response.node.cpu_nano_cores = sum(pod.usage.cpu_nano_cores for pod in response.pods)
        if "memory" in simulated:
            response.node.memory_working_set_bytes = sum(pod.usage.memory_working_set_bytes for pod in response.pods)
        return response

    def _usage(self, stats: cri.ContainerStats, seen: dict[str, Sample]) -> pb.Usage:
        sample = Sample(stats.cpu.usage_core_nano_seconds.value, stats.cpu.timestamp)
        seen[stats.attributes.id] = sample
        reported = stats.cpu.usage_nano_cores.value if stats.cpu.HasField("usage_nano_cores") else 0
        return pb.Usage(
            cpu_nano_cores=reported or rate_nano_cores(self._before.get(stats.attributes.id), sample),
            memory_working_set_bytes=stats.memory.working_set_bytes.value,
            timestamp_ns=stats.cpu.timestamp,
        )

    def _node(self) -> pb.Usage:
        now = read_cpu()
        before = self._node_before
        self._node_before = now
        last = Sample(before.busy_ns, before.at_ns) if before is not None else None
        rate = rate_nano_cores(last, Sample(now.busy_ns, now.at_ns))
        return pb.Usage(cpu_nano_cores=rate, memory_working_set_bytes=memory_used_bytes(), timestamp_ns=time.time_ns())


def _pod(labels: Mapping[str, str]) -> pb.PodStats:
    known = dict(labels)
    return pb.PodStats(namespace=known.get(POD_NAMESPACE, ""), name=known.get(POD_NAME, ""), uid=known.get(POD_UID, ""))
