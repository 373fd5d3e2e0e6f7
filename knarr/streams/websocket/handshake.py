"""The WebSocket opening handshake for clients and servers (RFC 6455, section 4).

Short commands use this client instead of aiohttp's, because importing aiohttp would take longer than the command.
"""

import asyncio
import os
import ssl
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from urllib.parse import urlsplit
lazy import base64
lazy import hashlib

from knarr.formats.http_head import parse_response_head
from knarr.streams.transport import send_nowait
from knarr.streams.websocket.connection import ConnectionBroken, WebSocket

_ACCEPT_SUFFIX = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


class UpgradeRefused(Exception):
    """The server refused to open a WebSocket. The message contains its HTTP status or the reason."""


def accept_headers(key: str, protocol: str | None) -> list[tuple[str, str]]:
    """The headers of the 101 response to a request with this ``Sec-WebSocket-Key``.

    ``protocol`` is the selected subprotocol, or None.
    """
    headers = [("Upgrade", "websocket"), ("Connection", "Upgrade"), ("Sec-WebSocket-Accept", _accept(key))]
    return headers if protocol is None else [*headers, ("Sec-WebSocket-Protocol", protocol)]


@asynccontextmanager
async def connect(
    url: str, protocols: Sequence[str], tls: ssl.SSLContext | None = None, server_name: str | None = None
) -> AsyncIterator[WebSocket]:
    """Open a WebSocket to an ``http:`` URL, or with ``tls`` to an ``https:`` URL, for the duration of the block.

    Raises UpgradeRefused, ConnectionBroken.
    """
    parts = urlsplit(url)
    secure = parts.scheme == "https"
    try:
        reader, writer = await asyncio.open_connection(
            parts.hostname,
            parts.port or (443 if secure else 80),
            ssl=tls if secure else None,
            server_hostname=server_name if secure else None,
        )
    except OSError as err:
        raise ConnectionBroken(os.strerror(err.errno) if err.errno and err.errno > 0 else str(err)) from err
    try:
        path = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
        protocol = await _handshake(reader, writer, parts.netloc, path, protocols)
        socket = WebSocket(reader, writer, protocol, is_client=True, is_direct=parts.hostname in ("127.0.0.1", "::1"))
        try:
            yield socket
        finally:
            socket.send_close()
    finally:
        writer.close()


async def _handshake(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, host: str, path: str, protocols: Sequence[str]
) -> str:
    """Perform the opening handshake, and return the subprotocol that the server selected.

    Raises UpgradeRefused or ConnectionBroken.
    """
    key = base64.b64encode(os.urandom(16)).decode()
    send_nowait(
        writer,
        f"GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
        f"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: {', '.join(protocols)}\r\n"
        f"Sec-WebSocket-Key: {key}\r\n\r\n".encode(),
    )
    try:
        head = await reader.readuntil(b"\r\n\r\n")
        status, reason, fields = parse_response_head(head.decode("latin-1"))
    except (asyncio.IncompleteReadError, asyncio.LimitOverrunError, ConnectionError) as err:
        raise ConnectionBroken("incomplete handshake response") from err
    except ValueError as err:
        raise UpgradeRefused("the server did not send an HTTP/1.1 response") from err
    if status != 101:
        raise UpgradeRefused(f"{status} {reason}".strip())
    if fields.get("sec-websocket-accept") != _accept(key):
        raise UpgradeRefused("Sec-WebSocket-Accept does not match the request")
    return fields.get("sec-websocket-protocol", "")


def _accept(key: str) -> str:
    """Compute the ``Sec-WebSocket-Accept`` header for a client's key."""
    return base64.b64encode(hashlib.sha1((key + _ACCEPT_SUFFIX).encode(), usedforsecurity=False).digest()).decode()
