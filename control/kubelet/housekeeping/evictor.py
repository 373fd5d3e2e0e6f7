"""The eviction manager: monitors free memory, disk space, inodes and process ids, and reclaims them at a threshold.

The order is the Kubernetes kubelet's: first remove terminated pods and unused images, then evict one pod at a time.
Pods that exceed their own limits of local storage are always evicted, regardless of the node's free resources.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Mapping

from knarr.concurrency.clock import until_tick
from knarr.concurrency.tasks import TaskGroup
from knarr.control.kubelet.config.settings import EvictionPolicy
from knarr.control.kubelet.config.thresholds import DISK, SIGNALS, Threshold
from knarr.control.kubelet.cri.runtime import RuntimeCallError
from knarr.control.kubelet.decisions.eviction.pressure import Levels, State, evaluate, thresholds_met
from knarr.control.kubelet.decisions.eviction.ranking import (
    Disks,
    eviction_message,
    exceeded_limit,
    is_critical,
    limits_storage,
    rank,
)
from knarr.control.kubelet.decisions.plan import Eviction, grace_of
from knarr.control.kubelet.housekeeping.image_gc import ImageCollector, Warn
from knarr.control.kubelet.housekeeping.signals import SignalReader
from knarr.control.kubelet.housekeeping.usage_meter import UsageMeter
from knarr.control.kubelet.worker import PodWorker

log = logging.getLogger(__name__)

INTERVAL_S = 10.0
"""The interval between eviction checks, in seconds."""
CLEANUP_S = 30.0
"""The number of seconds to wait for an evicted pod to terminate before the next eviction check."""
LIMITS_SHARE = 20
"""The factor that throttles checks of pods' storage limits, so that they run at most 1/20 of the time."""


class Evictor:
    """Evicts pods when the node runs low on resources, or when pods exceed their storage limits.

    ``changed`` is called with the node's pressure conditions whenever they change.
    """

    def __init__(
        self,
        workers: Mapping[str, PodWorker],
        gauge: SignalReader,
        meter: UsageMeter,
        collector: ImageCollector,
        policy: EvictionPolicy,
        warn: Warn,
        changed: Callable[[frozenset[str]], None],
    ) -> None:
        self._workers = workers
        self._gauge = gauge
        self._meter = meter
        self._collector = collector
        self._policy = policy
        self._warn = warn
        self._changed = changed
        self._state = State()
        self.pressures: frozenset[str] = frozenset()

    async def run(self) -> None:
        """Monitor node pressure and storage limits until canceled."""
        async with TaskGroup() as tasks:
            tasks.create_task(self._watch_node(), name="node-pressure")
            tasks.create_task(self._watch_limits(), name="storage-limits")

    async def _watch_node(self) -> None:
        while self._policy.thresholds:
            evicted = None
            try:
                evicted = await self.check_once()
            except (RuntimeCallError, OSError) as err:
                log.info("cannot relieve resource pressure", extra={"cause": str(err)})
            if evicted is None:
                await asyncio.sleep(until_tick(INTERVAL_S))
            else:
                await _wait_for_cleanup([evicted])

    async def check_once(self) -> PodWorker | None:
        """Check for node pressure, and relieve the most urgent shortage.

        Return the evicted pod's worker, if any. Raises RuntimeCallError.
        """
        await self._gauge.find_images()
        await self._gauge.measure_pods()
        levels = await asyncio.to_thread(self._gauge.read)
        verdict = evaluate(self._policy, levels, self._state, time.time())
        self._state = verdict.state
        if verdict.conditions != self.pressures:
            self.pressures = verdict.conditions
            self._changed(verdict.conditions)
        if not verdict.due:
            return None
        threshold = verdict.due[0]
        resource = SIGNALS[threshold.signal].resource
        log.warning(
            "eviction threshold met",
            extra={"signal": threshold.signal, "available": levels[threshold.signal].available},
        )
        self._warn("EvictionThresholdMet", f"Attempting to reclaim {resource}")
        if await self._reclaim(threshold):
            return None
        return await self._evict(threshold, levels)

    async def _reclaim(self, threshold: Threshold) -> bool:
        """Try to relieve disk pressure by removing terminated pods and unused images.

        Return whether that was enough.
        """
        if SIGNALS[threshold.signal].condition != DISK:
            return False
        if threshold.signal.startswith("nodefs") and self._gauge.has_image_disk:
            return False
        terminated = [
            worker for worker in self._workers.values() if worker.is_over and not worker.disk_released.is_set()
        ]
        for worker in terminated:
            worker.discard()
        await _wait_for_cleanup(terminated)
        await self._collector.remove_unused()
        levels = await asyncio.to_thread(self._gauge.read)
        return not thresholds_met(self._policy.thresholds, levels, with_minimum_reclaim=True)

    async def _evict(self, threshold: Threshold, levels: Levels) -> PodWorker | None:
        active = [worker for worker in self._workers.values() if worker.is_active]
        usage = await self._meter.measure([worker.subject for worker in active])
        remaining = {worker.uid: worker for worker in active if worker.is_active}  # pods may have terminated meanwhile
        pods = [worker.subject.pod for worker in remaining.values() if worker.subject.pod is not None]
        ranked = rank(pods, usage, threshold, Disks(self._gauge.has_image_disk))
        if not ranked:
            log.warning("no pod can be evicted", extra={"signal": threshold.signal})
            return None
        pod = ranked[0]
        worker = remaining[pod.metadata.uid]
        grace_s = 1 if threshold.is_hard else max(min(self._policy.grace_s_max, grace_of(pod)), 1)
        message = eviction_message(pod, usage.get(pod.metadata.uid), threshold, levels)
        worker.evict(Eviction(message, grace_s, is_disruption=True))
        return worker

    async def _watch_limits(self) -> None:
        while True:
            await asyncio.sleep(until_tick(INTERVAL_S))
            started = time.monotonic()
            try:
                await self.check_limits()
            except (RuntimeCallError, OSError) as err:
                log.info("cannot measure disk usage of pods", extra={"cause": str(err)})
            await asyncio.sleep(max(LIMITS_SHARE * (time.monotonic() - started) - INTERVAL_S, 0))

    async def check_limits(self) -> None:
        """Evict the pods that exceed their local storage limits. Raises RuntimeCallError."""
        limited = [
            worker
            for worker in self._workers.values()
            if worker.is_active and worker.subject.pod is not None and limits_storage(worker.subject.pod)
        ]
        if not limited:
            return
        usage = await self._meter.measure([worker.subject for worker in limited], per_pod=True)
        for worker in limited:
            pod = worker.subject.pod
            if pod is None or not worker.is_active or is_critical(pod) or worker.uid not in usage:
                continue
            if message := exceeded_limit(pod, usage[worker.uid], Disks(self._gauge.has_image_disk)):
                worker.evict(Eviction(message))


async def _wait_for_cleanup(workers: list[PodWorker]) -> None:
    """Wait, with a timeout, until the given pods have released their disk space."""
    try:
        async with asyncio.timeout(CLEANUP_S):
            for worker in workers:
                await worker.disk_released.wait()
    except TimeoutError:
        log.info("pods have not been cleaned up in time", extra={"pods": [worker.subject.key for worker in workers]})
