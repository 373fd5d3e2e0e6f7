"""Follows the pods of a project and their logs, and runs commands in them, on an event loop in another thread."""

import asyncio
import io
import re
import threading
import time
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress

from knarr.control.client import Client, errors
from knarr.ctl.client.context import Context
from knarr.ctl.dev.project.documents import PROJECT
from knarr.ctl.dev.targets.logs import OLD_LINES, ServiceLogs
from knarr.ctl.dev.targets.pods.templates import REVISION
from knarr.ctl.lib.console.streams import exec_with_files
from knarr.ctl.lib.errors import CtlError
from knarr.protos.k8s.core_v1_pb2 import ContainerStatus, Pod
from knarr.protos.knarr.stream_pb2 import ContainerRef, LogRequest

RETRY_S = 1.0
KILL_S = 30
"""How long a pod may take to disappear after its grace period."""
DEFAULT_CONTAINER = "kubectl.kubernetes.io/default-container"


def workload_name(pod: Pod) -> str:
    """The name of the object with the pod's template. A Deployment's ReplicaSets have its name and a hash."""
    owner = next((owner for owner in pod.metadata.ownerReferences if owner.controller), None)
    if owner is None:
        return pod.metadata.name
    if owner.kind == "Job":  # a CronJob adds the minute of the run
        return re.sub(r"-\d{8}$", "", owner.name)
    return owner.name.removesuffix(f"-{pod.metadata.labels.get('pod-template-hash', '')}")


def main_container(pod: Pod) -> str:
    """The name of the container that stands for the pod's service."""
    names = [container.name for container in pod.spec.containers]
    preferred = pod.metadata.annotations.get(DEFAULT_CONTAINER, ""), workload_name(pod)
    return next((name for name in preferred if name in names), names[0])


class Pods:
    """The pods with a project's label. ``on_change`` is called from the other thread."""

    def __init__(self, context: Context, project: str, on_change: Callable[[], object]) -> None:
        self._selector, self._on_change = f"{PROJECT}={project}", on_change
        self._pods: dict[str, Pod] = {}
        """By UID. The mapping is replaced instead of changed, so that other threads can read it."""
        self.error: Exception | None = None
        """Why the pods are not known now."""
        self.lines = ServiceLogs()
        self._logs: dict[str, asyncio.Task[None]] = {}
        """By container ID."""
        self._old: set[str] | None = None
        """The containers that were there at the start."""
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, daemon=True).start()
        self._client = asyncio.run_coroutine_threadsafe(self._start(context), self._loop).result()

    def all(self) -> list[Pod]:
        """The pods that are not being deleted."""
        return [pod for pod in self._pods.values() if not pod.metadata.HasField("deletionTimestamp")]

    def terminating(self) -> list[Pod]:
        """The pods that are being deleted, and whose grace period is not long over."""
        # A pod that is stuck in its deletion must not excuse the missing start of its successor forever.
        return [pod for pod in self._pods.values() if time.time() < pod.metadata.deletionTimestamp.seconds + KILL_S]

    def of_revision(self, revision: str) -> list[Pod]:
        """Those of ``all`` that were created from one version of a template."""
        return [pod for pod in self.all() if pod.metadata.annotations.get(REVISION) == revision]

    def call(self, function: Callable[[Client], Coroutine[object, object, None]]) -> None:
        """Run a function with the client of the other thread, and wait for it."""
        asyncio.run_coroutine_threadsafe(function(self._client), self._loop).result()

    def execute(self, pod: Pod, container: str, command: Sequence[str], stdin: bytes | None = None) -> tuple[int, str]:
        """Run a command, and return its exit code and output. The code is 127 if it could not be run."""
        output = io.BytesIO()
        work = exec_with_files(
            self._client, pod, container, [*command], None if stdin is None else io.BytesIO(stdin), output
        )
        try:
            code, error_text = asyncio.run_coroutine_threadsafe(work, self._loop).result()
        except (CtlError, errors.ApiError, asyncio.InvalidStateError) as err:
            return 127, str(err)
        return code, (output.getvalue().decode(errors="replace") + error_text).strip()

    async def _start(self, context: Context) -> Client:
        client = context.client()
        self._watcher = asyncio.create_task(self._watch(client))
        return client

    async def _watch(self, client: Client) -> None:
        while True:
            try:
                page = await client.list(Pod, label_selector=self._selector)
                self.error = None
                self._update(client, {pod.metadata.uid: pod for pod in page.items})
                async for event in client.watch(Pod, None, self._selector, resource_version=page.resource_version):
                    if event.type != "BOOKMARK":
                        pods = self._pods | {event.object.metadata.uid: event.object}
                        if event.type == "DELETED":
                            del pods[event.object.metadata.uid]
                        self._update(client, pods)
            except errors.Expired:
                continue
            except errors.ApiError as err:
                self.error = err
                await asyncio.sleep(RETRY_S)

    def _update(self, client: Client, pods: dict[str, Pod]) -> None:
        self._pods = pods
        current = {
            status.containerID: (pod, status)
            for pod in pods.values()
            for status in (*pod.status.initContainerStatuses, *pod.status.containerStatuses)
            if status.containerID
        }
        if self._old is None:
            self._old = {*current}
        self._logs = {key: task for key, task in self._logs.items() if key in current or not task.done()}
        for key in current.keys() - self._logs.keys():
            self._logs[key] = asyncio.create_task(self._print_log(client, *current[key], key in self._old))
        self._on_change()

    async def _print_log(self, client: Client, pod: Pod, status: ContainerStatus, is_old: bool) -> None:
        """Print one container's log until it exits. After a lost connection, continue after the last line."""
        name = workload_name(pod) + ("" if status.name == main_container(pod) else f"/{status.name}")
        self.lines.add_source(name)
        target = ContainerRef(namespace=pod.metadata.namespace, pod=pod.metadata.name, container=status.name)
        request = LogRequest(target=target, follow=True, tail_lines=OLD_LINES if is_old else None)
        rest = b""
        while True:
            with suppress(errors.ApiError):
                async for chunk in client.log(request):
                    *lines, rest = (rest + chunk.data).split(b"\n")
                    self.lines.write(name, lines)
                    request.ClearField("tail_lines")
                    request.since_time_ns = (chunk.last_time_ns or time.time_ns()) + 1
            await asyncio.sleep(RETRY_S)
            if not self._is_running(pod.metadata.uid, status.containerID):
                return self.lines.write(name, [rest] if rest else [])

    def _is_running(self, uid: str, container_id: str) -> bool:
        pod = self._pods.get(uid, Pod())
        statuses = (*pod.status.initContainerStatuses, *pod.status.containerStatuses)
        return any(status.containerID == container_id and status.state.HasField("running") for status in statuses)
