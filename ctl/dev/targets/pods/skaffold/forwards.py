"""Serves the port forwards of ``ctl dev``, such as Skaffold's ``portForward`` entries.

The target pod is looked up for each connection, so a forward keeps working when pods are replaced.
"""

import asyncio
import errno
import os
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial
from socket import IPPROTO_TCP
from typing import NamedTuple

import grpc

from knarr.concurrency.connections import accept_into
from knarr.concurrency.tasks import TaskSet
from knarr.containers.port_users import find_user
from knarr.control.api.meta import is_deleting
from knarr.control.client import Client, errors
from knarr.ctl.client.objects.forwarding import find_port, service_of, splice
from knarr.ctl.client.objects.own_ports import for_owner
from knarr.ctl.client.objects.pods import resolve_pod
from knarr.ctl.client.urls.browser import browser_url
from knarr.ctl.client.urls.model import Socket, Target, Url, scheme_of, speaks_http
from knarr.ctl.dev.project.skaffold.pipeline import Forward
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.projects.progress import report_progress, warn
from knarr.protos.k8s.core_v1_pb2 import Pod

PORTS_TRIED = 10
POD_TIMEOUT_S = 15.0
"""How long a forwarded connection waits for a running pod, for example during a rollout."""
RETRY_S = 0.2
_CONNECTION_ERRORS = (OSError, grpc.aio.AioRpcError, errors.ApiError, asyncio.InvalidStateError)


class _Listener(NamedTuple):
    server: asyncio.Server
    url: str


class Forwarder:
    """Manages the listening sockets for port forwards. Only ``urls`` may be used outside the event loop."""

    def __init__(self) -> None:
        self._listeners: dict[Forward, _Listener] = {}
        self._connections = TaskSet()

    @property
    def urls(self) -> Mapping[Forward, str]:
        """The local URL of each port forward."""
        return {forward: listener.url for forward, listener in self._listeners.items()}

    async def update(self, forwards: Collection[Forward], client: Client) -> None:
        """Open and close listening sockets to match ``forwards``. Raises CtlError."""
        for forward in self._listeners.keys() - set(forwards):
            listener = self._listeners.pop(forward)
            listener.server.close()
        requested_ports = {forward.local_port for forward in forwards}
        for forward in forwards:
            if forward in self._listeners:
                continue
            server = await _listen(self._connections, client, forward, requested_ports)
            host, port = server.sockets[0].getsockname()[:2]
            if forward.local_port not in (0, port):
                holder = await asyncio.to_thread(find_user, IPPROTO_TCP, host, forward.local_port)
                user = f". Port {forward.local_port} is in use by {holder.name}" if holder else ""
                warn(f"port {forward.local_port} is not available, so {forward.resource} gets port {port}{user}")
            url = _format_url(forward, host, port)
            self._listeners[forward] = _Listener(server, url)
            report_progress(f"Forwarding {url} to port {forward.port} of {forward.resource}")

    async def close(self, client: Client) -> None:
        """Close all listening sockets and their connections."""
        await self.update((), client)
        await self._connections.close()


def _format_url(forward: Forward, host: str, port: int) -> str:
    number, name = (forward.port, "") if isinstance(forward.port, int) else (0, forward.port)
    target = Target(scheme_of(number, name), (), is_http=speaks_http(number, name))
    loopback_of = {"0.0.0.0": "127.0.0.1", "::": "::1"}
    return browser_url(Url(target, Socket(loopback_of.get(host, host), port)))


async def _listen(connections: TaskSet, client: Client, forward: Forward, reserved: Collection[int]) -> asyncio.Server:
    """Listen on the requested port. If it is unavailable, try the next few ports and then any free port."""
    end = min(forward.local_port + PORTS_TRIED, 65536)
    # A fallback must not take the port that a later forward has requested.
    fallbacks = [port for port in range(forward.local_port + 1, end) if port not in reserved]
    serve = partial(_serve, client, forward)
    accept = accept_into(connections, for_owner(serve) if forward.is_private else serve)
    for port in (forward.local_port, *fallbacks, 0):
        try:
            return await asyncio.start_server(accept, forward.address, port)
        except OSError as err:
            cause = os.strerror(err.errno) if err.errno and err.errno > 0 else str(err)
            if err.errno not in (errno.EADDRINUSE, errno.EACCES):
                break
    fail(f"cannot listen on {forward.address} for {forward.resource} ({cause}): correct the address in portForward")


async def _serve(client: Client, forward: Forward, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Forward one connection to the pod. Broken connections are ignored, because rebuilds routinely cause them."""
    with suppress(*_CONNECTION_ERRORS):
        try:
            pod = await _running_pod(client, forward)
            service = await service_of(client, forward.resource, forward.namespace)
            _, port = find_port(forward.port, pod, service)
        except (CtlError, errors.ApiError) as err:
            report_progress(f"Cannot forward a connection to {forward.resource}: {err}")
            return
        await splice(client.port_forward(), pod, port, reader, writer)


async def _running_pod(client: Client, forward: Forward) -> Pod:
    """Wait for the port forward's target to have a running pod, and return it. Raises CtlError and ApiError."""
    deadline = time.monotonic() + POD_TIMEOUT_S
    while time.monotonic() < deadline:
        with suppress(CtlError, errors.NotFound):
            pod = await resolve_pod(client, forward.resource, forward.namespace)
            if pod.status.phase == "Running" and not is_deleting(pod):
                return pod
        await asyncio.sleep(RETRY_S)
    fail(f"it has no running pod in namespace {forward.namespace}")
