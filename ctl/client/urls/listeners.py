"""Finds the ports on which a pod of this host listens, without connecting to them.

Connecting would break debuggers. debugpy treats the first connection as its client, and exits when that client leaves.
"""

import json
import socket
from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Any, NamedTuple

from knarr.containers import interception
from knarr.network.loopback.servers import servers_of_pod
from knarr.protos.k8s.core_v1_pb2 import Pod
from knarr.rpc.blocking_client import CallFailed, Service, methods_of
lazy from knarr.protos.cri import runtime_pb2 as cri

TIMEOUT_S = 5.0


class Observation(NamedTuple):
    """A pod's state according to the container runtime, which may be more recent than the pod's status."""

    has_exited: bool = False
    """Whether a container has exited although the pod's status still shows it as running."""
    ports: set[int] | None = None
    """The TCP ports on which the pod accepts outside connections, or None if they are unknown."""
    loopback_ports: frozenset[int] = frozenset()
    """The TCP ports on which the pod listens only on a loopback address."""


async def is_listening(pod: Pod, host_port: int, runtime: str) -> bool:
    """Whether a server accepts the connections to a host port of a pod.

    If the ``runtime`` endpoint is empty or does not know the container, a running container is assumed to listen.
    """
    ports = (port for container in pod.spec.containers for port in container.ports if port.protocol in ("", "TCP"))
    numbers = {port.containerPort for port in ports if port.hostPort == host_port}
    if not numbers or not _running_ids(pod):
        return False
    observed = await observe(pod, [runtime] if runtime else [])
    return not observed.has_exited if observed.ports is None else bool(numbers & observed.ports)


async def observe(pod: Pod, runtimes: Sequence[str]) -> Observation:
    """Ask the container runtimes whether the pod's containers are running, and find their listening ports."""
    infos = [await _find_info(container_id, runtimes) for container_id in _running_ids(pod)]
    pids = [info.get("pid") for info in infos]
    if not any(pids):
        return Observation(has_exited=0 in pids)
    listeners = []
    with suppress(OSError):
        listeners = servers_of_pod(socket.IPPROTO_TCP, next(info for info in infos if info.get("pid")))
    all_ports = frozenset(item.port for item in listeners)
    if pod.status.reason != interception.REASON:  # 'ctl intercept' also sends traffic to loopback addresses
        listeners = [item for item in listeners if item.address != "::1" and not item.address.startswith("127.")]
    ports = {item.port for item in listeners}
    return Observation(0 in pids, ports, all_ports - ports)


def _running_ids(pod: Pod) -> list[str]:
    running = (status for status in pod.status.containerStatuses if status.state.HasField("running"))
    return [status.containerID.rpartition("/")[2] for status in running]


async def _find_info(container_id: str, runtimes: Sequence[str]) -> dict[str, Any]:
    """Return a container's details. Their "pid" is 0 if it has exited, and is missing if no runtime reports one."""
    methods = methods_of(cri.DESCRIPTOR.services_by_name["RuntimeService"])
    request = cri.ContainerStatusRequest(container_id=container_id, verbose=True)
    for runtime in runtimes:
        with suppress(CallFailed, OSError), closing(Service(runtime, methods)) as service:
            response = await service.ContainerStatus(request, timeout=TIMEOUT_S)
            if response.status.state == cri.CONTAINER_EXITED:
                return {"pid": 0}
            info = dict(json.loads(response.info.get("info", "{}")))
            return info if info.get("pid") else {}
    return {}
