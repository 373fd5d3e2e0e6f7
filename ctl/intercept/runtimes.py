"""Asks the container runtimes on this host to hand containers over to ``ctl intercept``."""

import os
import socket
import struct
from collections.abc import Iterable, Mapping, Sequence

from knarr.cri_runtime.linux.namespace import setns
from knarr.ctl.client.context import Context
from knarr.ctl.intercept.rules import why_not_owner
from knarr.ctl.lib.errors import fail, unreachable
from knarr.linux import procfs
from knarr.linux.constants import CLONE_NEWUSER, SO_PEERCRED
from knarr.linux.paths import Held
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.knarr import pods_pb2
from knarr.protos.knarr.pods_pb2 import InterceptRequest, InterceptResponse
from knarr.rpc.blocking_client import CallFailed, Service, methods_of, run_blocking

TIMEOUT_S = 30


class Runtimes:
    """The connections to this host's container runtimes. Access is controlled only by their sockets' mode, 0600."""

    def __init__(self, context: Context) -> None:
        """Connect to the runtimes. Raises CtlError unless the current user is the one who runs the cluster."""
        endpoint = context.layout.runtime_endpoint
        self._pid, owner = _peer_of(endpoint)
        if reason := why_not_owner(os.geteuid(), owner):
            fail(reason)
        methods = methods_of(pods_pb2.DESCRIPTOR.services_by_name["Pods"])
        methods |= methods_of(cri.DESCRIPTOR.services_by_name["RuntimeService"])
        self._services = [Service(address, methods) for address in (endpoint, *context.neighbors())]
        self.request = InterceptRequest()

    def pod_uids(self) -> set[str]:
        """Return the UIDs of the pods on this host. Raises CallFailed."""

        async def list_pods(service: Service) -> set[str]:
            response = await service.ListPodSandbox(cri.ListPodSandboxRequest(), timeout=TIMEOUT_S)
            return {sandbox.metadata.uid for sandbox in response.items}

        return {uid for service in self._services for uid in run_blocking(list_pods(service))}

    def become_root(self) -> None:
        """Join the user namespace of a rootless cluster, but keep the host's files and network. Raises OSError."""
        if os.geteuid():
            with Held(os.open(f"/proc/{self._pid}/ns/user", os.O_RDONLY | os.O_CLOEXEC)) as namespace:
                setns(namespace, CLONE_NEWUSER)

    def prepare_request(self, program_pid: int, description: str, ports: Iterable[int]) -> None:
        """Set the local program, description and ports that later ``claim`` calls send to the runtimes."""
        holder = _identify(os.getpid())
        program = _identify(program_pid)
        self.request = InterceptRequest(holder=holder, program=program, description=description, ports=ports)

    async def claim(self, selectors: Sequence[Mapping[str, str]]) -> list[InterceptResponse.Replica]:
        """Intercept the containers that match any selector, and return the running ones.

        Raises CallFailed, CtlError.
        """
        del self.request.selectors[:]
        self.request.selectors.extend(InterceptRequest.Selector(labels=labels) for labels in selectors)
        replicas = []
        for service in self._services:
            try:
                replicas += (await service.Intercept(self.request, timeout=TIMEOUT_S)).replicas
            except CallFailed as err:
                if err.code == "UNIMPLEMENTED":
                    fail("the node's runtime cannot intercept: that needs knarr's own runtime, after 'ctl upgrade'")
                raise
        return replicas


def _peer_of(endpoint: str) -> tuple[int, int | None]:
    """Return the pid and UID of the process that listens on a Unix socket, or (0, None) if access is denied."""
    with socket.socket(socket.AF_UNIX) as connection:
        try:
            connection.connect(endpoint.removeprefix("unix://"))
        except PermissionError:
            return 0, None
        except OSError as err:
            fail(unreachable(endpoint, err.strerror))
        pid, uid, _ = struct.unpack("iII", connection.getsockopt(socket.SOL_SOCKET, SO_PEERCRED, 12))
    return pid, uid


def _identify(pid: int) -> InterceptRequest.Process:
    return InterceptRequest.Process(pid=pid, started_ticks=procfs.Stat(pid).started_ticks)
