"""Finds the ports on which a pod of this host listens, without connecting to them.

A published port may be that of a debugger. debugpy takes the first connection for its client, and exits when it closes.
"""

import json
import socket
from contextlib import closing

from knarr.linux.port_holder import servers
from knarr.protos.k8s.core_v1_pb2 import Pod
from knarr.rpc.blocking_client import CallFailed, Service, methods_of

TIMEOUT_S = 5.0


async def is_listening(pod: Pod, host_port: int, runtime: str) -> bool:
    """Whether a server accepts the connections to a host port of a pod.

    If the ``runtime`` endpoint is empty or does not know the container, a running container is assumed to listen.
    """
    ports = (port for container in pod.spec.containers for port in container.ports if port.protocol in ("", "TCP"))
    numbers = {port.containerPort for port in ports if port.hostPort == host_port}
    running = [status.containerID for status in pod.status.containerStatuses if status.state.HasField("running")]
    if not numbers or not running:
        return False
    if not runtime or not (pid := await _pid_of(running[0].rpartition("/")[2], runtime)):
        return True
    listeners = (server for server in servers(socket.IPPROTO_TCP, str(pid)) if server.port in numbers)
    return any(server.address != "::1" and not server.address.startswith("127.") for server in listeners)


async def _pid_of(container_id: str, runtime: str) -> int:
    from knarr.protos.cri import runtime_pb2 as cri

    methods = methods_of(cri.DESCRIPTOR.services_by_name["RuntimeService"])
    request = cri.ContainerStatusRequest(container_id=container_id, verbose=True)
    try:
        with closing(Service(runtime, methods)) as service:
            response = await service.ContainerStatus(request, timeout=TIMEOUT_S)
    except (CallFailed, OSError):
        return 0
    return int(json.loads(response.info.get("info", "{}")).get("pid", 0))
