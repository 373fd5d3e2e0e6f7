"""The kubelet, which runs a ``PodWorker`` for each pod that is bound to this node or still exists in the runtime.

The kubelet can safely crash at any time, because all its state can be read back from the API and the runtime. At
startup it lists the pods in both and reconciles them, without disturbing running pods.
"""

import logging
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from knarr.concurrency import clock
from knarr.concurrency.tasks import TaskGroup
from knarr.containers.component_records import ComponentRecord
from knarr.containers.leniencies import Leniency
from knarr.control.api.pods.staticpods import is_mirror
from knarr.control.client import Client, Informer
from knarr.control.kubelet.componentpods import ComponentPods
from knarr.control.kubelet.config.settings import DEFAULTS, Settings
from knarr.control.kubelet.cri.pleg import Listener
from knarr.control.kubelet.decisions.admission import check_supported, overcommits, rejection, resize_refusal
from knarr.control.kubelet.decisions.eviction.ranking import pressure_rejection
from knarr.control.kubelet.decisions.resize import PendingResize
from knarr.control.kubelet.housekeeping.housekeeper import Housekeeper
from knarr.control.kubelet.node.nodestatus import NodeReporter, node_allocatable
from knarr.control.kubelet.shared_state import Services
from knarr.control.kubelet.staticpods import StaticPods
from knarr.control.kubelet.storage.provisioner import Provisioner
from knarr.control.kubelet.worker import PodWorker
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)


class Kubelet:
    """Runs the pods of one node."""

    def __init__(
        self,
        services: Services,
        reporter: NodeReporter,
        provisioner: Provisioner,
        settings: Settings = DEFAULTS,
        components: Sequence[ComponentRecord] = (),
    ) -> None:
        self.services = services
        self.reporter = reporter
        self.provisioner = provisioner
        self._settings = settings
        node = services.node.name
        self.pods: Informer[core.Pod] = Informer(services.client, core.Pod, field_selector=f"spec.nodeName={node}")
        self.listener = Listener(services.runtime, self._sync_pod, self._runtime_up)
        self.workers: dict[str, PodWorker] = {}
        self.housekeeper = Housekeeper(services, settings, self.workers, reporter.wake, reporter.machine)
        reporter.pressures = lambda: self.housekeeper.pressures
        if services.device_plugins is not None:
            reporter.devices = services.device_plugins.counts
            reporter.label_changes = services.device_plugins.gpus.label_changes
        if services.mounter is not None:
            reporter.on_registered = services.mounter.plugins.publish_soon
        manifest_path = Path(settings.static_pods) if settings.static_pods else None
        self.statics = StaticPods(services.client, manifest_path, node, self._start_static)
        self.components = ComponentPods(services.client, services.node, components, self.pods.list)
        self._early: list[core.Pod] = []
        """New pods from the initial listing.

        Their admission waits for the end of the listing, so that running pods take precedence.
        """
        self._tasks: TaskGroup | None = None

    async def run(self, service_informer: Informer[core.Service]) -> None:
        """Run until canceled. The pods keep running afterwards."""
        async with TaskGroup() as tasks:
            self._tasks = tasks
            tasks.create_task(self.services.recorder.run(), name="events")
            tasks.create_task(self.reporter.run(), name="node")
            tasks.create_task(clock.on_jump(self._clock_jumped), name="clock")
            tasks.create_task(self.listener.run(), name="listener")
            tasks.create_task(self.statics.run(), name="static-pods")  # first: the API server may be one of them
            if self.services.mounter is not None:
                tasks.create_task(self.services.mounter.plugins.run(), name="storage-drivers")
                tasks.create_task(self.services.mounter.in_use.run(), name="volumes-in-use")
            if self.services.device_plugins is not None:
                tasks.create_task(self.services.device_plugins.run(self.reporter.wake), name="device-plugins")
                tasks.create_task(self.services.device_plugins.gpus.run(self.reporter.wake), name="gpus")
            tasks.create_task(self.provisioner.run(), name="provisioner")
            tasks.create_task(service_informer.run(), name="informer-services")
            # Before pods start: a container gets environment variables for the services that exist at its start.
            await service_informer.synced()
            self.pods.add_handler(self._pod_changed)
            tasks.create_task(self.pods.run(), name="informer-pods")
            await self.pods.synced()
            for pod in sorted(self._early, key=lambda pod: pod.metadata.creationTimestamp.seconds):
                self._admit(pod)
            tasks.create_task(self.components.run(), name="component-pods")
            tasks.create_task(self.housekeeper.run(), name="housekeeper")
            self.listener.report_all()
            for uid in self.services.volumes.uids() - set(self.workers):
                self._sync_pod(uid)  # files of a removed pod that an earlier kubelet did not clean up

    def _clock_jumped(self) -> None:
        self.reporter.wake()
        for worker in self.workers.values():
            worker.clock_jumped()

    def find(self, namespace: str, name: str) -> PodWorker | None:
        """Return the worker that manages the named pod, or None."""
        pod = self.pods.get(f"{namespace}/{name}")
        static = self.statics.find(f"{namespace}/{name}")
        return self.workers.get(static or (pod.metadata.uid if pod is not None else ""))

    def _start_static(self, pod: core.Pod, client: Client) -> PodWorker:
        worker = self._worker(pod.metadata.uid, replace(self.services, client=client))
        self._admit(pod)
        return worker

    def _mirror_changed(self, mirror: core.Pod, is_gone: bool) -> None:
        assert self._tasks is not None
        self._tasks.create_task(self.statics.on_mirror_change(mirror, is_gone), name="mirror")

    def _pod_changed(self, old: core.Pod | None, new: core.Pod | None) -> None:
        if self.components.record_of(old):
            self.components.wake()
            old = None
        if self.components.record_of(new):
            self.components.wake()
            new = None
        if old is not None and is_mirror(old):
            self._mirror_changed(old, is_gone=True)
            old = None
        if new is not None and is_mirror(new):
            self._mirror_changed(new, is_gone=False)
            new = None
        if old is not None and new is None:
            worker = self.workers.get(old.metadata.uid)
            if worker is not None:
                worker.on_deleted()
        if new is not None:
            is_new = new.metadata.uid not in self.workers and not new.status.HasField("startTime")
            if is_new and not self.pods.has_synced:
                self._early.append(new)
            elif is_new:
                self._admit(new)
            else:
                self._worker(new.metadata.uid).update(new)

    def _admit(self, pod: core.Pod) -> None:
        """Start a new pod, or reject it if the node cannot run it alongside the others."""
        others = self._others(pod)
        allocatable = node_allocatable(self.reporter.identity, self.reporter.machine)
        # A plugin without devices may be about to register again: its pods wait for it.
        allocatable |= {name: str(healthy) for name, (count, healthy) in self.reporter.devices().items() if count}
        worker = self._worker(pod.metadata.uid)
        worker.update(pod)
        if not worker.is_active:
            return
        if message := pressure_rejection(pod, self.housekeeper.pressures):
            worker.refuse(message)
        elif rejected := check_supported(pod, self._settings.unsafe_sysctls) or rejection(pod, others, allocatable):
            worker.refuse(rejected.message, rejected.reason)
        elif overcommits(pod, others, allocatable):
            self.services.recorder.not_portable(pod, Leniency.CRITICAL_POD, f"node {pod.spec.nodeName}")

    def _admit_resize(self, pod: core.Pod) -> PendingResize | None:
        return resize_refusal(pod, self._others(pod), node_allocatable(self.reporter.identity, self.reporter.machine))

    def _others(self, pod: core.Pod) -> list[core.Pod]:
        """Return the node's pods other than ``pod``, excluding pods that have finished or were rejected."""
        workers = (worker for uid, worker in self.workers.items() if uid != pod.metadata.uid)
        live = (worker for worker in workers if not worker.is_over and not worker.is_refused)
        return [worker.subject.pod for worker in live if worker.subject.pod is not None]

    def _sync_pod(self, uid: str) -> None:
        worker = self.workers.get(uid)
        if worker is None and not self.pods.has_synced:
            return  # until the API's pods are listed, every pod of the runtime would look like an orphan
        if worker is None:
            log.info("pod is not in the API, removing it", extra={"uid": uid})
            worker = self._worker(uid)
        worker.wake()

    def _runtime_up(self, is_up: bool) -> None:
        self.reporter.wake()
        if is_up:
            for worker in self.workers.values():
                worker.wake()

    def _worker(self, uid: str, services: Services | None = None) -> PodWorker:
        worker = self.workers.get(uid)
        if worker is None:
            assert self._tasks is not None
            worker = self.workers[uid] = PodWorker(services or self.services, uid)
            worker.admit_resize = self._admit_resize
            self._tasks.create_task(self._run_worker(worker), name=f"pod-{uid}")
        return worker

    async def _run_worker(self, worker: PodWorker) -> None:
        await worker.run()
        if self.workers.get(worker.uid) is worker:
            del self.workers[worker.uid]
