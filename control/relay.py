"""Relays interactive streams between a WebSocket (remotecommand v5 or v4) and the messages of our gRPC APIs.

The WebSocket is that of a container runtime (CRI streaming URL) or of Kubernetes' HTTP API.

``knarr/streams/channels.py`` describes the messages. ``exit_of`` is pure.
"""

import asyncio
import json
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, Protocol

from knarr.streams.channels import CLOSE, ERROR, RESIZE, STDERR, STDIN, STDOUT, V4, V5
from knarr.streams.transport import flush, in_background
from knarr.tasks import cancel_and_wait
from protos.knarr import stream_pb2 as pb

if TYPE_CHECKING:
    import aiohttp

log = logging.getLogger(__name__)

Input = pb.ExecRequest | pb.AttachRequest
Relay = Callable[[AsyncIterator[Any]], AsyncGenerator[pb.StreamResponse, None]]
"""Takes a client's messages after the first, and yields the container's responses."""
INPUT_BYTES_MAX = 512 << 10
"""Larger input is passed on in parts, since each hop limits the size of a message."""


class Sockets(Protocol):
    """Opens WebSockets, like aiohttp's ClientSession."""

    def ws_connect(self, url: str, **options: Any) -> Any: ...


class StreamFailed(Exception):
    """The streaming server rejected or aborted the stream."""


def exit_of(status: bytes) -> pb.Exit:
    """How the process exited, from the Status on the error channel."""
    try:
        document = json.loads(status)
    except ValueError:
        return pb.Exit(code=1, message=status.decode(errors="replace"))
    if document.get("status") == "Success":
        return pb.Exit(code=0)
    causes = (document.get("details") or {}).get("causes") or []
    codes = [cause.get("message", "") for cause in causes if cause.get("reason") == "ExitCode"]
    if document.get("reason") == "NonZeroExitCode" and codes and codes[0].isdigit():
        return pb.Exit(code=int(codes[0]))
    return pb.Exit(code=1, message=document.get("message") or "the stream ended with an error")


async def deliver(
    relay: Relay, first: Input, requests: AsyncIterator[Input]
) -> AsyncGenerator[pb.StreamResponse, None]:
    """Yield the responses of ``relay`` up to the exit, and pass on all of ``requests`` even if the client disconnects.

    If this generator is cancelled or closed, the relay continues in the background with its output discarded. It is
    cancelled once it has sent the remaining requests and the end of stdin. So ``requests`` must end when the client has
    disconnected, and the relay must not take a request before it has sent the previous one. Raises the relay's errors.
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
    """The requests with large input split, and with ``stdin_closed`` at the end if stdin is still open."""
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


async def remote_command(
    http: Sockets, url: str, requests: AsyncIterator[Input], stdin: bool, heartbeat_s: float | None = 30
) -> AsyncGenerator[pb.StreamResponse, None]:
    """Relay ``requests`` to the process behind ``url`` and yield its output, then its exit. Raises StreamFailed.

    ``stdin``: the process reads input; otherwise input messages are dropped.
    """
    try:
        async with http.ws_connect(url, protocols=(V5, V4), max_msg_size=0, heartbeat=heartbeat_s, ssl=False) as socket:
            sending = asyncio.create_task(_send(socket, requests, stdin), name="stream-input")
            try:
                async for message in _receive(socket):
                    yield message
            finally:
                await cancel_and_wait(sending)
    except http_error() as err:
        raise StreamFailed(f"the stream failed: {err}") from err


async def _receive(socket: "aiohttp.ClientWebSocketResponse") -> AsyncGenerator[pb.StreamResponse, None]:
    async for message in socket:
        data = message.data if isinstance(message.data, bytes) else str(message.data).encode()
        if len(data) < 2:
            continue  # the empty first message of older servers
        channel, body = data[0], data[1:]
        if channel == STDOUT:
            yield pb.StreamResponse(stdout=body)
        elif channel == STDERR:
            yield pb.StreamResponse(stderr=body)
        elif channel == ERROR:
            yield pb.StreamResponse(exit=exit_of(body))
            return


async def _send(socket: "aiohttp.ClientWebSocketResponse", requests: AsyncIterator[Input], stdin: bool) -> None:
    async for request in requests:
        kind = request.WhichOneof("message")
        if kind == "stdin" and stdin:
            await socket.send_bytes(bytes([STDIN]) + request.stdin)
        elif kind == "stdin_closed" and stdin:
            await _close_stdin(socket)
        elif kind == "resize":
            size = {"Width": request.resize.width, "Height": request.resize.height}
            await socket.send_bytes(bytes([RESIZE]) + json.dumps(size).encode())


async def _close_stdin(socket: "aiohttp.ClientWebSocketResponse") -> None:
    """Signal the end of stdin. v4 has no message for it: the process sees it only when the whole stream closes."""
    if socket.protocol == V5:
        await socket.send_bytes(bytes([CLOSE, STDIN]))
    await flush(socket.get_extra_info("socket"))


async def port_forward(
    http: Sockets, url: str, requests: AsyncIterator[pb.PortForwardRequest]
) -> AsyncGenerator[pb.PortForwardResponse, None]:
    """Relay one connection through ``url``. Channel 0 has data, 1 errors; each begins with the port number.

    Raises StreamFailed.
    """
    try:
        async with http.ws_connect(url, protocols=(V5, V4), max_msg_size=0, heartbeat=30, ssl=False) as socket:
            sending = asyncio.create_task(_send_data(socket, requests), name="forward-input")
            try:
                async for body in _receive_data(socket):
                    yield pb.PortForwardResponse(data=body)
            finally:
                await cancel_and_wait(sending)
    except http_error() as err:
        raise StreamFailed(f"port forward failed: {err}") from err


async def _receive_data(socket: "aiohttp.ClientWebSocketResponse") -> AsyncIterator[bytes]:
    opened: set[int] = set()
    async for message in socket:
        data = message.data if isinstance(message.data, bytes) else str(message.data).encode()
        if not data:
            continue
        channel, body = data[0], data[1:]
        if channel not in opened:
            opened.add(channel)  # two bytes: the port
            body = body[2:]
        if channel == 1 and body:
            raise StreamFailed(body.decode(errors="replace"))
        if channel == 0 and body:
            yield body


async def _send_data(socket: "aiohttp.ClientWebSocketResponse", requests: AsyncIterator[pb.PortForwardRequest]) -> None:
    async for request in requests:
        kind = request.WhichOneof("message")
        if kind == "data":
            await socket.send_bytes(b"\0" + request.data)
        elif kind == "closed":
            if socket.protocol == V5:  # v4 has no half-close
                await socket.send_bytes(bytes([CLOSE, 0]))
            return


def http_error() -> type[Exception]:
    """aiohttp's exception class, for except clauses: a function, so that aiohttp is imported only after an error."""
    import aiohttp

    return aiohttp.ClientError
