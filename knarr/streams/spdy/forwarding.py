"""Port forwarding over SPDY: one connection from the client carries many connections to ports inside a pod.

For each forwarded connection the client opens two streams, ``data`` and ``error``, with the same ``requestid``.
"""

import asyncio
import logging
from dataclasses import dataclass, field

from knarr.concurrency.tasks import TaskGroup
from knarr.streams.forwarding import INBOX_CHUNKS, ForwardConnection
from knarr.streams.spdy.codec import REFUSED_STREAM, Data, Opened, Reset
from knarr.streams.spdy.link import SpdyLink

log = logging.getLogger(__name__)

PORT_FORWARD = "portforward.k8s.io"
TUNNEL = "SPDY/3.1+portforward.k8s.io"
"""The WebSocket subprotocol for tunneling SPDY port forwarding."""
PAIRS_MAX = 256
"""How many connections one client may have open at a time."""


@dataclass
class Pair:
    """A forwarded connection, which consists of a SPDY data stream and an error stream."""

    port: int
    streams: dict[str, int] = field(default_factory=dict)  # "data" and "error" to stream number
    inbox: asyncio.Queue[bytes] = field(default_factory=lambda: asyncio.Queue(INBOX_CHUNKS))
    closed: bool = False  # the inbox is no longer read


class SpdyForwarder:
    """Forwards the connections of one SPDY client until the client disconnects."""

    def __init__(self, link: SpdyLink, carry: ForwardConnection) -> None:
        self._link = link
        self._forward_connection = carry
        self._pairs: dict[str, Pair] = {}
        self._by_stream: dict[int, Pair] = {}
        self._running: set[asyncio.Future[None]] = set()

    async def serve(self) -> None:
        """Run until the client disconnects. Raises ConnectionError if the connection breaks."""
        async with TaskGroup() as tasks:
            while (event := await self._link.next_event()) is not None:
                if isinstance(event, Opened):
                    await self._open(event, tasks)
                elif isinstance(event, Data):
                    await self._deliver(event.stream, event.data, event.fin)
                elif isinstance(event, Reset):
                    await self._deliver(event.stream, b"", end=True)
            for task in self._running:
                task.cancel()

    async def _open(self, event: Opened, tasks: TaskGroup) -> None:
        kind = event.headers.get("streamtype", "").lower()
        port = event.headers.get("port", "")
        request = event.headers.get("requestid", "") or f"port {port}"
        valid = kind in ("data", "error") and port.isdecimal() and 0 < int(port) < 65536
        if not valid or (request not in self._pairs and len(self._pairs) >= PAIRS_MAX):
            await self._link.send(self._link.codec.reset(event.stream, REFUSED_STREAM))
            return
        pair = self._pairs.setdefault(request, Pair(int(port)))
        pair.streams[kind] = event.stream
        self._by_stream[event.stream] = pair
        await self._link.send(self._link.codec.reply(event.stream))
        if len(pair.streams) == 2:
            task = tasks.create_task(self._forward(request, pair), name=f"forward-{port}")
            self._running.add(task)
            task.add_done_callback(self._running.discard)
        if event.fin:
            await self._deliver(event.stream, b"", end=True)

    async def _deliver(self, stream: int, data: bytes, end: bool) -> None:
        """Queue what arrives on a data stream. Ignore error streams, on which clients send nothing of use."""
        pair = self._by_stream.get(stream)
        if pair is None or pair.closed or pair.streams.get("data") != stream:
            return
        if data:
            await pair.inbox.put(data)
        if end:
            await pair.inbox.put(b"")

    async def _forward(self, request: str, pair: Pair) -> None:
        data = pair.streams["data"]
        error = pair.streams["error"]
        failure = ""
        try:
            await self._forward_connection(
                pair.port, pair.inbox.get, lambda chunk: self._link.send(self._link.codec.data(data, chunk))
            )
        except OSError as err:
            failure = f"error forwarding port {pair.port} to pod: {err}"
        finally:
            self._forget(request, pair)
        ends = self._link.codec.data(error, failure.encode(), fin=True) + self._link.codec.data(data, b"", fin=True)
        try:
            await self._link.send(ends)
        except ConnectionError:
            log.debug("port-forward client is gone", extra={"port": pair.port})

    def _forget(self, request: str, pair: Pair) -> None:
        pair.closed = True
        while not pair.inbox.empty():  # unblock a task that waits to put into the full queue
            pair.inbox.get_nowait()
        self._pairs.pop(request, None)
        for stream in pair.streams.values():
            self._by_stream.pop(stream, None)
