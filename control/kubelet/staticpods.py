"""Runs static pods from manifest files on this node, and creates a mirror pod for each.

A static pod uses an ordinary pod worker with a special client. That client stores status updates locally, and they are
copied to the mirror pod when the API server is reachable. Static pods can therefore run without an API server.
"""

import asyncio
import logging
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, cast

from knarr.concurrency.tasks import TaskGroup
from knarr.control.api import meta
from knarr.control.api.pods.staticpods import MIRROR, is_mirror
from knarr.control.client import Client, errors
from knarr.control.kubelet.worker import PodWorker
from knarr.protos.k8s import core_v1_pb2 as core
lazy from knarr.control.kubelet.manifests import BadManifest, manifests, read

log = logging.getLogger(__name__)

POLL_S = 1.0
"""The interval between scans of the static pod manifests, in seconds."""
RETRY_S = 2.0

Start = Callable[[core.Pod, Client], PodWorker]
"""A callback that starts the worker for a new static pod, given the pod and an API client."""


class Mirror:
    """Keeps a static pod's mirror pod in the API server up to date."""

    def __init__(self, client: Client, pod: core.Pod) -> None:
        self.pod = pod
        """The local copy of the static pod, including its status. Callers only receive copies."""
        self.worker: PodWorker | None = None
        self.is_over = False
        self.is_reported = False
        """Whether the pod worker has reported a status yet. Until then, the mirror pod's status is left alone."""
        self._client = client
        self._changed = asyncio.Event()
        self._changed.set()

    def wake(self) -> None:
        """Request a sync of the mirror pod."""
        self._changed.set()

    def stop(self) -> None:
        """Stop the pod as if it had been deleted, with its grace period."""
        metadata = self.pod.metadata
        metadata.deletionGracePeriodSeconds = min(self.pod.spec.terminationGracePeriodSeconds, meta.GRACE_S_MAX)
        # As in the API, deletionTimestamp marks the end of the grace period.
        metadata.deletionTimestamp.seconds = int(time.time()) + metadata.deletionGracePeriodSeconds
        if self.worker is not None:
            self.worker.update(meta.copy_of(self.pod))

    def finish(self) -> None:
        """Record that the static pod's containers are gone, so that its mirror pod is deleted."""
        self.is_over = True
        self.wake()
        if self.worker is not None:
            self.worker.on_deleted()

    async def run(self) -> None:
        """Keep the mirror in sync with the pod, until the pod has terminated and the mirror is deleted."""
        while True:
            await self._changed.wait()
            self._changed.clear()
            is_last = self.is_over  # it may become true during the write, which then does not delete the mirror
            try:
                await self._write()
                if is_last:
                    return
            except errors.ApiError as err:
                fields = {"pod": meta.key(self.pod), "cause": err.message}
                log.info("cannot write the mirror of a static pod, will retry", extra=fields)
                await asyncio.sleep(RETRY_S)
                self._changed.set()

    async def _write(self) -> None:
        metadata = self.pod.metadata
        # A node may not get a pod that does not exist, or is on another node.
        selector = f"metadata.name={metadata.name},spec.nodeName={self.pod.spec.nodeName}"
        mirror = next(
            iter((await self._client.list(core.Pod, metadata.namespace, field_selector=selector)).items), None
        )
        if mirror is not None and not is_mirror(mirror):
            raise errors.Conflict(f"another pod has the name of the static pod {meta.key(mirror)}: delete it")
        is_stale = mirror is not None and mirror.metadata.annotations[MIRROR] != metadata.uid
        if mirror is not None and (self.is_over or is_stale or meta.is_deleting(mirror)):
            await delete(self._client, mirror)
            mirror = None
        if self.is_over:
            return
        if mirror is None:
            node = await self._client.get(core.Node, self.pod.spec.nodeName)
            mirror = await self._client.create(mirror_of(self.pod, node))
        changed: core.Pod = meta.copy_of(mirror)
        changed.status.CopyFrom(self.pod.status)
        # The class is immutable, and can differ from the local one, because the API server derives pod-level limits.
        if mirror.status.qosClass:
            changed.status.qosClass = mirror.status.qosClass
        if self.is_reported and mirror.status != changed.status:
            await self._client.update_status(changed)


def mirror_of(pod: core.Pod, node: core.Node) -> core.Pod:
    """Build the mirror pod for a static pod, with the node as its owner."""
    mirror: core.Pod = meta.copy_of(pod)
    mirror.ClearField("status")
    mirror.metadata.ClearField("uid")
    mirror.metadata.annotations[MIRROR] = pod.metadata.uid
    owner = mirror.metadata.ownerReferences.add(apiVersion="v1", kind="Node", controller=True)
    owner.name = node.metadata.name
    owner.uid = node.metadata.uid
    return mirror


async def delete(client: Client, mirror: core.Pod) -> None:
    """Delete a mirror pod without a grace period."""
    metadata = mirror.metadata
    try:
        await client.delete(core.Pod, metadata.name, metadata.namespace, grace_period_seconds=0, uid=metadata.uid)
    except errors.NotFound, errors.Conflict:
        log.debug("mirror is already gone", extra={"pod": meta.key(mirror)})


class StaticClient:
    """The client of a static pod's worker: handles requests for that pod locally, and forwards all others."""

    def __init__(self, client: Client, mirror: Mirror) -> None:
        self._client = client
        self._mirror = mirror

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)

    async def get(self, cls: type[Any], name: str, namespace: str = "") -> Any:
        """Return the local static pod if a Pod is requested. Fetch any other kind from the API server."""
        if cls is core.Pod:
            return meta.copy_of(self._mirror.pod)
        return await self._client.get(cls, name, namespace=namespace)

    async def update_status(self, pod: core.Pod) -> core.Pod:
        """Store the static pod's new status locally, and schedule an update of its mirror pod."""
        # This method must not suspend, or the worker could miss another change to the pod.
        self._mirror.pod.status.CopyFrom(pod.status)
        self._mirror.is_reported = True
        self._mirror.wake()
        copy: core.Pod = meta.copy_of(self._mirror.pod)
        return copy

    async def delete(self, cls: type[Any], name: str, namespace: str = "", **options: object) -> None:
        """Mark the static pod as finished. The worker calls this after removing the pod's containers."""
        self._mirror.finish()


class StaticPods:
    """Runs the static pods whose manifests are in the file or directory ``source``. None disables static pods."""

    def __init__(self, client: Client, source: Path | None, node: str, start: Start) -> None:
        self._client = client
        self._source = source
        self._node = node
        self._start = start
        self._mirrors: dict[str, Mirror] = {}
        self._seen: dict[Path, tuple[int, int, int]] = {}
        self._pods: dict[Path, core.Pod] = {}

    def find(self, key: str) -> str | None:
        """The uid of a static pod by ``namespace/name``."""
        mirror = self._mirrors.get(key)
        return mirror.pod.metadata.uid if mirror is not None else None

    async def run(self) -> None:
        """Run until canceled."""
        if self._source is None:
            return
        async with TaskGroup() as tasks:
            while True:
                self.scan(tasks)
                await asyncio.sleep(POLL_S)

    async def on_mirror_change(self, mirror: core.Pod, is_gone: bool) -> None:
        """Handle a change to a mirror pod in the API. A mirror pod without a matching static pod is deleted."""
        while (known := self._mirrors.get(meta.key(mirror))) is None and not is_gone:
            try:
                return await delete(self._client, mirror)
            except errors.ApiError as err:
                log.info("cannot delete a mirror", extra={"pod": meta.key(mirror), "cause": err.message})
                await asyncio.sleep(RETRY_S)
        if known is not None:
            known.wake()

    def scan(self, tasks: TaskGroup) -> None:
        """Reread changed manifests, start new static pods, and stop pods whose manifests have changed or are gone."""
        self._read()
        desired = {meta.key(pod): pod for pod in self._pods.values()}
        for key, mirror in list(self._mirrors.items()):
            pod = desired.get(key)
            if mirror.is_over:
                del self._mirrors[key]
            elif (pod is None or pod.metadata.uid != mirror.pod.metadata.uid) and not meta.is_deleting(mirror.pod):
                log.info("stopping static pod, its manifest was removed or changed", extra={"pod": key})
                mirror.stop()
        for key, pod in desired.items():
            if key not in self._mirrors:  # otherwise its predecessor has not terminated yet
                log.info("starting static pod", extra={"pod": key})
                mirror = self._mirrors[key] = Mirror(self._client, meta.copy_of(pod))
                client = cast(Client, StaticClient(self._client, mirror))
                mirror.worker = self._start(meta.copy_of(pod), client)
                tasks.create_task(mirror.run(), name=f"mirror-{key}")

    def _read(self) -> None:
        """Read the files that have changed since the last scan."""
        assert self._source is not None
        stamps: dict[Path, tuple[int, int, int]] = {}
        try:
            for path in manifests(self._source):
                info = path.stat()
                stamps[path] = (info.st_mtime_ns, info.st_size, info.st_ino)
        except OSError as err:
            log.warning("cannot read the manifests of static pods", extra={"cause": str(err)})
            return
        for path in {*self._seen, *stamps}:
            if stamps.get(path) != self._seen.get(path):
                if path in stamps:
                    self._load(path)
                else:
                    self._pods.pop(path, None)
        self._seen = stamps

    def _load(self, path: Path) -> None:
        """Load a manifest file. If the file is invalid, log an error and keep the previous version of the pod."""
        try:
            self._pods[path] = read(path, self._node)
        except (BadManifest, OSError) as err:
            log.error("not a static pod", extra={"file": str(path), "cause": str(err)})
