"""Watches a project's pods, streams their logs and runs commands in them, using a background thread."""

import asyncio
import io
import re
import threading
import time
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from typing import NamedTuple

from knarr.concurrency.cancellation import keep_cancellation
from knarr.concurrency.tasks import TaskSet
from knarr.control.api.meta import controller_of, is_deleting
from knarr.control.client import Client, WatchEvent, errors
from knarr.control.insight.health.pods import all_statuses
from knarr.ctl.client.context import Context
from knarr.ctl.dev.project.documents import PROJECT
from knarr.ctl.dev.targets.logs import OLD_LINES, ServiceLogs
from knarr.ctl.dev.targets.pods.templates import REVISION
from knarr.ctl.lib.console.streams import exec_with_files
from knarr.ctl.lib.errors import CtlError
from knarr.protos.k8s.core_v1_pb2 import Pod
from knarr.protos.knarr.stream_pb2 import ContainerRef, LogRequest

RETRY_S = 1.0
KILL_S = 30
"""How long a pod may take to disappear after its grace period."""
DEFAULT_CONTAINER = "kubectl.kubernetes.io/default-container"


class PodContainer(NamedTuple):
    pod: Pod
    name: str


class ExecResult(NamedTuple):
    """The result of a command in a container. The code is 127 if it could not be run."""

    exit_code: int
    output: str


def workload_name(pod: Pod) -> str:
    """Return the name of the workload that a pod belongs to, or the pod's own name if it has no controller."""
    owner = controller_of(pod)
    if owner is None:
        return pod.metadata.name
    if owner.kind == "Job":  # a CronJob adds the minute of the run
        return re.sub(r"-\d{8}$", "", owner.name)
    # A Deployment's ReplicaSets have its name and a hash.
    template_hash = pod.metadata.labels.get("pod-template-hash", "")
    return owner.name.removesuffix(f"-{template_hash}")


def main_container(pod: Pod) -> str:
    """Return the name of a pod's main container.

    The default-container annotation takes precedence, then the workload's name, and then the first container.
    """
    names = [container.name for container in pod.spec.containers]
    annotated = pod.metadata.annotations.get(DEFAULT_CONTAINER, "")
    for name in (annotated, workload_name(pod)):
        if name in names:
            return name
    return names[0]


class Pods:
    """A live cache of a project's pods. ``on_change`` is called from a background thread."""

    def __init__(self, context: Context, project: str, on_change: Callable[[], object]) -> None:
        self._selector = f"{PROJECT}={project}"
        self._on_change = on_change
        self._pods: dict[str, Pod] = {}
        """The pods, keyed by UID. The dict is replaced on each change, so that other threads can read it safely."""
        self.error: Exception | None = None
        """The error that currently prevents watching the pods, or None."""
        self.lines = ServiceLogs()
        self._logs: dict[str, asyncio.Task[None]] = {}
        """The tasks that stream logs, keyed by container ID."""
        self._old: set[str] | None = None
        """The IDs of the containers that already existed when watching began."""
        self._tasks = TaskSet()
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, daemon=True).start()
        self._client = self._run(self._start(context))

    def all(self) -> list[Pod]:
        """The pods that are not being deleted."""
        return [pod for pod in self._pods.values() if not is_deleting(pod)]

    def terminating(self) -> list[Pod]:
        """Return the terminating pods, except pods that are stuck well past their grace period."""
        # A pod that is stuck in its deletion must not excuse the missing start of its successor
        # forever.
        cutoff = time.time() - KILL_S
        pods = self._pods.values()
        return [pod for pod in pods if pod.metadata.deletionTimestamp.seconds > cutoff]

    def of_revision(self, revision: str) -> list[Pod]:
        """Return the pods with the given template hash that are not being deleted."""
        return [pod for pod in self.all() if pod.metadata.annotations.get(REVISION) == revision]

    def call(self, function: Callable[[Client], Coroutine[object, object, None]]) -> None:
        """Run an async function with the API client in the background thread, and wait for it to finish."""
        self._run(function(self._client))

    def execute(self, pod: Pod, container: str, command: Sequence[str], stdin: bytes | None = None) -> ExecResult:
        """Run a command in a container, and wait for it."""
        input_file = None if stdin is None else io.BytesIO(stdin)
        output_file = io.BytesIO()
        work = exec_with_files(self._client, pod, container, list(command), input_file, output_file)
        try:
            code, error_text = self._run(work)
        except (CtlError, errors.ApiError, asyncio.InvalidStateError) as err:
            return ExecResult(127, str(err))
        except UnicodeEncodeError:
            return ExecResult(127, "a file name is not valid UTF-8, so it cannot be passed to a command")
        output = output_file.getvalue().decode(errors="replace") + error_text
        return ExecResult(code, output.strip())

    def close(self) -> None:
        """Stop watching the pods and printing their logs. The other methods keep working."""
        self._run(self._tasks.close())

    def _run[T](self, work: Coroutine[object, object, T]) -> T:
        """Run a coroutine in the background thread, and return its result."""
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    async def _start(self, context: Context) -> Client:
        client = context.client()
        self._tasks.start(self._watch(client), "watch pods")
        return client

    async def _watch(self, client: Client) -> None:
        while True:
            try:
                with keep_cancellation():
                    page = await client.list(Pod, label_selector=self._selector)
                    self.error = None
                    self._update(client, {pod.metadata.uid: pod for pod in page.items})
                    version = page.resource_version
                    events = client.watch(Pod, None, self._selector, resource_version=version)
                    async for event in events:
                        self._handle_event(client, event)
            except errors.Expired:
                continue
            except errors.ApiError as err:
                self.error = err
                await asyncio.sleep(RETRY_S)

    def _handle_event(self, client: Client, event: WatchEvent[Pod]) -> None:
        if event.type == "BOOKMARK":
            return
        uid = event.object.metadata.uid
        pods = dict(self._pods)
        if event.type == "DELETED":
            pods.pop(uid, None)
        else:
            pods[uid] = event.object
        self._update(client, pods)

    def _update(self, client: Client, pods: dict[str, Pod]) -> None:
        self._pods = pods
        containers = {}
        for pod in pods.values():
            for status in all_statuses(pod):
                if status.containerID:
                    containers[status.containerID] = PodContainer(pod, status.name)
        if self._old is None:
            self._old = set(containers)
        for container_id in self._logs.keys() - containers.keys():
            if self._logs[container_id].done():
                del self._logs[container_id]
        for container_id in containers.keys() - self._logs.keys():
            is_old = container_id in self._old
            work = self._print_log(client, containers[container_id], container_id, is_old)
            self._logs[container_id] = self._tasks.start(work, "print a log")
        self._on_change()

    async def _print_log(self, client: Client, container: PodContainer, container_id: str, is_old: bool) -> None:
        """Stream a container's log until the container exits, resuming after a lost connection."""
        pod = container.pod
        name = workload_name(pod)
        if container.name != main_container(pod):
            name += f"/{container.name}"
        self.lines.add_source(name)
        metadata = pod.metadata
        target = ContainerRef(namespace=metadata.namespace, pod=metadata.name, container=container.name)
        request = LogRequest(target=target, follow=True, tail_lines=OLD_LINES if is_old else None)
        rest = b""
        while True:
            with suppress(errors.ApiError), keep_cancellation():
                async for chunk in client.log(request):
                    *lines, rest = (rest + chunk.data).split(b"\n")
                    self.lines.write(name, lines)
                    last_time_ns = chunk.last_time_ns or time.time_ns()
                    request.ClearField("tail_lines")
                    request.since_time_ns = last_time_ns + 1
            await asyncio.sleep(RETRY_S)
            if not self._is_running(metadata.uid, container_id):
                break
        self.lines.write(name, [rest] if rest else [])

    def _is_running(self, uid: str, container_id: str) -> bool:
        statuses = all_statuses(self._pods.get(uid, Pod()))
        return any(status.containerID == container_id and status.state.HasField("running") for status in statuses)
