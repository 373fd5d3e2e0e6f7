"""Warns about files, settings and pod features that work on real kind nodes but have no effect in knarr."""

import asyncio
import logging
from collections.abc import Iterable
from contextlib import suppress

from knarr.concurrency.tasks import TaskGroup
from knarr.containers.kind import REAL_KIND, boundary, differences
from knarr.containers.node_files import NodeFiles
from knarr.control.client import Client, Informer, errors
from knarr.control.client.events import EventRecorder
from knarr.control.kubelet.config.settings import Settings
from knarr.control.kubelet.decisions.kind_needs import needs_of_pod, needs_of_service
from knarr.processes.inotify import ENTRIES, DirectoryWatcher
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)

RETRY_S = 2.0
SCAN_DELAYS_S = (1.0, 4.0, 15.0, 60.0)
"""The delays between scans of the node's files after a pod has changed. The final delay is repeated."""


class DifferenceReporter:
    """Records the ways in which this node differs from a real kind node, and publishes them as an annotation and
    events.
    """

    def __init__(
        self, client: Client, recorder: EventRecorder, node: str, files: NodeFiles, settings: Settings
    ) -> None:
        self._client = client
        self._recorder = recorder
        self._node = node
        self._files = files
        self._settings = settings
        self._pod_changed = asyncio.Event()

    async def run(self, pods: Informer[core.Pod], services: Informer[core.Service]) -> None:
        """Run until canceled."""
        unused = (name for name in self._settings.unused if not boundary.is_harmless(name))
        self._record(f"the setting {name} in the kubelet's config.yaml has no effect" for name in unused)
        pods.add_handler(self._on_pod)
        services.add_handler(self._on_service)
        async with TaskGroup() as tasks:
            tasks.create_task(self._scan_files(pods), name="ignored-files")
            await self._publish_changes()

    def _on_pod(self, old: core.Pod | None, new: core.Pod | None) -> None:
        if new is None:
            return
        if old is None and (needs := list(needs_of_pod(new))):
            self._recorder.warning(new, differences.REASON, f"{'; '.join(needs)}. {REAL_KIND}")
            self._record(needs)
        if _mounts_node_files(new):
            self._pod_changed.set()

    def _on_service(self, old: core.Service | None, new: core.Service | None) -> None:
        if new is not None and (needs := list(needs_of_service(new))):
            self._record(needs)

    def _record(self, texts: Iterable[str]) -> None:
        try:
            differences.record(self._files.kubelet, texts)
        except OSError as err:
            log.warning("cannot record a difference from kind", extra={"cause": str(err)})

    async def _scan_files(self, pods: Informer[core.Pod]) -> None:
        """Scan the node for files that kind would act on but knarr ignores.

        Scans repeat while any pod has a hostPath volume.
        """
        delays = iter(SCAN_DELAYS_S)
        while True:
            runs_static_pods = bool(self._settings.static_pods)
            self._record(await asyncio.to_thread(boundary.find_ignored_files, self._files, runs_static_pods))
            has_writers = any(map(_mounts_node_files, pods.list()))
            with suppress(TimeoutError):
                async with asyncio.timeout(next(delays, SCAN_DELAYS_S[-1]) if has_writers else None):
                    await self._pod_changed.wait()
                self._pod_changed.clear()
                delays = iter(SCAN_DELAYS_S)

    async def _publish_changes(self) -> None:
        with DirectoryWatcher(ENTRIES, RETRY_S) as watcher:
            while True:
                watcher.watch(self._files.kubelet / differences.DIRECTORY)
                try:
                    await self._publish(differences.read(self._files.kubelet))
                except errors.ApiError as err:  # for example, the node has not registered yet
                    log.debug("cannot publish the differences from kind, will retry", extra={"cause": err.message})
                    await asyncio.sleep(RETRY_S)
                else:
                    await watcher.changed()

    async def _publish(self, texts: list[str]) -> None:
        if not texts:
            return
        node = await self._client.get(core.Node, self._node)
        published = node.metadata.annotations.get(differences.ANNOTATION, "").splitlines()
        if texts == published:
            return
        annotations = {differences.ANNOTATION: "\n".join(texts)}
        await self._client.patch(core.Node, self._node, {"metadata": {"annotations": annotations}})
        for text in texts:
            if text not in published:
                self._recorder.warning(node, differences.REASON, f"{text}. {REAL_KIND}")


def _mounts_node_files(pod: core.Pod) -> bool:
    return any(volume.volumeSource.HasField("hostPath") for volume in pod.spec.volumes)
