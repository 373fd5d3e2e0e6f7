"""Relays interactive streams between a WebSocket (remotecommand v5 or v4) and the messages of our gRPC APIs.

The WebSocket is that of a container runtime (CRI streaming URL) or of Kubernetes' HTTP API.

``knarr/streams/client.py`` speaks the protocol. ``exit_of`` is pure.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager
from typing import Any, Protocol

lazy import aiohttp

from knarr.concurrency.tasks import TaskSet
from knarr.protos.knarr import stream_pb2 as pb
from knarr.streams.channels import STDOUT
from knarr.streams.client import PROTOCOLS, CommandClient, ForwardFailed, PortForwardClient
from knarr.streams.status import exit_code_of
from knarr.streams.transport import flush, in_background, log_stream_error

log = logging.getLogger(__name__)

Input = pb.ExecRequest | pb.AttachRequest
Relay = Callable[[AsyncIterator[Any]], AsyncGenerator[pb.StreamResponse]]
"""A function that takes the client's messages after the opening message, and yields the container's responses."""
INPUT_BYTES_MAX = 512 << 10
"""The maximum size of a relayed stdin message. Larger input is split, because each hop limits the message size."""


class Sockets(Protocol):
    """Opens WebSockets, like aiohttp's ClientSession."""

    def ws_connect(self, url: str, **options: Any) -> AbstractAsyncContextManager[aiohttp.ClientWebSocketResponse]: ...


class StreamFailed(Exception):
    """The streaming server rejected or aborted the stream."""


def exit_of(status: bytes) -> pb.Exit:
    """Parse a process's exit result from the Status message on the stream's error channel."""
    try:
        return pb.Exit(code=exit_code_of(status))
    except ValueError as err:
        return pb.Exit(code=1, message=str(err))


async def deliver(relay: Relay, first: Input, requests: AsyncIterator[Input]) -> AsyncGenerator[pb.StreamResponse]:
    """Yield the responses of ``relay`` until the process exits, delivering all input even if the client disconnects.

    If this generator is closed or canceled, the relay keeps running in the background until it has sent the remaining
    input and closed stdin. ``requests`` must therefore end when the client disconnects, and ``relay`` must send each
    request before it reads the next. Errors from the relay are propagated.
    """
    responses: asyncio.Queue[pb.StreamResponse | None] = asyncio.Queue(1)
    is_sent = is_disconnected = False

    async def all_requests() -> AsyncIterator[Input]:
        nonlocal is_sent
        async for request in _split_input(first, requests):
            yield request
        is_sent = True
        if is_disconnected:
            relaying.cancel()

    async def run() -> pb.StreamResponse | None:
        try:
            async with aclosing(relay(all_requests())) as messages:
                async for message in messages:
                    if message.HasField("exit"):
                        return message
                    if not is_disconnected:
                        await responses.put(message)
            return None
        finally:
            if not is_disconnected:
                await responses.put(None)

    relaying = in_background(run())
    try:
        while (response := await responses.get()) is not None:
            yield response
        if (exited := await relaying) is not None:
            yield exited
    finally:
        is_disconnected = True
        if responses.full():
            responses.get_nowait()
        if is_sent:
            relaying.cancel()


async def _split_input(first: Input, requests: AsyncIterator[Input]) -> AsyncIterator[Input]:
    """Yield the requests, splitting large stdin messages. Finish with ``stdin_closed`` if stdin is still open."""
    is_open = first.start.stdin
    async for request in requests:
        is_open = is_open and not request.stdin_closed
        if len(data := request.stdin) <= INPUT_BYTES_MAX:
            yield request
            continue
        for offset in range(0, len(data), INPUT_BYTES_MAX):
            yield type(first)(stdin=data[offset : offset + INPUT_BYTES_MAX])
    if is_open:
        yield type(first)(stdin_closed=True)


class _AiohttpSocket:
    """Adapts an aiohttp WebSocket to the ``ClientSocket`` interface."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self._socket = socket
        self.protocol = socket.protocol or ""

    async def receive(self) -> bytes | None:
        if (message := await anext(self._socket, None)) is None:
            return None
        return message.data if isinstance(message.data, bytes) else b""  # a text or an error; the end follows an error

    async def send(self, message: bytes) -> None:
        await self._socket.send_bytes(message)

    async def flush(self) -> None:
        await flush(self._socket.get_extra_info("socket"))


@asynccontextmanager
async def _connect(http: Sockets, url: str, heartbeat_s: float | None) -> AsyncIterator[_AiohttpSocket]:
    async with http.ws_connect(url, protocols=PROTOCOLS, max_msg_size=0, heartbeat=heartbeat_s, ssl=False) as socket:
        yield _AiohttpSocket(socket)


async def remote_command(
    http: Sockets, url: str, requests: AsyncIterator[Input], stdin: bool, heartbeat_s: float | None = 30
) -> AsyncGenerator[pb.StreamResponse]:
    """Send ``requests`` to the process at ``url``, and yield its output and exit status. Raises StreamFailed.

    Input is dropped unless ``stdin`` is true.
    """
    try:
        async with _connect(http, url, heartbeat_s) as socket:
            process = CommandClient(socket)
            async with TaskSet(log_stream_error) as tasks:
                tasks.start(_send(process, socket, requests, stdin), name="stream-input")
                async for channel, data in process.output():
                    yield pb.StreamResponse(stdout=data) if channel == STDOUT else pb.StreamResponse(stderr=data)
                if process.status is not None:
                    yield pb.StreamResponse(exit=exit_of(process.status))
    except http_error() as err:
        raise StreamFailed(f"the stream failed: {err}") from err


async def _send(process: CommandClient, socket: _AiohttpSocket, requests: AsyncIterator[Input], stdin: bool) -> None:
    async for request in requests:
        kind = request.WhichOneof("message")
        if kind == "stdin" and stdin:
            await process.write(request.stdin)
        elif kind == "stdin_closed" and stdin:
            await process.close_input()
            await socket.flush()
        elif kind == "resize":
            await process.resize(request.resize.width, request.resize.height, request.resize.hangup)


async def port_forward(
    http: Sockets, url: str, requests: AsyncIterator[pb.PortForwardRequest]
) -> AsyncGenerator[pb.PortForwardResponse]:
    """Relay one connection through ``url``. Raises StreamFailed."""
    try:
        async with _connect(http, url, heartbeat_s=30) as socket:
            pod = PortForwardClient(socket)
            async with TaskSet(log_stream_error) as tasks:
                tasks.start(_send_data(pod, requests), name="forward-input")
                async for data in pod.output():
                    yield pb.PortForwardResponse(data=data)
    except ForwardFailed as err:
        raise StreamFailed(str(err)) from None
    except http_error() as err:
        raise StreamFailed(f"port forward failed: {err}") from err


async def _send_data(pod: PortForwardClient, requests: AsyncIterator[pb.PortForwardRequest]) -> None:
    async for request in requests:
        kind = request.WhichOneof("message")
        if kind == "data":
            await pod.write(request.data)
        elif kind == "closed":
            await pod.close_input()
            return


def http_error() -> type[Exception]:
    """Return ``aiohttp.ClientError``.

    Calling this in an except clause avoids importing aiohttp until an error occurs.
    """
    return aiohttp.ClientError
