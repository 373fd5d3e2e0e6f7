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
from knarr.streams.websocket.opening import Refused, connect

AT_ONCE = ("knarr-at-once", "true")
"""Metadata with which our runtime opens the streams during the call (``pod/extensions.py``)."""
KEEP_ALIVE_S = 3600.0
"""Runtimes close a stream that was silent for four hours."""


class Link:
    """The streams of one process. What is sent after the connection's end is dropped: the output reports that end."""

    def __init__(self, socket: WebSocket) -> None:
        self._socket = socket
        self._outcome: dict[str, object] | None = None

    async def output(self) -> AsyncIterator[tuple[int, bytes]]:
        """(STDOUT or STDERR, bytes) until the process has ended, or the connection is lost."""
        async for message in self._socket:
            if len(message) > 1 and message[0] in (STDOUT, STDERR):
                yield message[0], message[1:]
            elif len(message) > 1 and message[0] == ERROR:
                self._outcome = json.loads(message[1:])
                return

    def exit_code(self) -> int:
        """The exit code, after the output's end. Raises EngineError if the process could not be run, or is lost."""
        try:
            return status.exit_code_of(self._outcome)
        except ValueError as err:
            raise EngineError(str(err)) from None

    async def write(self, data: bytes) -> None:
        """Send input, waiting while the process does not read."""
        await self._send(bytes([STDIN]) + data)

    async def close_input(self) -> None:
        """End the input. Version 4 of the protocol cannot say that."""
        if self._socket.protocol == V5:
            await self._send(bytes([CLOSE, STDIN]))

    async def resize(self, width: int, height: int) -> None:
        """Set the terminal's size."""
        await self._send(bytes([RESIZE]) + json.dumps({"Width": width, "Height": height}).encode())

    async def finish(self) -> None:
        """Close the connection, and wait until the runtime has handled all that was sent."""
        await self._socket.close()

    async def keep_alive(self) -> None:
        """Send an empty message now and then."""
        while True:
            await asyncio.sleep(KEEP_ALIVE_S)
            await self._send(b"")

    async def _send(self, message: bytes) -> None:
        with suppress(ConnectionError):
            await self._socket.send(message)


@asynccontextmanager
async def linked(url: str) -> AsyncIterator[Link]:
    """Connect to a URL that Exec or Attach has returned. Raises EngineError, ConnectionError."""
    tls = None
    if url.startswith("https:"):  # the runtime itself has named the server, and CRI names no authority for it
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    try:
        async with connect(url, (V5, V4), tls, "localhost") as socket:
            link = Link(socket)
            alive = asyncio.create_task(link.keep_alive())
            try:
                yield link
            finally:
                alive.cancel()
    except Refused as err:
        raise EngineError(f"the runtime refused a stream: {err}") from err
