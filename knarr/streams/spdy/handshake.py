"""Opens a client SPDY connection by sending an HTTP upgrade request."""

import asyncio
import ssl
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from urllib.parse import urlsplit

from knarr.formats.http_head import parse_response_head
from knarr.streams.spdy.link import SpdyLink
from knarr.streams.transport import SocketStream, send_nowait

ERROR_BODY_BYTES = 64 << 10
"""How much of an error response's body is read."""
ERROR_BODY_TIMEOUT_S = 5.0


class UpgradeRefused(Exception):
    """The server refused the SPDY upgrade. ``code`` is the HTTP status, and the message comes from the server."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code


@asynccontextmanager
async def connect(url: str, protocols: Sequence[str], tls: ssl.SSLContext | None = None) -> AsyncIterator[SpdyLink]:
    """Open a SPDY connection to an ``http:`` URL, or with ``tls`` to an ``https:`` URL, for the duration of the block.

    Raises UpgradeRefused, OSError.
    """
    parts = urlsplit(url)
    secure = parts.scheme == "https"
    reader, writer = await asyncio.open_connection(
        parts.hostname, parts.port or (443 if secure else 80), ssl=tls if secure else None
    )
    try:
        path = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
        protocol_headers = "".join(f"X-Stream-Protocol-Version: {name}\r\n" for name in protocols)
        send_nowait(
            writer,
            f"POST {path} HTTP/1.1\r\nHost: {parts.netloc}\r\nContent-Length: 0\r\n"
            f"Connection: Upgrade\r\nUpgrade: SPDY/3.1\r\n{protocol_headers}\r\n".encode(),
        )
        await _expect_upgrade(reader)
        yield SpdyLink(SocketStream(reader, writer))
    finally:
        writer.close()


async def _expect_upgrade(reader: asyncio.StreamReader) -> None:
    try:
        head = await reader.readuntil(b"\r\n\r\n")
        status, reason, headers = parse_response_head(head.decode("latin-1"))
    except (asyncio.IncompleteReadError, asyncio.LimitOverrunError, ValueError) as err:
        raise ConnectionResetError("the server did not send an HTTP/1.1 response") from err
    if status != 101:
        raise UpgradeRefused(status, await _read_error_body(reader, headers.get("content-length", "")) or reason)


async def _read_error_body(reader: asyncio.StreamReader, length: str) -> str:
    if not length.isdecimal():
        return ""
    with suppress(TimeoutError, asyncio.IncompleteReadError):
        async with asyncio.timeout(ERROR_BODY_TIMEOUT_S):
            return (await reader.readexactly(min(int(length), ERROR_BODY_BYTES))).decode(errors="replace").strip()
    return ""
