"""Port-forward over WebSocket, in two protocols.

kubectl since 1.31 sends a SPDY connection through the WebSocket, where each pair of streams is a connection to a port
of the pod. Client libraries use two channels for each port in the query.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing

from aiohttp import web

from knarr.control.api import errors
from knarr.control.apiserver.rest.websocket import ClientMessages, accept, offered_protocols
from knarr.formats.units import is_number
from knarr.protos.knarr import stream_pb2 as stream
from knarr.streams.channels import PROTOCOLS, V4, V5
from knarr.streams.forwarding import ChannelForwarder, Receive, Send
from knarr.streams.spdy.forwarding import TUNNEL, SpdyForwarder
from knarr.streams.spdy.link import MessageStream, SpdyLink

PORTS_MAX = 127
"""The maximum number of ports per WebSocket. Each port needs two channels, and channel numbers are one byte."""
V4_TEXT = "v4.base64.channel.k8s.io"

Relay = Callable[
    [int, AsyncIterator[stream.PortForwardRequest]],
    AsyncGenerator[stream.PortForwardResponse],
]
"""A function that connects to a pod's port, sends the client's messages, and yields the pod's responses."""


async def forward_ports(request: web.Request, relay: Relay) -> web.WebSocketResponse:
    """Forward every connection that the client of ``request`` opens, until it disconnects.

    Raises BadRequest when the request does not upgrade to one of the protocols.
    """

    async def forward(port: int, take: Receive, give: Send) -> None:
        try:
            async with aclosing(relay(port, _requests(take))) as responses:
                async for response in responses:
                    await give(response.data)
        except errors.ApiError as err:
            raise OSError(err.message) from err

    names = offered_protocols(request) or [V4]  # a client that names no protocol gets binary channels
    channels = next((name for name in (V5, V4, V4_TEXT) if name in names and TUNNEL not in names), None)
    ports = ports_of(request) if channels else []
    socket = await accept(request, (channels or TUNNEL,))
    messages = ClientMessages(socket)
    try:
        if channels:
            await ChannelForwarder(messages, PROTOCOLS[channels], ports, forward).serve()
        else:
            await SpdyForwarder(SpdyLink(MessageStream(messages)), forward).serve()
    finally:
        await socket.close()
    return socket


def ports_of(request: web.Request) -> list[int]:
    """The ports in the query, written as ``ports=80`` or ``ports=80,443``. Raises BadRequest."""
    texts = [text.strip() for value in request.query.getall("ports", []) for text in value.split(",")]
    if not texts:
        raise errors.BadRequest('query parameter "ports" is required: name the ports of the pod, as in ports=80')
    invalid = [text for text in texts if not (is_number(text) and 0 < int(text) < 65536)]
    if invalid or len(texts) > PORTS_MAX:
        raise errors.BadRequest(
            f'query parameter "ports": {invalid[0]!r} is not a valid port' if invalid else "too many ports"
        )
    return [int(text) for text in texts]


async def _requests(take: Receive) -> AsyncIterator[stream.PortForwardRequest]:
    while data := await take():
        yield stream.PortForwardRequest(data=data)
    yield stream.PortForwardRequest(closed=True)
