"""Looks up the pod and container that a kubelet API request refers to, and reads container logs."""

import time
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from pathlib import Path

from knarr.control.kubelet.decisions.container_statuses import started_instances
from knarr.control.kubelet.decisions.cri_config import log_directory
from knarr.control.kubelet.decisions.state import Container
from knarr.control.kubelet.kubelet import Kubelet
from knarr.control.kubelet.logs.component_log import read_component_log
from knarr.control.kubelet.logs.reader import Position, Query, read_log
from knarr.control.kubelet.worker import PodWorker
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import stream_pb2 as pb

WAITING_TEXTS = {"ErrImagePull": "image can't be pulled", "ImagePullBackOff": "trying and failing to pull image"}


class TargetNotFound(Exception):
    """No such pod or container on this node."""


class TargetNotReady(Exception):
    """The container or pod is not in a state that allows the call."""


class NotVisible(Exception):
    """The requested information is not available from the runtime or the kernel."""


def worker_of(kubelet: Kubelet, namespace: str, name: str) -> PodWorker:
    """Return the worker that manages a pod. Raises TargetNotFound."""
    if component_log(kubelet, namespace, name):
        raise TargetNotFound(f'pod "{name}" stands for a process of the host: it has a log, but no container')
    worker = kubelet.find(namespace, name)
    if worker is None:
        raise TargetNotFound(f'pod "{name}" in namespace "{namespace}" is not on this node')
    return worker


def instance(worker: PodWorker, name: str, previous: bool) -> Container:
    """Return the most recently started instance of a container.

    If ``previous`` is true, return the instance that ``lastState`` describes. Raises TargetNotFound or TargetNotReady.
    """
    name = _container_name(worker, name)
    runtime = worker.subject.runtime
    instances = started_instances(runtime, name) if runtime is not None else []
    status = _status_of(worker, name)
    if previous and instances and not status.lastState.terminated.containerID.endswith(instances[0].id):
        instances = instances[1:]  # in a back-off, the newest instance is also the previous one
    if instances:
        return instances[0]
    if previous:
        raise TargetNotFound(f'previous terminated container "{name}" in pod "{worker.subject.name}" not found')
    reason = status.state.waiting.reason or "ContainerCreating"
    reason = WAITING_TEXTS.get(reason, reason)
    raise TargetNotReady(f'container "{name}" in pod "{worker.subject.name}" is waiting to start: {reason}')


def _status_of(worker: PodWorker, name: str) -> core.ContainerStatus:
    """Return a container's reported status, or an empty status if nothing has been reported yet."""
    status = worker.subject.pod.status if worker.subject.pod is not None else core.PodStatus()
    reported = (*status.initContainerStatuses, *status.containerStatuses, *status.ephemeralContainerStatuses)
    return next((entry for entry in reported if entry.name == name), core.ContainerStatus())


def running(worker: PodWorker, name: str) -> Container:
    """Return the running instance of a container. Raises TargetNotFound or TargetNotReady."""
    container = instance(worker, name, previous=False)
    if not container.running:
        raise TargetNotReady(f'container "{container.name}" in pod "{worker.subject.name}" is not running')
    return container


def sandbox(worker: PodWorker) -> str:
    """Return the ID of the pod's ready sandbox. Raises TargetNotReady."""
    current = worker.subject.runtime.sandbox if worker.subject.runtime is not None else None
    if current is None:
        raise TargetNotReady(f"pod {worker.subject.key} is not running")
    return current.id


def address(worker: PodWorker) -> str:
    """Return the pod's IP address. Raises TargetNotReady if the pod has no address of its own."""
    current = worker.subject.runtime.sandbox if worker.subject.runtime is not None else None
    if current is None or not current.ips:
        raise TargetNotReady(f"pod {worker.subject.key} has no address of its own")
    return current.ips[0]


def open_log(kubelet: Kubelet, request: pb.LogRequest, position: Position) -> AsyncGenerator[bytes]:
    """Return a stream of the requested part of a container's log.

    ``position`` is updated as the log is read. Raises TargetNotFound or TargetNotReady.
    """
    target = request.target
    query = Query(
        follow=request.follow and not request.previous,
        timestamps=request.timestamps,
        since_ns=_since_ns(request),
        tail_lines=request.tail_lines if request.HasField("tail_lines") else None,
        limit_bytes=request.limit_bytes,
        stream=request.stream.lower() if request.stream != "All" else "",
    )
    if log := component_log(kubelet, target.namespace, target.pod):
        if request.previous:
            raise TargetNotFound(f'the log of pod "{target.pod}" includes its earlier runs: omit --previous')
        return _unless_missing(read_component_log(log, query, position))
    worker = worker_of(kubelet, target.namespace, target.pod)
    log, container_id = _find_log(worker, request)
    return _unless_missing(read_log(log, query, lambda: _is_alive(worker, container_id), position))


def component_log(kubelet: Kubelet, namespace: str, name: str) -> Path | None:
    """Return the log file of the host process (such as the API server) that a pod represents, or None for an ordinary
    pod.
    """
    record = kubelet.components.record_of(kubelet.pods.get(f"{namespace}/{name}"))
    return Path(record.log) if record else None


async def _unless_missing(chunks: AsyncGenerator[bytes]) -> AsyncGenerator[bytes]:
    with suppress(FileNotFoundError):  # a container that failed to start has no log
        async with aclosing(chunks):
            async for data in chunks:
                yield data


def _find_log(worker: PodWorker, request: pb.LogRequest) -> tuple[Path, str]:
    """Return a container's log path and ID.

    The ID is empty if the container has been removed from the runtime. Raises TargetNotFound or TargetNotReady.
    """
    name = _container_name(worker, request.target.container)
    try:
        container = _numbered_instance(worker, name, request) or instance(worker, name, request.previous)
    except TargetNotFound, TargetNotReady:
        if (leftover := _leftover_log(worker, name, request.previous)) is None:
            raise
        return leftover, ""
    log = Path(container.log_path)
    if container.started_s and container.over and not log.exists():
        raise _log_removed(worker, name)
    return log, container.id


def _numbered_instance(worker: PodWorker, name: str, request: pb.LogRequest) -> Container | None:
    """Return the instance that the request selects by its restart count, if the runtime has that instance."""
    runtime = worker.subject.runtime
    if runtime is None or not request.HasField("restart_count"):
        return None
    return next((item for item in started_instances(runtime, name) if item.attempt == request.restart_count), None)


def _leftover_log(worker: PodWorker, name: str, previous: bool) -> Path | None:
    """Return the log file of a container that is gone from the runtime but still appears in the pod's status.

    This happens after a cluster restart. Raises TargetNotFound if the log file is gone too.
    """
    pod = worker.subject.pod
    status = _status_of(worker, name)
    if pod is None or status.restartCount < previous:
        return None
    log = Path(log_directory(pod, worker.services.node), name, f"{status.restartCount - previous}.log")
    if previous and status.state.HasField("running") and log.exists():
        return log
    if not status.state.HasField("terminated"):
        return None
    if not log.exists():
        raise _log_removed(worker, name)
    return log


def _log_removed(worker: PodWorker, name: str) -> TargetNotFound:
    return TargetNotFound(f'container "{name}" in pod "{worker.subject.name}" has exited, and its log was removed')


def _container_name(worker: PodWorker, name: str) -> str:
    pod = worker.subject.pod
    if name or pod is None:
        return name
    return pod.metadata.annotations.get("kubectl.kubernetes.io/default-container") or pod.spec.containers[0].name


def _is_alive(worker: PodWorker, container_id: str) -> bool:
    """True while the container may still write to its log."""
    known = worker.subject.runtime.containers if worker.subject.runtime is not None else ()
    return any(container.id == container_id and not container.over for container in known)


def _since_ns(request: pb.LogRequest) -> int:
    return time.time_ns() - request.since_seconds * 1_000_000_000 if request.since_seconds else request.since_time_ns
