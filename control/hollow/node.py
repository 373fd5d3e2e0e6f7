"""A simulated node, which runs the kubelet's pod workers and reports its status to the API server."""

import asyncio
import logging
import random
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from knarr.control.client import Informer, errors
from knarr.control.hollow.runtime import HollowExecutor, HollowProber, HollowRuntime
from knarr.control.kubelet.decisions.admission import rejection
from knarr.control.kubelet.decisions.plan import View
from knarr.control.kubelet.decisions.state import PodRuntime
from knarr.control.kubelet.node.machine import Machine
from knarr.control.kubelet.node.nodestatus import STATUS_EVERY_S, Identity, NodeReporter, node_allocatable
from knarr.control.kubelet.shared_state import Services
from knarr.control.kubelet.worker import PodWorker
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)

RETRY_S = 2.0

Start = Callable[[Coroutine[Any, Any, None]], object]


@dataclass(frozen=True)
class ReportPacing:
    """The lease renewal interval in seconds, and a semaphore that limits how many nodes report at once."""

    every_s: float
    slots: asyncio.Semaphore


class HollowWorker(PodWorker):
    """A pod worker for the fake runtime, which uses no files and completes every action instantly."""

    def __init__(self, services: Services, runtime: HollowRuntime, uid: str) -> None:
        super().__init__(services, uid)
        self._executor = HollowExecutor(self.subject, runtime, self.wake)
        self._prober = HollowProber(services.runtime, services.http, self.wake, self._record_probe_event)

    async def _report(self, pod: core.Pod, runtime: PodRuntime, view: View, now: float) -> bool:
        """Write the status only when no action is in progress. Actions finish instantly, so steps are not reported."""
        return not self._busy and await super()._report(pod, runtime, view, now)

    async def _unmount(self) -> None:
        """Do nothing, because a simulated pod has no mounts."""

    def _clean(self) -> None:
        """Do nothing, because a hollow pod has no files to clean up."""


class HollowReporter(NodeReporter):
    """Registers a hollow node and keeps its lease and status up to date, using few API requests.

    ``known`` is the shared Node informer. ``pacing`` limits how many nodes write at once.
    """

    def __init__(
        self, services: Services, identity: Identity, machine: Machine, known: Informer[core.Node], pacing: ReportPacing
    ) -> None:
        super().__init__(services.client, services.runtime, identity, machine)
        self._known = known
        self._pacing = pacing

    async def run(self) -> None:
        """Report until canceled."""
        clock = asyncio.get_running_loop().time
        reported_at = -STATUS_EVERY_S
        while True:
            wait_s = self._pacing.every_s * random.uniform(0.8, 1.0)  # jitter, so that nodes do not report in lockstep
            try:
                async with self._pacing.slots:
                    # No event reports a Node that was created and deleted during a gap in the watch.
                    is_unseen = self._known.get(self.identity.name) is None
                    if is_unseen or self._changed.is_set() or clock() - reported_at >= STATUS_EVERY_S:
                        self._changed.clear()
                        await self._report()
                        reported_at = clock()
                    await self._renew()
            except errors.ApiError as err:
                log.info("cannot report node", extra={"node": self.identity.name, "cause": err.message})
                self.node = None
                reported_at = -STATUS_EVERY_S
                wait_s = RETRY_S
            with suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    await self._changed.wait()

    def forget(self) -> None:
        """Discard the cached Node, so that it is read again, or registered again if it was deleted."""
        self.node = None
        self.wake()

    async def _list_images(self) -> None:
        """Do nothing, because a simulated node has no images."""

    async def _read(self) -> core.Node:
        """Return the Node, preferably from the shared informer cache."""
        return self._known.get(self.identity.name) or await super()._read()


class HollowNode:
    """Manages one worker for each pod on a simulated node. ``start`` launches a background task."""

    def __init__(self, services: Services, runtime: HollowRuntime, reporter: HollowReporter, start: Start) -> None:
        self._services = services
        self._runtime = runtime
        self.reporter = reporter
        self._start = start
        self._allocatable = node_allocatable(reporter.identity, reporter.machine)
        self._workers: dict[str, PodWorker] = {}

    def pod_changed(self, old: core.Pod | None, new: core.Pod | None) -> None:
        """Notify the worker of a pod that the pod was updated or deleted in the API."""
        before = self._workers.get(old.metadata.uid) if old is not None else None
        if before is not None and new is None:
            before.on_deleted()
        if new is None:
            return
        worker = self._workers.get(new.metadata.uid)
        if worker is not None:
            worker.update(new)
            return
        others = [
            other.subject.pod for other in self._workers.values() if other.is_active and other.subject.pod is not None
        ]
        worker = self._workers[new.metadata.uid] = HollowWorker(self._services, self._runtime, new.metadata.uid)
        worker.update(new)
        is_new = worker.is_active and not new.status.HasField("startTime")
        if is_new and (rejected := rejection(new, others, self._allocatable)) is not None:
            worker.refuse(rejected.message, rejected.reason)
        self._start(self._run(worker))

    async def _run(self, worker: PodWorker) -> None:
        await worker.run()
        del self._workers[worker.uid]
