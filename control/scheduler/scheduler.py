"""The scheduler's main loop.

Pods are placed one at a time, because each placement changes the resources that are left for the next pod. Bindings are
written in background tasks, so API latency does not limit the scheduling rate.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from knarr.concurrency import progress
from knarr.concurrency.cancellation import keep_cancellation
from knarr.concurrency.tasks import TaskGroup
from knarr.control.api import meta
from knarr.control.api.cluster import events
from knarr.control.api.pods import devices
from knarr.control.client import Client, Informer, errors
from knarr.control.client.events import EventRecorder
from knarr.control.client.informer import latest
from knarr.control.client.shared_informer import SharedInformer
from knarr.control.client.watchdog import Steps
from knarr.control.scheduler.cache import Cache, PodRecord, is_finished, record_of
from knarr.control.scheduler.decision import Decision, decide, with_cluster_state
from knarr.control.scheduler.filters import FILTERS
from knarr.control.scheduler.metrics import SchedulerMetrics
from knarr.control.scheduler.preemption import OCCUPANCY_FILTERS, Plan
from knarr.control.scheduler.preemptor import Preemptor
from knarr.control.scheduler.queue import Queue
from knarr.control.scheduler.volume_binder import VolumeBinder, VolumeBinding
from knarr.control.scheduler.workloads import Workloads
from knarr.protos.k8s import core_v1_pb2 as core
lazy from knarr.control.scheduler.devices.binder import DeviceBinder

if TYPE_CHECKING:
    from knarr.control.scheduler.devices.claims import PodClaims

log = logging.getLogger(__name__)

NAME = "default-scheduler"
BINDINGS_MAX = 64
"""The maximum number of bindings in progress. Scheduling pauses while this limit is reached."""

VOLUME_CAUSES = ("VolumeRestrictions", "NodeVolumeLimits", "VolumeBinding", "VolumeZone")
INTER_POD_CAUSES = ("InterPodAffinity", "PodTopologySpread")
NODE_CAUSES = tuple(FILTERS.values())


class Scheduler:
    """Assigns the pods whose spec.schedulerName is ``name`` to nodes."""

    def __init__(
        self,
        client: Client,
        name: str = NAME,
        now: Callable[[], float] = time.monotonic,
        metrics: SchedulerMetrics | None = None,
    ) -> None:
        self.metrics = metrics or SchedulerMetrics()
        self.client = client
        self.name = name
        self.now = now
        self.cache = Cache()
        self.queue = Queue()
        self.recorder = EventRecorder(client, name)
        self.pods: Informer[core.Pod] = SharedInformer(client, core.Pod)
        self.nodes: Informer[core.Node] = SharedInformer(client, core.Node)
        self.namespaces: Informer[core.Namespace] = SharedInformer(client, core.Namespace)
        self.pods.add_handler(self._pod_changed)
        self.nodes.add_handler(self._node_changed)
        self.namespaces.add_handler(self._namespace_changed)
        self.workloads = Workloads(client)
        self.binder = VolumeBinder(client, lambda: self._wake(*VOLUME_CAUSES), self.cache.nodes_using)
        self._devices: DeviceBinder | None = None
        self.preemptor = Preemptor(client, self.recorder, self.pods)
        self._changed = asyncio.Event()
        self._first = 0
        self._slots = asyncio.Semaphore(BINDINGS_MAX)

    async def run(self) -> None:
        """Schedule until canceled."""
        async with TaskGroup() as tasks:
            tasks.create_task(self.recorder.run(), name="events")
            tasks.create_task(self.nodes.run(), name="informer-nodes")
            tasks.create_task(self.pods.run(), name="informer-pods")
            tasks.create_task(self.namespaces.run(), name="informer-namespaces")
            others: Sequence[Informer[Any]] = (
                *self.binder.informers,
                *self.workloads.informers,
                self.preemptor.budgets,
            )
            for informer in others:
                tasks.create_task(informer.run(), name="informer-more")
            for informer in others:
                await informer.synced()
            await self.namespaces.synced()
            await self.nodes.synced()
            await self.pods.synced()
            log.info("scheduling", extra={"nodes": len(self.nodes.list()), "pods": len(self.pods.list())})
            await self._schedule(tasks)

    async def _schedule(self, tasks: TaskGroup) -> None:
        while True:
            self._changed.clear()
            entry = self.queue.pop(self.now())
            if entry is None:
                await self._idle()
                continue
            pod = self.pods.get(entry.key)
            if pod is None or not self._needs_scheduling(pod):
                self.queue.remove(entry.key)
                continue
            try:
                with keep_cancellation(), progress.Step("the scheduling loop"):
                    await Steps(self._schedule_pod(pod, tasks))
            except Exception as err:  # any exception: one bad pod must not block all others
                log.exception("scheduling failed, will retry", extra={"pod": entry.key})
                self.recorder.warning(pod, "FailedScheduling", f"the scheduler failed on this pod: {err}")
                self.cache.unassume(entry.key)
                self.queue.rest(entry.key, (), self.now())
            # Let informers and bindings run: a thousand waiting pods must not starve them.
            await asyncio.sleep(0)

    async def _idle(self) -> None:
        due = self.queue.next_at()
        try:
            async with asyncio.timeout(None if due is None else max(0.0, due - self.now())):
                await self._changed.wait()
        except TimeoutError:
            return

    async def _schedule_pod(self, pod: core.Pod, tasks: TaskGroup) -> None:
        started_at = time.perf_counter()
        if pod.spec.volumes:
            await self.binder.prepare(pod, tasks)
        claimed = await self.devices.claimed(pod, tasks) if pod.spec.resourceClaims else None
        if not self._is_current(pod):  # it was deleted while further informers were starting
            return
        bare = record_of(pod)
        spread_selector = self.workloads.spread_selector(pod)
        record = with_cluster_state(pod, bare, self.cache, self._labels_of, spread_selector)
        if bare.volume_claims or claimed is not None:
            record = replace(record, storage=self.binder.storage(pod), claimed=claimed)
        decision = self._decide(pod, record, self.preemptor.nominated(record))
        self.metrics.record_decision(decision.node is not None, time.perf_counter() - started_at)
        if decision.node is None:
            self._start_preemption(pod, record, tasks)
            self._report_unschedulable(pod, decision, tasks)
            if claimed is not None and claimed.allocated:
                tasks.create_task(self._deallocate(pod, claimed), name=f"devices-{record.key}")
            return
        # The binding runs in the background, and the next pod must not be given the same resources meanwhile.
        self.cache.assume(replace(bare, node=decision.node))
        if self.preemptor.forget(record.key):
            self._wake(*OCCUPANCY_FILTERS)
        if claimed is not None:
            self.devices.assume(claimed, decision.node)
        volumes = self.binder.assume(record.storage, decision.node, self.cache.node_labels(decision.node))
        with progress.waiting():  # earlier bindings are waiting for the API server
            await self._slots.acquire()
        tasks.create_task(self._bind(pod, decision.node, volumes, claimed), name=f"bind-{record.key}")

    def _decide(self, pod: core.Pod, record: PodRecord, nominated: Sequence[PodRecord]) -> Decision:
        """Choose a node. If the pod fits on the node on which it has preempted others, it gets that node."""
        if reserved := self.cache.existing.get(self.preemptor.node_of(record.key)):
            decision = decide(pod, record, [reserved], nominated=nominated)
            if decision.node is not None:
                return decision
        nodes = self.cache.nodes()
        decision = decide(pod, record, nodes, self._first, nominated=nominated)
        # A search may stop before the last node. The next one continues there, so that all nodes get pods.
        self._first = (self._first + decision.evaluated) % max(len(nodes), 1)
        return decision

    def _start_preemption(self, pod: core.Pod, record: PodRecord, tasks: TaskGroup) -> None:
        before = self.preemptor.reservations()
        if plan := self.preemptor.plan(pod, record, self.cache.nodes()):
            tasks.create_task(self._preempt(pod, plan), name=f"displace-{record.key}")
        if before - self.preemptor.reservations():
            self._wake(*OCCUPANCY_FILTERS)

    async def _preempt(self, pod: core.Pod, plan: Plan) -> None:
        if not await self.preemptor.preempt(pod, plan):
            self._wake(*OCCUPANCY_FILTERS)

    @property
    def devices(self) -> DeviceBinder:
        """The device allocator. It is created when the first pod with a ResourceClaim is scheduled."""
        if self._devices is None:
            self._devices = DeviceBinder(self.client, lambda: self._wake("DynamicResources"))
        return self._devices

    def _labels_of(self, namespace: str) -> Mapping[str, str]:
        obj = self.namespaces.get(namespace)
        return obj.metadata.labels if obj is not None else {}

    def _report_unschedulable(self, pod: core.Pod, decision: Decision, tasks: TaskGroup) -> None:
        key = meta.key(pod)
        self.queue.rest(key, decision.refused_by, self.now())
        self.recorder.warning(pod, "FailedScheduling", decision.message)
        log.info("no node fits", extra={"pod": key, "reason": decision.message})
        condition = meta.find_condition(pod.status.conditions, "PodScheduled")
        node = self.preemptor.node_of(key)
        written = condition and (condition.message, condition.observedGeneration, pod.status.nominatedNodeName)
        if written != (decision.message, pod.metadata.generation, node):
            tasks.create_task(self._write_condition(pod, decision.message, node), name=f"condition-{key}")

    async def _write_condition(self, pod: core.Pod, message: str, node: str) -> None:
        """Mark the pod as unschedulable in its status, and set its nominated node."""
        changed: core.Pod = meta.copy_of(pod)
        changed.status.nominatedNodeName = node
        meta.set_pod_condition(changed, "PodScheduled", "False", "Unschedulable", message)
        try:
            await self.client.update_status(changed)
        except errors.ApiError as err:
            log.debug("cannot write pod condition", extra={"pod": meta.key(pod), "cause": err.message})

    async def _deallocate(self, pod: core.Pod, claimed: PodClaims) -> None:
        try:
            await self.devices.give_back(pod, claimed)
        except errors.ApiError as err:  # this is retried with the pod's next attempt
            log.debug("cannot deallocate devices", extra={"pod": meta.key(pod), "cause": err.message})

    async def _bind(self, pod: core.Pod, node: str, volumes: VolumeBinding | None, claimed: PodClaims | None) -> None:
        key = meta.key(pod)
        try:
            if claimed is not None:
                await self.devices.provide(pod, claimed)
            if volumes is not None:
                await self.binder.provide(pod, volumes)
            binding = (pod.metadata.namespace, pod.metadata.name, node, pod.metadata.uid)
            has_event = await self.client.bind(*binding, with_event=True)
        except errors.ApiError as err:
            self._binding_failed(pod, key, err)
        else:
            if self._is_current(pod):
                self.queue.remove(key)
            if not has_event:
                self.recorder.normal(pod, events.SCHEDULED, f"Successfully assigned {key} to {node}")
            log.debug("pod bound", extra={"pod": key, "node": node})
        finally:
            self._slots.release()
            if volumes is not None:
                self.binder.forget(volumes)

    def _is_current(self, pod: core.Pod) -> bool:
        """Whether the pod still exists. If not, its key in the queue and the cache may belong to a new pod."""
        current = self.pods.get(meta.key(pod))
        return current is not None and current.metadata.uid == pod.metadata.uid

    def _binding_failed(self, pod: core.Pod, key: str, err: errors.ApiError) -> None:
        log.warning("binding failed", extra={"pod": key, "cause": err.message})
        if self._is_current(pod):
            self.cache.unassume(key)
            self.queue.rest(key, (), self.now())
        self._wake("*")
        if not isinstance(err, errors.NotFound | errors.Unavailable):
            self.recorder.warning(pod, "FailedScheduling", f"binding rejected: {err.message}")

    # -- changes -------------------------------------------------------------------------------------------------

    def _needs_scheduling(self, pod: core.Pod) -> bool:
        is_responsible = (pod.spec.schedulerName or NAME) == self.name
        waiting = not pod.spec.nodeName and not meta.is_deleting(pod) and not is_finished(pod)
        return is_responsible and waiting and not pod.spec.schedulingGates and not devices.lacks_claims(pod)

    def _pod_changed(self, old: core.Pod | None, new: core.Pod | None) -> None:
        key = meta.key(latest(old, new))
        if new is not None and self._needs_scheduling(new):
            if self.cache.is_assumed(key):  # the event is older than the binding, which is retried if it fails
                return
            if old is None and new.status.nominatedNodeName:  # an earlier leader has preempted pods for it
                self.preemptor.reserve(new, new.status.nominatedNodeName)
            if old is None or not _same_spec(old, new) or key not in self.queue:
                self.queue.add(key, new.spec.priority, self.now())
                self._changed.set()
            return
        self.queue.remove(key)
        if self.preemptor.forget(key):
            self._wake(*OCCUPANCY_FILTERS)
        before = self.cache.record(key)
        if new is not None and new.spec.nodeName and not is_finished(new):
            self.cache.set_pod(new)
            if old is None or not old.spec.nodeName:
                self._wake(*INTER_POD_CAUSES)
        else:
            self.cache.remove_pod(key)
        if before is not None and (causes := _affected_filters(before, self.cache.record(key))):
            self._wake(*causes)

    def _namespace_changed(self, old: core.Namespace | None, new: core.Namespace | None) -> None:
        if new is not None and (old is None or old.metadata.labels != new.metadata.labels):
            self._wake("InterPodAffinity")  # a term can select namespaces by their labels

    def _node_changed(self, old: core.Node | None, new: core.Node | None) -> None:
        if new is None:
            assert old is not None
            self.cache.remove_node(old.metadata.name)
            self._wake(*INTER_POD_CAUSES)  # the emptiest domain of a topology spread may be gone
            return
        self.cache.set_node(new)
        if old is None or _scheduling_fields(old) != _scheduling_fields(new):
            self._wake(*NODE_CAUSES)

    def _wake(self, *causes: str) -> None:
        self.queue.wake(causes, self.now())
        self._changed.set()


def _affected_filters(before: PodRecord, after: PodRecord | None) -> Sequence[str]:
    """Return the filters that may now accept a pending pod, because a pod on a node has changed or left."""
    if after is None or (after.uid, after.node) != (before.uid, before.node):
        return OCCUPANCY_FILTERS
    causes = [*INTER_POD_CAUSES] if after.profile != before.profile else []
    if after.requests != before.requests:
        causes.append("NodeResourcesFit")
    return causes


def _same_spec(old: core.Pod, new: core.Pod) -> bool:
    return old.spec == new.spec and old.metadata.labels == new.metadata.labels


def _scheduling_fields(node: core.Node) -> tuple[Any, ...]:
    """Return the node fields that affect scheduling, so that mere heartbeat updates can be ignored."""
    ready = meta.condition_is(node.status.conditions, "Ready")
    allocatable = sorted((name, value.string) for name, value in node.status.allocatable.items())
    taints = [(taint.key, taint.value, taint.effect) for taint in node.spec.taints]
    return ready, node.spec.unschedulable, taints, allocatable, sorted(node.metadata.labels.items())
