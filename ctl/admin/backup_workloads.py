"""Restarts the workloads that a full backup has to stop, and checks beforehand that they can be restarted."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from http import HTTPStatus

from knarr.control.api.errors import ApiError
from knarr.control.api.meta import is_deleting
from knarr.ctl.client.engine.activation import ensure_engine
from knarr.ctl.client.engine.api import Client, path_of
from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.host.clients import client_of
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.nodes import nodes
from knarr.protos.k8s.core_v1_pb2 import Pod

API_TIMEOUT_S = 30


@dataclass(frozen=True)
class RunningContainer:
    """A running Docker container. ``files`` is the directory layout of the node that runs it."""

    files: Layout
    name: str
    is_paused: bool = False
    is_removed_on_exit: bool = False


def check_stoppable(cluster: LocalCluster, has_pods: bool) -> list[RunningContainer]:
    """Check that every workload can start again after a stop, and return the running Docker containers.

    Raises LocalClusterError if the check fails.
    """
    if cluster.layout.stopping.exists():  # 'ctl down' is already stopping the workloads
        return []
    remedy = "To stop everything anyway, run 'ctl down' before the backup"
    try:
        containers = _running_containers(cluster)
        pods = asyncio.run(_local_pods(cluster)) if has_pods else []
    except (CtlError, ApiError, TimeoutError) as err:
        cause = str(err) or "the API server does not respond"
        raise LocalClusterError(f"nothing was stopped, because it is unknown what runs: {cause}.\n{remedy}") from err
    if losses := describe_losses(containers, pods):
        problem = "a full backup stops the cluster, so it must wait until these have ended:"
        raise LocalClusterError("\n".join((problem, *(f"  {loss}" for loss in losses), remedy)))
    return containers


def describe_losses(containers: Sequence[RunningContainer], pods: Sequence[Pod]) -> list[str]:
    """Describe each workload that could not start again after a stop."""
    losses = [
        f"the container {container.name}, which --rm would delete with its anonymous volumes"
        for container in containers
        if container.is_removed_on_exit
    ]
    for pod in pods:
        policies = {item.restartPolicy or pod.spec.restartPolicy for item in pod.spec.containers}
        statuses = (*pod.status.initContainerStatuses, *pod.status.containerStatuses)
        if "Never" in policies and not is_deleting(pod) and any(item.state.HasField("running") for item in statuses):
            losses.append(f"the pod {pod.metadata.namespace}/{pod.metadata.name}, whose restartPolicy is Never")
    return losses


def start_again(containers: Sequence[RunningContainer]) -> None:
    """Start the Docker containers again, and pause those that were paused before the backup.

    If a container fails to start, the others are still started, and then LocalClusterError is raised.
    """
    # Retry each failure once, because a container that joins another container's namespace must start after it.
    failed = [container for container in containers if _start(container)]
    if problems := [problem for container in failed if (problem := _start(container))]:
        raise LocalClusterError("\n".join(("these containers did not start again after the backup:", *problems)))


def _start(container: RunningContainer) -> str:
    """Start a container unless its restart policy has already started it. Return an error message, or "" on success."""
    try:
        engine = _engine(container.files)
        engine.post(f"{path_of(container.name)}/start")
        if container.is_paused:
            engine.post(f"{path_of(container.name)}/pause")
    except CtlError as err:
        return f"  {container.name}: {err}"
    return ""


def _engine(files: Layout) -> Client:
    return Client(str(ensure_engine(files, files.runtime_endpoint)))


def _running_containers(cluster: LocalCluster) -> list[RunningContainer]:
    """Return the running containers of all nodes, in the order in which they have started."""
    found = []
    for files in (node.files(cluster.layout) for node in nodes(cluster.settings)):
        if not (files.runtime_state.exists() and any(files.containers.glob("*"))):
            continue
        engine = _engine(files)
        all_details = []
        for item in engine.list_containers():
            try:
                all_details.append(engine.inspect_container(path_of(item["Id"])))
            except DaemonError as err:
                if err.status != HTTPStatus.NOT_FOUND:  # NOT_FOUND means that the container was just removed
                    raise
        for details in sorted(all_details, key=lambda details: details["State"]["StartedAt"]):
            name = details["Name"].removeprefix("/")
            found.append(RunningContainer(files, name, details["State"]["Paused"], details["HostConfig"]["AutoRemove"]))
    return found


async def _local_pods(cluster: LocalCluster) -> list[Pod]:
    names = {node.name for node in nodes(cluster.settings)}
    async with asyncio.timeout(API_TIMEOUT_S), client_of(cluster) as client:
        return [pod for pod in (await client.list(Pod)).items if pod.spec.nodeName in names]
