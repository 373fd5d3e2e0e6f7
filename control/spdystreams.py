"""Exec, attach and port-forward as a client of a kubelet or runtime: translates between SPDY and the relay's messages.

It uses SPDY, not the WebSocket client in ``knarr/streams/client.py``, because kubelets and runtimes of every version
support SPDY, and it can close stdin separately. Source: Kubernetes' package k8s.io/client-go/tools/remotecommand.
"""

import asyncio
import json
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, suppress
from typing import Any

from knarr.concurrency.tasks import TaskSet, background
from knarr.control.relay import StreamFailed, exit_of
from knarr.protos.knarr import stream_pb2 as pb
from knarr.streams.client import unverified_tls
from knarr.streams.spdy.codec import Data, GoAway, Reset
from knarr.streams.spdy.handshake import UpgradeRefused, connect
from knarr.streams.spdy.link import SpdyLink
from knarr.streams.transport import log_stream_error

COMMAND = "v4.channel.k8s.io"
FORWARD = "portforward.k8s.io"
FRAME_BYTES = 32 << 10
KEEPALIVE_S = 60.0
"""The seconds between the empty frames that keep the server from closing an idle forwarded connection."""
ERROR, STDIN, STDOUT, STDERR, RESIZE = 1, 3, 5, 7, 9
"""The SPDY stream IDs. Streams that a client opens must have odd IDs."""


async def command(
    link: SpdyLink, start: pb.ExecStart | pb.AttachStart, requests: AsyncIterator[Any]
) -> AsyncGenerator[pb.StreamResponse]:
    """Send ``requests`` to a process, and yield its output and then its exit status.

    Raises StreamFailed or ConnectionError.
    """
    channels = {"stdin": STDIN, "stdout": STDOUT, "stderr": STDERR}
    streams = {"error": ERROR, **{name: number for name, number in channels.items() if getattr(start, name)}}
    streams |= {"resize": RESIZE} if start.tty else {}
    await link.send(b"".join(link.codec.open(number, {"streamtype": name}) for name, number in streams.items()))
    async with TaskSet(log_stream_error) as tasks:
        tasks.start(_send(link, set(streams.values()), requests), name="stream-input")
        status = b""
        while (event := await link.next_event()) is not None and not isinstance(event, GoAway):
            if isinstance(event, Data) and event.stream == STDOUT and event.data:
                yield pb.StreamResponse(stdout=event.data)
            elif isinstance(event, Data) and event.stream == STDERR and event.data:
                yield pb.StreamResponse(stderr=event.data)
            elif isinstance(event, Data | Reset) and event.stream == ERROR:
                status += event.data if isinstance(event, Data) else b""
                if isinstance(event, Reset) or event.fin or _is_complete_json(status):
                    break
        if not status:
            raise StreamFailed("the stream ended without an exit code")
        yield pb.StreamResponse(exit=exit_of(status))


def _is_complete_json(text: bytes) -> bool:
    """Return whether ``text`` is a complete JSON object.

    This check is needed because some runtimes close the connection without ending the stream.
    """
    try:
        json.loads(text)
    except ValueError:
        return False
    return True


async def _send(link: SpdyLink, opened: set[int], requests: AsyncIterator[Any]) -> None:
    async for request in requests:
        kind = request.WhichOneof("message")
        if kind == "stdin" and STDIN in opened:
            await _send_data(link, STDIN, request.stdin)
        elif kind == "stdin_closed" and STDIN in opened:
            await link.send(link.codec.data(STDIN, b"", fin=True))
            await link.flush()
        elif kind == "resize" and RESIZE in opened:
            size = {"Width": request.resize.width, "Height": request.resize.height}
            await link.send(link.codec.data(RESIZE, json.dumps(size).encode() + b"\n"))


async def _send_data(link: SpdyLink, stream: int, data: bytes) -> None:
    for at in range(0, len(data), FRAME_BYTES):
        await link.send(link.codec.data(stream, data[at : at + FRAME_BYTES]))


async def forward_to_runtime(
    url: str, port: int, requests: AsyncIterator[pb.PortForwardRequest]
) -> AsyncGenerator[pb.PortForwardResponse]:
    """Relay one connection through the streaming URL of this node's runtime. Raises StreamFailed."""
    tls = unverified_tls() if url.startswith("https:") else None
    try:
        async with connect(url, [FORWARD], tls) as link, aclosing(connection(link, port, requests)) as messages:
            async for message in messages:
                yield message
    except (UpgradeRefused, OSError) as err:
        raise StreamFailed(f"port forward failed: {err}") from err


async def connection(
    link: SpdyLink, port: int, requests: AsyncIterator[pb.PortForwardRequest]
) -> AsyncGenerator[pb.PortForwardResponse]:
    """Relay one connection to a port of a pod. Raises StreamFailed, ConnectionError."""
    headers = {"port": str(port), "requestid": "0"}
    error = link.codec.open(ERROR, {**headers, "streamtype": "error"}, fin=True)
    await link.send(error + link.codec.open(STDIN, {**headers, "streamtype": "data"}))
    async with TaskSet(log_stream_error) as tasks:
        tasks.start(_send_connection(link, requests), name="forward-input")
        while (event := await link.next_event()) is not None and not isinstance(event, GoAway):
            if isinstance(event, Data) and event.stream == ERROR and event.data:
                raise StreamFailed(event.data.decode(errors="replace"))
            if isinstance(event, Data) and event.stream == STDIN and event.data:
                yield pb.PortForwardResponse(data=event.data)
            if isinstance(event, Reset) or (isinstance(event, Data) and event.stream == STDIN and event.fin):
                return


async def _send_connection(link: SpdyLink, requests: AsyncIterator[pb.PortForwardRequest]) -> None:
    """Send the client's data, and then half-close the connection."""
    async with background(_keep_alive(link)):
        async for request in requests:
            if request.WhichOneof("message") == "closed":
                break
            await _send_data(link, STDIN, request.data)
    await link.send(link.codec.data(STDIN, b"", fin=True))


async def _keep_alive(link: SpdyLink) -> None:
    with suppress(ConnectionError):
        while True:
            await asyncio.sleep(KEEPALIVE_S)
            await link.send(link.codec.data(STDIN, b""))
