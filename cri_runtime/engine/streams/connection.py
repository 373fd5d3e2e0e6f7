"""The engine's connections to the runtime's streaming URLs: Kubernetes' channels over a WebSocket."""

import asyncio
import json
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from cri_runtime.engine.errors import EngineError
from knarr.streams import status
from knarr.streams.channels import CLOSE, ERROR, RESIZE, STDERR, STDIN, STDOUT, V4, V5
from knarr.streams.websocket.connection import WebSocket
from knarr.streams.websocket.handshake import UpgradeRefused, connect

AT_ONCE = ("knarr-at-once", "true")
"""Metadata that makes knarr's runtime open the streams during the call (``pod/extensions.py``)."""
KEEP_ALIVE_S = 3600.0
"""Runtimes close a stream that has been idle for four hours."""


class StreamConnection:
    """The streams of one process. Data sent after the connection closes is dropped; the output reports the close."""

    def __init__(self, socket: WebSocket) -> None:
        self._socket = socket
        self._outcome: dict[str, object] | None = None

    async def output(self) -> AsyncIterator[tuple[int, bytes]]:
        """Yield (STDOUT or STDERR, bytes) until the process exits or the connection is lost."""
        async for message in self._socket:
            if len(message) > 1 and message[0] in (STDOUT, STDERR):
                yield message[0], message[1:]
            elif len(message) > 1 and message[0] == ERROR:
                self._outcome = json.loads(message[1:])
                return

    def exit_code(self) -> int:
        """Return the exit code once the output is complete. Raises EngineError if the process failed or was lost."""
        try:
            return status.exit_code_of(self._outcome)
        except ValueError as err:
            raise EngineError(str(err)) from None

    async def write(self, data: bytes) -> None:
        """Send input, waiting while the process does not read."""
        await self._send(bytes([STDIN]) + data)

    async def close_input(self) -> None:
        """Close stdin. Version 4 of the protocol does not support this."""
        if self._socket.protocol == V5:
            await self._send(bytes([CLOSE, STDIN]))

    async def resize(self, width: int, height: int) -> None:
        """Set the terminal's size."""
        await self._send(bytes([RESIZE]) + json.dumps({"Width": width, "Height": height}).encode())

    async def finish(self) -> None:
        """Close the connection, and wait until the runtime has handled all that was sent."""
        await self._socket.close()

    async def keep_alive(self) -> None:
        """Send an empty message periodically."""
        while True:
            await asyncio.sleep(KEEP_ALIVE_S)
            await self._send(b"")

    async def _send(self, message: bytes) -> None:
        with suppress(ConnectionError):
            await self._socket.send(message)


@asynccontextmanager
async def open_connection(url: str) -> AsyncIterator[StreamConnection]:
    """Connect to a URL that Exec or Attach has returned. Raises EngineError, ConnectionError."""
    tls = None
    if url.startswith("https:"):  # the runtime itself provided the URL, and CRI specifies no CA for it
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    try:
        async with connect(url, (V5, V4), tls, "localhost") as socket:
            link = StreamConnection(socket)
            alive = asyncio.create_task(link.keep_alive())
            try:
                yield link
            finally:
                alive.cancel()
    except UpgradeRefused as err:
        raise EngineError(f"the runtime refused a stream: {err}") from err
