"""exec, attach and logs over WebSocket: Kubernetes' channel protocols, translated to the relay's messages."""

import asyncio
import base64
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, suppress
from typing import Any

from aiohttp import web

from knarr.concurrency.tasks import race
from knarr.control.api import errors
from knarr.control.apiserver.rest.options import flag
from knarr.control.apiserver.rest.responses import status_json
from knarr.control.apiserver.rest.websocket import accept, accept_lossless
from knarr.control.relay import Relay
from knarr.control.tunnel import HijackedResponse
from knarr.protos.knarr import stream_pb2 as stream
from knarr.streams import status
from knarr.streams.channels import PROTOCOLS, RESIZE, STDERR, STDIN, STDOUT, V1, WebSocketChannels, split_data
from knarr.streams.resize import SizeReader

BASE64 = "base64.binary.k8s.io"
"""The WebSocket subprotocol that sends logs as base64 text, for clients that cannot read binary messages."""

OpenLog = Callable[[stream.LogRequest], AsyncGenerator[stream.LogChunk]]


async def stream_channels(request: web.Request, message: type[Any], relay: Relay) -> web.StreamResponse:
    """Connect the client of ``request`` to ``relay`` until either side closes the stream.

    ``message`` is the class of the relay's requests. Raises BadRequest if ``request`` is not a WebSocket upgrade.
    """
    async with accept_lossless(request, PROTOCOLS) as socket:
        channels = WebSocketChannels(socket, PROTOCOLS[socket.protocol or V1])
        disconnected = asyncio.Event()
        output = relay(_requests(channels, message, disconnected, flag(request.query, "hangup")))
        outcome: object = await race(_pump(channels, output), disconnected.wait())
        if isinstance(outcome, dict):
            with suppress(ConnectionError):  # the client disconnected before the last message arrived
                await channels.finish(outcome)
    return HijackedResponse(101)


async def stream_log(request: web.Request, options: stream.LogRequest, open_log: OpenLog) -> web.WebSocketResponse:
    """Stream a container's log to the client over a WebSocket. Raises ApiError if the log is not available."""
    # Open the log once without reading any lines, because an error can be sent as an HTTP response only before the
    # WebSocket upgrade. Waiting for the first line instead would delay the upgrade, and a browser opens no other
    # WebSocket while an upgrade is pending.
    async for _ in open_log(stream.LogRequest(target=options.target, previous=options.previous, tail_lines=0)):
        pass
    socket = await accept(request, ("binary.k8s.io", BASE64))
    with suppress(ConnectionResetError):
        await race(_send_log(socket, open_log(options)), _wait_for_close(socket))
        await socket.close(code=1000)
    return socket


async def _send_log(socket: web.WebSocketResponse, chunks: AsyncGenerator[stream.LogChunk]) -> None:
    try:
        async with aclosing(chunks):
            async for chunk in chunks:
                await _send_text(socket, chunk.data)
    except errors.ApiError as err:
        await _send_text(socket, err.message.encode())


async def _wait_for_close(socket: web.WebSocketResponse) -> None:
    async for _ in socket:
        pass


async def _send_text(socket: web.WebSocketResponse, data: bytes) -> None:
    """Send a log chunk in the encoding that the client chose."""
    for part in split_data(data):
        if socket.ws_protocol == BASE64:
            await socket.send_str(base64.b64encode(part).decode())
        else:
            await socket.send_bytes(part)


async def _pump(channels: WebSocketChannels, output: AsyncGenerator[stream.StreamResponse]) -> dict[str, Any]:
    """Forward a process's output to the client, and return the final Status."""
    try:
        async with aclosing(output) as responses:
            async for response in responses:
                which = response.WhichOneof("message")
                if which == "exit":
                    return exit_status(response.exit)
                channel = STDOUT if which == "stdout" else STDERR
                with suppress(ConnectionError):  # the client has disconnected, but its input may still be unread
                    await channels.send(channel, getattr(response, which))
    except errors.ApiError as err:
        return status_json(err)
    return status_json(errors.InternalError("the stream ended without an exit code: the kubelet may have stopped"))


def exit_status(result: stream.Exit) -> dict[str, Any]:
    """The Status of a process that has exited."""
    if result.message:
        return status_json(errors.InternalError(result.message))
    return status.exited(result.code)


async def _requests(
    channels: WebSocketChannels, message: type[Any], disconnected: asyncio.Event, wants_hangup: bool
) -> AsyncIterator[Any]:
    """Yield the client's input as ExecRequests or AttachRequests. Set ``disconnected`` when the client disconnects."""
    if wants_hangup:  # the web UI asks in its URL, because its tab may close before it can send a message
        yield message(resize=stream.TerminalSize(width=80, height=24, hangup=True))
    sizes = SizeReader()
    while (received := await channels.receive()) is not None:
        if received.channel == STDIN:
            yield message(stdin_closed=True) if received.end else message(stdin=received.data)
        elif received.channel == RESIZE:
            for width, height in sizes.feed(received.data):
                yield message(resize=stream.TerminalSize(width=width, height=height, hangup=sizes.wants_hangup))
    disconnected.set()
