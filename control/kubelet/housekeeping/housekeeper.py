"""Runs all housekeeping of one node: log rotation, image collection, removal of exited containers, eviction."""

import asyncio
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path

from knarr.concurrency.tasks import TaskGroup
from knarr.containers.leniencies import Leniency
from knarr.control.kubelet.config.settings import Settings
from knarr.control.kubelet.config.thresholds import DISK, MEMORY, PIDS
from knarr.control.kubelet.housekeeping.evictor import Evictor
from knarr.control.kubelet.housekeeping.image_gc import ImageCollector
from knarr.control.kubelet.housekeeping.signals import SignalReader
from knarr.control.kubelet.housekeeping.usage_meter import UsageMeter
from knarr.control.kubelet.logs.paths import link_log, link_name
from knarr.control.kubelet.logs.rotator import Rotator, RunningLog
from knarr.control.kubelet.node.machine import Machine
from knarr.control.kubelet.shared_state import Services
from knarr.control.kubelet.worker import PodWorker
from knarr.protos.k8s import core_v1_pb2 as core

TRANSITION_REASONS = {
    MEMORY: ("NodeHasSufficientMemory", "NodeHasInsufficientMemory"),
    DISK: ("NodeHasNoDiskPressure", "NodeHasDiskPressure"),
    PIDS: ("NodeHasSufficientPID", "NodeHasInsufficientPID"),
}
"""The event reasons for each pressure condition, as (pressure ended, pressure began)."""

CONTAINER_GC_INTERVAL_S = 60.0
"""How often the node's limit on exited containers is enforced, in seconds."""


class Housekeeper:
    """Runs log rotation, garbage collection and eviction.

    ``changed`` is called when the node's pressure conditions change.
    """

    def __init__(
        self,
        services: Services,
        settings: Settings,
        workers: Mapping[str, PodWorker],
        changed: Callable[[], None],
        machine: Machine,
    ) -> None:
        self._services = services
        self._workers = workers
        self._changed = changed
        runtime = services.runtime
        volumes = services.volumes.root
        self._node = core.Node()
        self._node.metadata.name = self._node.metadata.uid = services.node.name  # as in Kubernetes' events
        self._linked: set[str] = set()
        self._exited_max = settings.dead.total
        gauge = SignalReader(runtime, volumes, machine.memory_bytes if "memory" in machine.simulated else 0)
        meter = UsageMeter(runtime, volumes, services.node.cgroup_root)
        self.rotator = Rotator(runtime, settings.logs, self._running_logs)
        self.collector = ImageCollector(runtime, gauge, settings.images, self._warn)
        self.evictor = Evictor(
            workers, gauge, meter, self.collector, settings.eviction, self._warn, self._report_pressures
        )
        self._reported: frozenset[str] = frozenset()

    @property
    def pressures(self) -> frozenset[str]:
        """The node's pressure conditions that are true."""
        return self.evictor.pressures

    async def run(self) -> None:
        """Run until canceled."""
        async with TaskGroup() as tasks:
            tasks.create_task(self.rotator.run(), name="log-rotation")
            tasks.create_task(self.collector.run(), name="image-collection")
            tasks.create_task(self.evictor.run(), name="eviction")
            tasks.create_task(self._collect_containers(), name="ended-containers")

    async def _collect_containers(self) -> None:
        """Enforce the limit on exited containers by removing the containers and logs of the oldest finished pods."""
        while self._exited_max >= 0:
            await asyncio.sleep(CONTAINER_GC_INTERVAL_S)
            known = [
                runtime for pod_worker in self._workers.values() if (runtime := pod_worker.subject.runtime) is not None
            ]
            exited = [container for runtime in known for container in runtime.containers if container.over]
            surplus = len(exited) - self._exited_max
            for worker in sorted(
                (pod_worker for pod_worker in self._workers.values() if pod_worker.is_over), key=_finished_at
            ):
                runtime = worker.subject.runtime
                if surplus > 0 and runtime is not None:
                    surplus -= len(runtime.containers)
                    worker.discard()

    def _running_logs(self) -> Iterator[RunningLog]:
        """Yield the logs of the pods' running containers, and create any missing symlinks for log collectors."""
        logs = Path(self._services.node.log_root)
        linked = set()
        for worker in list(self._workers.values()):
            runtime = worker.subject.runtime
            if runtime is None:
                continue
            for container in runtime.containers:
                if not container.running or not container.log_path:
                    continue
                linked.add(container.id)
                if container.id not in self._linked:  # or an earlier kubelet started it
                    name = link_name(runtime.name, runtime.namespace, container.name, container.id)
                    link_log(logs, name, container.log_path)
                yield RunningLog(
                    container.id, container.log_path, partial(self._report_rotation, worker, container.name)
                )
        self._linked = linked

    def _report_rotation(self, worker: PodWorker, container: str) -> None:
        if worker.subject.pod is not None:
            self._services.recorder.not_portable(worker.subject.pod, Leniency.ROTATED_LOG, f"container {container}")

    def _warn(self, reason: str, message: str) -> None:
        self._services.recorder.warning(self._node, reason, message)

    def _report_pressures(self, pressures: frozenset[str]) -> None:
        name = self._services.node.name
        for condition in sorted(pressures ^ self._reported):
            reason = TRANSITION_REASONS[condition][condition in pressures]
            self._services.recorder.normal(self._node, reason, f"Node {name} status is now: {reason}")
        self._reported = pressures
        self._changed()


def _finished_at(worker: PodWorker) -> float:
    runtime = worker.subject.runtime
    return max((container.finished_s for container in runtime.containers), default=0.0) if runtime is not None else 0.0
