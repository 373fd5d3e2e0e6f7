"""Exec, attach and port-forward over WebSockets, with the interface of grpcio's calls."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any
from urllib.parse import urlencode

import grpc

from knarr.concurrency.cancellation import current_task
from knarr.control.api.errors import InternalError
from knarr.control.api.kinds import by_name
from knarr.control.client.http.paths import object_path
from knarr.control.relay import StreamFailed, port_forward, remote_command
from knarr.protos.knarr import stream_pb2 as pb
from knarr.streams.transport import in_background

if TYPE_CHECKING:
    import aiohttp
    from google.protobuf.message import Message

    from knarr.control.client.http.async_transport import AsyncTransport

PODS = by_name("pods")
QUEUE_MAX = 16
"""The maximum number of messages that are buffered for a slow reader."""

Relay = Callable[[AsyncIterator[Any]], AsyncGenerator[Any]]


class Call:
    """A bidirectional streaming call: ``write``, ``async for`` and ``cancel``."""

    def __init__(self, relay: Relay) -> None:
        self._requests: asyncio.Queue[Any] = asyncio.Queue(QUEUE_MAX)
        self._responses: asyncio.Queue[Any] = asyncio.Queue(QUEUE_MAX)
        self._task = in_background(self._run(relay))  # like a gRPC call, this one has no method that closes it

    async def write(self, request: Message) -> None:
        """Send a message, waiting while the peer is slow."""
        if not self._task.done():
            await self._requests.put(request)

    async def done_writing(self) -> None:
        """Do nothing. Over WebSockets, the end of input is signaled by a ``stdin_closed`` or ``closed`` request."""

    async def read(self) -> Any:
        """The next response, or ``grpc.aio.EOF``. Raises ApiError."""
        response = await self._responses.get()
        if response is not None:
            return response
        self._responses.put_nowait(None)  # for the next read
        await self._task
        return grpc.aio.EOF

    async def __aiter__(self) -> AsyncIterator[Any]:
        """Yield the responses. Raises ApiError."""
        while (response := await self.read()) is not grpc.aio.EOF:
            yield response

    def cancel(self) -> None:
        """Cancel the call and drop the unread responses."""
        self._task.cancel()
        while not self._responses.empty():
            self._responses.get_nowait()

    async def details(self) -> str:
        """The reason why the call ended."""
        await asyncio.wait([self._task])
        return "" if self._task.cancelled() else str(self._task.exception() or "")

    async def _run(self, relay: Relay) -> None:
        try:
            async for response in relay(self._iter_requests()):
                await self._responses.put(response)
        except StreamFailed as err:
            raise InternalError(str(err)) from err
        finally:
            if current_task().cancelling() and self._responses.full():  # no reader may be left to make room
                self._responses.get_nowait()
            await self._responses.put(None)

    async def _iter_requests(self) -> AsyncIterator[Any]:
        while True:
            yield await self._requests.get()


def open_command_stream(transport: AsyncTransport, subresource: str, metadata: Sequence[tuple[str, str]]) -> Call:
    """Start an exec or attach call. The first request identifies the container."""

    async def relay(requests: AsyncIterator[Any]) -> AsyncGenerator[pb.StreamResponse]:
        start = (await anext(requests)).start
        query = [("container", start.target.container)] if start.target.container else []
        query += [("command", word) for word in getattr(start, "command", ())]
        query += [(name, "true") for name in ("stdin", "stdout", "stderr", "tty") if getattr(start, name)]
        path = object_path(PODS, start.target.namespace, start.target.pod, subresource)
        socket = _WithHeaders(transport, metadata)
        async for response in remote_command(socket, f"{path}?{urlencode(query)}", requests, start.stdin):
            yield response

    return Call(relay)


def open_port_forward(transport: AsyncTransport, metadata: Sequence[tuple[str, str]]) -> Call:
    """Start forwarding one connection. The first request identifies the pod and the port."""

    async def relay(requests: AsyncIterator[Any]) -> AsyncGenerator[pb.PortForwardResponse]:
        start = (await anext(requests)).start
        path = object_path(PODS, start.namespace, start.pod, "portforward")
        async for response in port_forward(_WithHeaders(transport, metadata), f"{path}?ports={start.port}", requests):
            yield response

    return Call(relay)


class _WithHeaders:
    """Opens WebSockets with additional headers."""

    def __init__(self, transport: AsyncTransport, metadata: Sequence[tuple[str, str]]) -> None:
        self._transport = transport
        self._metadata = metadata

    def ws_connect(self, url: str, **options: Any) -> AbstractAsyncContextManager[aiohttp.ClientWebSocketResponse]:
        """Open a WebSocket with the additional headers."""
        return self._transport.ws_connect(url, metadata=self._metadata, **options)
