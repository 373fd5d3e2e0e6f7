"""Shows cluster components that run as host processes, such as the API server, as pods in kube-system.

Such a pod has no container. Its status and log come from the component's process. The kubelet creates mirror pods for
the control plane, as in a kubeadm cluster. Other pods, such as the coredns pods, refer to a component by a special
image name. Deleting a pod never stops a component. The flag ``--components`` enables this feature.
"""

import asyncio
import json
import logging
import os
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from knarr.concurrency.tasks import TaskGroup
from knarr.containers.component_records import ComponentRecord
from knarr.control.api import meta
from knarr.control.api.pods.staticpods import MIRROR, is_mirror
from knarr.control.client import Client, errors
from knarr.control.kubelet import staticpods
from knarr.control.kubelet.decisions.components import Run, component_of, static_pod, with_status
from knarr.control.kubelet.decisions.cri_inputs import Node
from knarr.linux import compat, procfs
from knarr.processes.subprocesses import wait_readable
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)

RETRY_S = 0.5


class ComponentPods:
    """Watches host processes such as the API server, and keeps the pods that represent them up to date.

    One task per component watches its process, and a single loop writes the changes to the API server. ``list_pods``
    returns all pods on the node.
    """

    def __init__(
        self, client: Client, node: Node, records: Sequence[ComponentRecord], list_pods: Callable[[], list[core.Pod]]
    ) -> None:
        self._client = client
        self._node = node
        self._list_pods = list_pods
        self._records = {record.name: record for record in records}
        own = [static_pod(record) for record in records if record.mirror and record.node == node.name]
        self._statics = {meta.key(pod): pod for pod in own}
        # The process of each component, by name. A missing key means that the component has not been checked yet, so
        # its pod's status is left alone. None means that it is stopped, and a Run means that it is running.
        self._runs: dict[str, Run | None] = {}
        self._changed = asyncio.Event()

    def record_of(self, pod: core.Pod | None) -> ComponentRecord | None:
        """Return the cluster component that a pod represents, or None for an ordinary pod."""
        return self._records.get(component_of(pod)) if pod is not None else None

    def wake(self) -> None:
        """Request a sync because a component or its pod has changed."""
        self._changed.set()

    async def run(self) -> None:
        """Keep the pods up to date until canceled."""
        if not self._records:
            return
        async with TaskGroup() as tasks:
            for record in self._records.values():
                tasks.create_task(self._watch(record), name=f"component-{record.name}")
            while True:
                await self._changed.wait()
                self._changed.clear()
                if not await self._sync():
                    # Most writes fail because the cached pod is outdated. The wait ends early when the cache is
                    # updated.
                    with suppress(TimeoutError):
                        async with asyncio.timeout(RETRY_S):
                            await self._changed.wait()
                    self.wake()

    async def _sync(self) -> bool:
        """Update the pods of all components, and return whether every write succeeded."""
        pods = {meta.key(pod): pod for pod in self._list_pods() if self.record_of(pod)}
        is_complete = True
        for key in sorted({*pods, *self._statics}):
            try:
                await self._sync_pod(pods.get(key), self._statics.get(key))
            except errors.ApiError as err:
                # Continue, because an admission webhook may reject one pod and admit the others.
                log.info("cannot write the pod of a component, will retry", extra={"pod": key, "cause": err.message})
                is_complete = False
        return is_complete

    async def _sync_pod(self, pod: core.Pod | None, static: core.Pod | None) -> None:
        if pod is None:
            assert static is not None
            node = await self._client.get(core.Node, self._node.name)
            await self._client.create(staticpods.mirror_of(static, node))
            return
        is_stale = is_mirror(pod) and (static is None or pod.metadata.annotations[MIRROR] != static.metadata.uid)
        if is_stale or meta.is_deleting(pod):
            await staticpods.delete(self._client, pod)
        elif (name := component_of(pod)) in self._runs:
            changed = with_status(pod, self._runs[name], self._node.ip)
            if changed.status != pod.status:
                await self._client.update_status(changed)

    async def _watch(self, record: ComponentRecord) -> None:
        """Track a component's process across restarts. The pid file is polled only while the component is stopped."""
        while True:
            # A missing or stale pid file is normal for a stopped component. The error is not logged, because it would
            # recur at every poll, and the pod's status already shows ComponentStopped.
            with suppress(OSError, ValueError, KeyError):
                await self._follow_process(record)
            self._report(record, None)
            await asyncio.sleep(RETRY_S)

    async def _follow_process(self, record: ComponentRecord) -> None:
        """Report a component's process as running, and wait for the process to exit.

        Raises OSError, ValueError or KeyError if the pid file is unreadable or the process does not exist.
        """
        stored = json.loads(await asyncio.to_thread(Path(record.pid_file).read_text))
        pidfd = compat.pidfd_open(stored["pid"])
        try:
            stat = procfs.Stat(stored["pid"])
            if stat.has_exited or stat.started_ticks != stored["started_ticks"]:  # the kernel reuses pids
                return
            age_s = procfs.uptime_s()[0] - stat.started_ticks / procfs.TICKS_PER_S
            run = Run(f"process://{stored['pid']}-{stat.started_ticks}", int(time.time() - age_s))
            async with TaskGroup() as tasks:
                readiness = tasks.create_task(self._report_readiness(record, run))
                await wait_readable(pidfd)
                readiness.cancel()
        finally:
            os.close(pidfd)

    async def _report_readiness(self, record: ComponentRecord, run: Run) -> None:
        while not await _accepts_connections(record.address):
            self._report(record, run)
            await asyncio.sleep(RETRY_S)
        # Readiness is not checked again, so a running component needs no polling. Its exit is noticed through the
        # pidfd, but a component that hangs stays Ready.
        self._report(record, replace(run, is_ready=True))

    def _report(self, record: ComponentRecord, run: Run | None) -> None:
        if record.name not in self._runs or self._runs[record.name] != run:
            self._runs[record.name] = run
            self.wake()


async def _accepts_connections(address: str) -> bool:
    host, _, port = address.rpartition(":")
    try:
        _, writer = await asyncio.open_connection(host, int(port))
    except OSError:
        return False
    writer.close()
    return True
