"""The engine's connections to the runtime's streaming URLs: Kubernetes' channels over a WebSocket."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from knarr.concurrency.tasks import TaskSet
from knarr.cri_runtime.engine.errors import EngineError
from knarr.streams.client import PROTOCOLS, CommandClient, unverified_tls
from knarr.streams.websocket.connection import WebSocket
from knarr.streams.websocket.handshake import UpgradeRefused, connect

OPEN_IMMEDIATELY = ("knarr-at-once", "true")
"""Metadata that makes knarr's runtime open the streams during the call (``pod/extensions.py``)."""
KEEP_ALIVE_S = 3600.0
"""The interval between keep-alive messages. Runtimes close a stream that has been idle for four hours."""


class StreamConnection(CommandClient):
    """A WebSocket connection to a process's standard streams. Writes to a closed connection are ignored."""

    def __init__(self, socket: WebSocket) -> None:
        super().__init__(socket)
        self._websocket = socket

    def exit_code(self) -> int:
        """Return the exit code once the output is complete. Raises EngineError if the process failed or was lost."""
        try:
            return super().exit_code()
        except ValueError as err:
            raise EngineError(str(err)) from None

    async def finish(self) -> None:
        """Close the connection, and wait until the runtime has handled all that was sent."""
        await self._websocket.close()

    async def keep_alive(self) -> None:
        """Send an empty message periodically."""
        while True:
            await asyncio.sleep(KEEP_ALIVE_S)
            await self._send(b"")

    async def _send(self, message: bytes) -> None:
        with suppress(ConnectionError):
            await super()._send(message)


@asynccontextmanager
async def open_connection(url: str) -> AsyncIterator[StreamConnection]:
    """Connect to a URL that Exec or Attach has returned. Raises EngineError, ConnectionError."""
    tls = unverified_tls() if url.startswith("https:") else None
    try:
        async with connect(url, PROTOCOLS, tls, "localhost") as socket, TaskSet() as tasks:
            link = StreamConnection(socket)
            tasks.start(link.keep_alive())
            yield link
    except UpgradeRefused as err:
        raise EngineError(f"the runtime refused a stream: {err}") from err
