"""Proxies a client's upgraded HTTP connection to another server, without parsing it.

A stream therefore keeps its protocol from end to end, WebSocket or SPDY, as in Kubernetes' apiserver and kubelet.
"""

import asyncio
import os
import socket
import ssl
from collections.abc import Iterable
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

from aiohttp import web
from aiohttp.abc import AbstractStreamWriter

from knarr.concurrency.tasks import TaskSet
from knarr.network.cluster_addresses import addresses
from knarr.streams import bearer
from knarr.streams.transport import LosslessProtocol, flush, in_background, log_stream_error, send, send_nowait

CHUNK_BYTES = 64 << 10
READ_AHEAD_BYTES = 4 << 20
"""The maximum amount of client input to buffer. Reading ahead avoids losing unsent input when the client exits."""
LINGER_S = 30.0
"""How long the upstream server may take to close its side after the client has disconnected."""
NOT_SENT = frozenset({"connection", "upgrade", "host", "content-length", "transfer-encoding", "authorization"})
"""The request headers that are not forwarded to the upstream server."""


class Unreachable(Exception):
    """Raised when the upstream server cannot be reached, before any response has been sent to the client."""


def wants_upgrade(request: web.BaseRequest) -> bool:
    """Whether a request asks for a protocol upgrade."""
    return "upgrade" in request.headers.get("Connection", "").lower() and "Upgrade" in request.headers


async def tunnel(
    request: web.BaseRequest,
    url: str,
    tls: ssl.SSLContext | None = None,
    headers: Iterable[tuple[str, str]] | None = None,
    certified: str | None = None,
    credentials: Iterable[tuple[str, str]] = (),
) -> web.StreamResponse:
    """Send ``request`` to ``url``, then copy bytes both ways until either side closes.

    ``headers`` replace those of the request, except for the upgrade itself. ``certified`` is the name in the upstream
    server's certificate, if it differs from that in ``url``. ``credentials`` are headers that authenticate the proxy.

    Raises Unreachable.
    """
    target = urlsplit(url)
    secure = target.scheme == "https"
    port = target.port or (443 if secure else 80)
    try:
        options: Any = {"ssl": tls, "server_hostname": certified or target.hostname} if secure else {}
        reader, writer = await asyncio.open_connection(**await addresses().dial(target.hostname or "", port), **options)
    except OSError as err:
        raise Unreachable(f"cannot connect to {target.netloc}: {err}") from err
    try:
        source_headers = request.headers.items() if headers is None else headers
        upgrade = [(name, request.headers[name]) for name in ("Connection", "Upgrade")]
        sent = [
            (name, value)
            for name, value in map(_without_token, source_headers)
            if value and name.lower() not in NOT_SENT
        ]
        path = (target.path or "/") + (f"?{target.query}" if target.query else "")
        lines = [f"{request.method} {path} HTTP/1.1", f"Host: {target.netloc}"]
        lines += [f"{name}: {value}" for name, value in (*upgrade, *sent, *credentials)]
        send_nowait(writer, ("\r\n".join(lines) + "\r\n\r\n").encode("utf-8", "surrogateescape"))
        client = hijack(request)
    except BaseException:
        writer.close()
        raise
    try:
        await asyncio.shield(in_background(_pipe(client, (reader, writer))))
    finally:
        client[1].close()
    return HijackedResponse()


def _without_token(header: tuple[str, str]) -> tuple[str, str]:
    """Remove the bearer token from a Sec-WebSocket-Protocol header, so that the upstream server does not receive it."""
    name, value = header
    return (name, ", ".join(bearer.split(value)[0])) if name.lower() == "sec-websocket-protocol" else header


class HijackedResponse(web.Response):
    """A placeholder response that sends nothing, for a request whose connection was hijacked."""

    def __init__(self, status: int = 200) -> None:
        super().__init__(status=status)
        self.force_close()

    async def prepare(self, request: web.BaseRequest) -> AbstractStreamWriter | None:
        """Do nothing, because the connection was hijacked."""
        return None

    async def write_eof(self, data: bytes = b"") -> None:
        """Do nothing, because the connection was hijacked."""


class _HijackedProtocol(LosslessProtocol):
    """The asyncio protocol of a hijacked connection. It also reports disconnection to aiohttp's original protocol."""

    def __init__(self, reader: asyncio.StreamReader, owner: asyncio.BaseProtocol) -> None:
        super().__init__(reader)
        self._owner = owner

    def connection_lost(self, exc: Exception | None) -> None:
        """Report the lost connection to both the stream reader and aiohttp."""
        super().connection_lost(exc)
        self._owner.connection_lost(exc)


def hijack(request: web.BaseRequest) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Hijack the client's connection as a stream. aiohttp no longer reads or writes it. Raises ConnectionError."""
    transport: Any = request.transport
    if transport is None:
        raise ConnectionResetError("the client has disconnected")
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader(limit=READ_AHEAD_BYTES // 2, loop=loop)
    protocol = _HijackedProtocol(reader, request.protocol)
    transport.set_protocol(protocol)
    protocol.connection_made(transport)
    transport.resume_reading()
    return reader, asyncio.StreamWriter(transport, protocol, reader, loop)


StreamPair = tuple[asyncio.StreamReader, asyncio.StreamWriter]


async def _pipe(client: StreamPair, server: StreamPair) -> None:
    """Copy data in both directions until either side closes. The server receives everything that the client sent."""
    copies = TaskSet(log_stream_error)
    inward = copies.start(_copy(client[0], server[1]))
    outward = copies.start(_copy(server[0], client[1]))
    try:
        # WebSocket and SPDY end their streams with messages, so EOF on either side ends the whole connection.
        await asyncio.wait([inward, outward], return_when=asyncio.FIRST_COMPLETED)
        client[1].close()
        if not outward.done():
            await _half_close(server[1])
            await asyncio.wait([outward], timeout=LINGER_S)
    finally:
        server[1].close()
        await copies.close()


async def _half_close(writer: asyncio.StreamWriter) -> None:
    """Shut down the socket's sending side only, which asyncio does not support for TLS."""
    await flush(sock := writer.get_extra_info("socket"))
    if not writer.is_closing():
        with suppress(OSError), socket.socket(fileno=os.dup(sock.fileno())) as copy:
            copy.shutdown(socket.SHUT_WR)


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copy until EOF. Data for a peer that has disconnected is discarded."""
    while data := await reader.read(CHUNK_BYTES):
        with suppress(ConnectionError):
            await send(writer, data)
