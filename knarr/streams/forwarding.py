"""Port forwarding over the channels of a WebSocket. ``spdy/forwarding.py`` does it over SPDY.

The ports are fixed in the request and have one connection each: channel 2i has the data of port i, channel 2i+1 its
errors. On each, the server first sends the port's number in two bytes, little-endian. Kubernetes defines only v4 for
this, which cannot half-close a connection. We also accept v5's message for it, as for exec.

Source: Kubernetes, pkg/kubelet/server/portforward (websocket.go of its CRI streaming library).
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence

from knarr.concurrency.tasks import TaskGroup, race
from knarr.streams.channels import CLOSE, ChannelProtocol, Messages, WebSocketChannels

log = logging.getLogger(__name__)

Receive = Callable[[], Awaitable[bytes]]
"""A function that returns the client's next bytes, or empty bytes once the client has stopped sending."""
Send = Callable[[bytes], Awaitable[None]]
ForwardConnection = Callable[[int, Receive, Send], Awaitable[None]]
"""A function that relays one connection to a port inside the pod, until the pod closes it.

If it raises OSError, the message is reported to the client.
"""

INBOX_CHUNKS = 8
"""How many chunks are queued for a slow port. When the queue is full, all connections of the client wait, because these
protocols have no flow control per connection."""


class ChannelForwarder:
    """Forwards one connection to each of ``ports`` over a WebSocket's channels."""

    def __init__(
        self, websocket: Messages, protocol: ChannelProtocol, ports: Sequence[int], carry: ForwardConnection
    ) -> None:
        self._websocket = websocket
        self._protocol = protocol
        self._send = WebSocketChannels(websocket, protocol).send
        self._ports = ports
        self._forward_connection = carry
        self._inboxes: list[asyncio.Queue[bytes]] = [asyncio.Queue(INBOX_CHUNKS) for _ in ports]
        self._closed: set[int] = set()

    async def serve(self) -> None:
        """Forward until the client disconnects or all connections have ended. Raises ConnectionError if it is lost."""
        for index, port in enumerate(self._ports):
            for channel in (2 * index, 2 * index + 1):
                await self._send(channel, port.to_bytes(2, "little"))
        await race(self._forward_all(), self._receive())
        await self._websocket.close()

    async def _forward_all(self) -> None:
        async with TaskGroup() as tasks:
            for index, port in enumerate(self._ports):
                tasks.create_task(self._forward(index, port), name=f"forward-{port}")

    async def _forward(self, index: int, port: int) -> None:
        failure = ""
        try:
            await self._forward_connection(port, self._inboxes[index].get, lambda chunk: self._send(2 * index, chunk))
        except OSError as err:
            failure = f"error forwarding port {port} to pod: {err}"
        finally:
            self._closed.add(index)
            while not self._inboxes[index].empty():  # unblock a task that waits to put into the full queue
                self._inboxes[index].get_nowait()
        if failure:
            try:
                await self._send(2 * index + 1, failure.encode())
            except ConnectionError:
                log.debug("port-forward client is gone", extra={"port": port})

    async def _receive(self) -> None:
        """Queue the client's data and half-close messages for the ports that they belong to."""
        ended: set[int] = set()
        while (message := await self._websocket.receive()) is not None:
            decoded = self._protocol.decode(message)
            if decoded is None or not decoded[1]:
                continue
            channel, data = decoded
            if end := channel == CLOSE:
                channel = data[0]
                data = b""
            index, is_error = divmod(channel, 2)
            if is_error or index >= len(self._ports) or index in self._closed or index in ended:
                continue
            if end:
                ended.add(index)
            await self._inboxes[index].put(data)
