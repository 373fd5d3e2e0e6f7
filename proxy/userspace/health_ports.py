"""Serves ``healthCheckNodePort``, which reports to load balancers whether a node has pods of a service.

The responses are those of kube-proxy: 200 with a ready pod, 503 without, and a JSON body with the number of pods.
"""

import asyncio
import json
import logging
import socket
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass
from http import HTTPStatus

from knarr.concurrency.connections import accept_into
from knarr.concurrency.tasks import TaskSet
from knarr.proxy.userspace.conflicts import Report
from knarr.proxy.userspace.sockets import host_port, listen
from knarr.streams.transport import send

log = logging.getLogger(__name__)

TIMEOUT_S = 5.0
RETRY_S = 10.0
ANY_ADDRESS = "0.0.0.0"


@dataclass
class Port:
    """A Service's health check port. ``pods`` is the result of ``count_ready_by_node``."""

    service: str
    pods: Mapping[str, int]
    serving: asyncio.Task[None]


class HealthPorts:
    """Runs a small HTTP server on each Service's ``healthCheckNodePort``."""

    def __init__(self, report: Report = lambda service, endpoint, cause: None, address: str = ANY_ADDRESS) -> None:
        self._report = report
        self._address = address
        self._ports: dict[int, Port] = {}
        self._tasks = TaskSet()

    async def aclose(self) -> None:
        """Stop all servers."""
        await self._tasks.close()

    def replace(self, service: str, number: int, pods: Mapping[str, int]) -> None:
        """Set a Service's health check port and its numbers of ready pods. Port 0 stops the health check."""
        for old in [old for old, port in self._ports.items() if port.service == service and old != number]:
            self._ports.pop(old).serving.cancel()
        if number in self._ports:
            self._ports[number].service = service  # the port may have moved here from another Service
            self._ports[number].pods = pods
        elif number:
            self._ports[number] = Port(service, pods, self._tasks.start(self._serve(number)))

    async def _serve(self, number: int) -> None:
        async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            try:
                async with asyncio.timeout(TIMEOUT_S):
                    await reader.readuntil(b"\r\n\r\n")
                    port = self._ports[number]
                    pods = port.pods.get(writer.get_extra_info("sockname")[0], port.pods[ANY_ADDRESS])
                    await send(writer, response(port.service, pods))
            except TimeoutError, OSError, KeyError, asyncio.IncompleteReadError, asyncio.LimitOverrunError:
                pass  # the client disconnected or does not speak HTTP, or the port was closed in the meantime

        with closing(await asyncio.start_server(accept_into(self._tasks, respond), sock=await self._listen(number))):
            await asyncio.Event().wait()

    async def _listen(self, number: int) -> socket.socket:
        """Return the listening socket, as soon as the port is free."""
        has_failed = False
        while True:
            service = self._ports[number].service
            try:
                sock = listen(self._address, number)
            except OSError as err:
                cause = f"cannot listen on {host_port(self._address, number)}: {err.strerror}"
                log.warning("load balancers cannot check a service", extra={"service": service, "cause": cause})
                self._report(service, ("TCP", self._address, number), err.strerror or str(err))
                has_failed = True
                await asyncio.sleep(RETRY_S)
            else:
                if has_failed:
                    self._report(service, ("TCP", self._address, number), "")
                return sock


def response(service: str, pods: int) -> bytes:
    """Return the HTTP response to a load balancer's health check."""
    namespace, _, name = service.partition("/")
    report = {"service": {"namespace": namespace, "name": name}, "localEndpoints": pods, "serviceProxyHealthy": True}
    body = json.dumps(report, indent="\t").encode()
    status = HTTPStatus.OK if pods else HTTPStatus.SERVICE_UNAVAILABLE
    head = (
        f"HTTP/1.1 {status.value} {status.phrase}",
        "Content-Type: application/json",
        "X-Content-Type-Options: nosniff",
        f"X-Load-Balancing-Endpoint-Weight: {pods}",
        f"Content-Length: {len(body)}",
        "Connection: close",
    )
    return "\r\n".join(head).encode() + b"\r\n\r\n" + body
