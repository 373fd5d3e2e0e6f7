"""Accepts WebSocket upgrades, and adapts their messages to ``knarr.streams``."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager

from aiohttp import WSMsgType, web

from knarr.concurrency.tasks import background
from knarr.control.api import errors
from knarr.control.tunnel import hijack, wants_upgrade
from knarr.streams import bearer
from knarr.streams.transport import send_nowait
from knarr.streams.websocket.connection import WebSocket
from knarr.streams.websocket.handshake import accept_headers

HEARTBEAT_S = 30.0
INPUT_MESSAGE_BYTES = 32 << 20
"""The maximum size of an exec or attach input message, as in Kubernetes. Some clients send a whole file at once."""


def offered_protocols(request: web.Request) -> list[str]:
    """Return the WebSocket subprotocols that the client offers, excluding the entry that carries a bearer token."""
    return bearer.split(request.headers.get("Sec-WebSocket-Protocol", ""))[0]


def token_of(request: web.Request) -> str | None:
    """Return the bearer token from the Authorization header or the WebSocket subprotocols.

    Return None if there is no token, and an empty string if it is malformed. As in Kubernetes, other authorization
    schemes are ignored.
    """
    scheme, _, token = request.headers.get("Authorization", "").strip().partition(" ")
    if scheme.lower() == "bearer" and token:
        return token.strip()
    return bearer.split(request.headers.get("Sec-WebSocket-Protocol", ""))[1] if wants_upgrade(request) else None


async def accept(request: web.Request, protocols: Iterable[str]) -> web.WebSocketResponse:
    """Accept a WebSocket upgrade.

    Raises BadRequest if the request is not an upgrade or offers only unsupported protocols.
    """
    socket = web.WebSocketResponse(protocols=protocols, heartbeat=HEARTBEAT_S, max_msg_size=4 << 20)
    _negotiate(request, protocols)
    await socket.prepare(request)
    return socket


@asynccontextmanager
async def accept_lossless(request: web.Request, protocols: Iterable[str]) -> AsyncIterator[WebSocket]:
    """Accept a WebSocket whose received messages stay readable after the client disconnects, unlike aiohttp's.

    The request handler must return a ``tunnel.HijackedResponse`` afterwards.
    """
    protocol = _negotiate(request, protocols)
    reader, writer = hijack(request)
    headers = accept_headers(request.headers["Sec-WebSocket-Key"], protocol)
    lines = ["HTTP/1.1 101 Switching Protocols", *(f"{name}: {value}" for name, value in headers), "", ""]
    send_nowait(writer, "\r\n".join(lines).encode())
    socket = WebSocket(reader, writer, protocol or "", message_bytes=INPUT_MESSAGE_BYTES)
    try:
        async with background(_keep_alive(socket)):
            yield socket
    finally:
        writer.close()


async def _keep_alive(socket: WebSocket) -> None:
    while True:
        await asyncio.sleep(HEARTBEAT_S)
        socket.ping()


def _negotiate(request: web.Request, protocols: Iterable[str]) -> str | None:
    upgrade = web.WebSocketResponse(protocols=protocols).can_prepare(request)
    if not upgrade.ok or ("Sec-WebSocket-Protocol" in request.headers and upgrade.protocol is None):
        raise errors.BadRequest("this is a stream: upgrade to a WebSocket with protocol " + " or ".join(protocols))
    return upgrade.protocol


class ClientMessages:
    """Adapts an aiohttp WebSocket to the :class:`knarr.streams.channels.Messages` interface."""

    def __init__(self, socket: web.WebSocketResponse) -> None:
        self._socket = socket

    async def receive(self) -> bytes | None:
        """Return the next binary or text message, or None once the client has disconnected."""
        async for message in self._socket:
            if message.type is WSMsgType.BINARY:
                return bytes(message.data)
            if message.type is WSMsgType.TEXT:
                return str(message.data).encode()
        return None

    async def send(self, message: bytes, text: bool = False) -> None:
        """Send a message, waiting while the client is slow. Raises ConnectionError."""
        if text:
            await self._socket.send_str(message.decode())
        else:
            await self._socket.send_bytes(message)

    async def close(self) -> None:
        """Close the WebSocket with code 1000."""
        await self._socket.close()
