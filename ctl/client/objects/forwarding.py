"""Finds the port of a pod, and forwards a connection to it."""

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from knarr.concurrency.tasks import background
from knarr.control.client import Client
from knarr.ctl.client.objects.resources import one_object
from knarr.ctl.lib.console.streams import CALL_ENDED
from knarr.ctl.lib.errors import CtlError
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import stream_pb2 as stream
from knarr.streams.transport import send

if TYPE_CHECKING:
    from knarr.protos.calls_pb2 import StreamCall

CHUNK_BYTES = 32 << 10


async def service_of(client: Client, name: str, namespace: str) -> core.Service | None:
    """Fetch the Service that a ``TYPE/NAME`` argument refers to, or return None if it refers to another kind."""
    kind, object_name = one_object([name], default="pods")
    return await client.get(core.Service, object_name, namespace=namespace) if kind.native == "Service" else None


def find_port(requested: int | str, pod: core.Pod, service: core.Service | None) -> tuple[int, int]:
    """Resolve a port name or number to a pair of the requested port number and the pod's target port.

    Raises CtlError if the pod or Service has no such port.
    """
    if service is None:
        port = requested if isinstance(requested, int) else _find_named_port(pod, requested)
        if port is None:
            raise CtlError(f"Pod '{pod.metadata.name}' does not have a named port '{requested}'")
        return port, port
    for entry in service.spec.ports:
        if requested in (entry.port, entry.name):
            # An IntOrString of type 1 holds a string, here the name of a container port.
            by_name = (
                _find_named_port(pod, entry.targetPort.strVal)
                if entry.targetPort.type == 1
                else entry.targetPort.intVal
            )
            return entry.port, by_name or entry.port
    raise CtlError(f"Service {service.metadata.name} does not have a service port {requested}")


def _find_named_port(pod: core.Pod, name: str) -> int | None:
    ports = (port for container in pod.spec.containers for port in container.ports)
    return next((port.containerPort for port in ports if port.name == name), None)


async def splice(
    call: StreamCall[stream.PortForwardResponse],
    pod: core.Pod,
    port: int,
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
) -> None:
    """Relay data in both directions until the pod closes the connection."""
    start = stream.PortForwardStart(namespace=pod.metadata.namespace, pod=pod.metadata.name, port=port)
    await call.write(stream.PortForwardRequest(start=start))
    try:
        async with background(_upload(call, reader)):
            async for message in call:
                await send(writer, message.data)
    finally:
        call.cancel()


async def _upload(call: StreamCall[stream.PortForwardResponse], reader: asyncio.StreamReader) -> None:
    with suppress(*CALL_ENDED):
        with suppress(OSError):  # if the client resets the connection, the pod must see its end too
            while data := await reader.read(CHUNK_BYTES):
                await call.write(stream.PortForwardRequest(data=data))
        await call.write(stream.PortForwardRequest(closed=True))
