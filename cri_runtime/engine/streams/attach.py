"""Attach: connects clients to the standard streams of a container's main process.

All clients of a container share one connection for the output. If a client attaches before the start, the runtime
opens that connection before the program runs, so no byte is lost. Each client with input has a connection of its own.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager

from knarr.concurrency.tasks import TaskSet, race
from knarr.cri_runtime.engine.errors import EXPECTED_ERRORS
from knarr.cri_runtime.engine.model.record import Container
from knarr.cri_runtime.engine.runtime import Runtime
from knarr.cri_runtime.engine.streams.client_io import Client, OutputBuffer, forward_input
from knarr.cri_runtime.engine.streams.connection import OPEN_IMMEDIATELY, open_connection
from knarr.protos.cri import runtime_pb2 as cri

log = logging.getLogger(__name__)

DRAIN_S = 20.0
"""How long the runtime may take to send the remaining output after a container exits."""


class Console:
    """Connects attached clients to a container's stdin, stdout and stderr during its current or next run."""

    def __init__(self, runtime: Runtime, container: Container, tasks: TaskSet) -> None:
        self._tasks = tasks
        self._runtime = runtime
        self._container = container
        self._tty = container.config["Tty"]
        self._cri_id = ""  # empty until the run begins
        self._buffers: list[OutputBuffer] = []
        self._feed: asyncio.Task[None] | None = None
        self._opened, self._unused = asyncio.Event(), asyncio.Event()  # of that task
        self._running = asyncio.Event()
        self.ended = asyncio.Event()

    # --- the container's lifecycle

    async def before_start(self) -> None:
        """Connect to the container's output before it starts, so that attached clients miss nothing."""
        self._cri_id = self._container.cri_id
        if self._buffers:
            self._open()
            await self._opened.wait()

    def started(self) -> None:
        """Record that the process is running."""
        self._cri_id = self._container.cri_id
        self._running.set()

    async def finish(self) -> None:
        """Drain the remaining output after an exit or a failed start, without waiting for slow clients."""
        self.ended.set()
        for tap in self._buffers:
            tap.lift_limit()
        if self._feed and self._running.is_set():
            await asyncio.wait([self._feed], timeout=DRAIN_S)
        self.close()

    def close(self) -> None:
        """Close the output of all clients."""
        self.ended.set()
        self._unused.set()
        for tap in self._buffers:
            tap.end()

    # --- clients

    @asynccontextmanager
    async def subscribe_output(self, streams: Collection[int]) -> AsyncIterator[OutputBuffer]:
        """Buffer all output from now until the container exits."""
        self._buffers.append(tap := OutputBuffer(streams))
        try:
            if self._cri_id and not (self._running.is_set() or self._is_open):  # too late to attach before the start
                await race(self._running.wait(), self.ended.wait())
            if self._cri_id and not self.ended.is_set():
                self._open()
                await self._opened.wait()
            yield tap
        finally:
            tap.end()
            self._buffers.remove(tap)
            if not self._buffers:
                self._unused.set()

    async def take_input(self, client: Client, keys: bytes) -> bool:
        """Forward a client's input from the container's start until EOF. Return whether the client detached.

        The input is delivered even if the caller is canceled because the client has disconnected. With StdinOnce, the
        runtime closes the container's input when this connection closes.
        """
        is_detached = await self._tasks.run(self._deliver_input(client, keys))
        if is_detached is None:  # the container has exited, and its output may still be in transit
            return await asyncio.Future[bool]()
        return is_detached

    async def _deliver_input(self, client: Client, keys: bytes) -> bool | None:
        await race(self._running.wait(), self.ended.wait())
        if self.ended.is_set():
            return None
        request = cri.AttachRequest(container_id=self._cri_id, stdin=True, tty=self._tty)
        try:
            async with open_connection((await self._runtime.cri.Attach(request)).url) as link:
                is_detached = await forward_input(client, link, keys if self._tty else b"")
                await link.close_input()
                await link.finish()
                return is_detached
        except EXPECTED_ERRORS:
            return None

    async def resize(self, width: int, height: int) -> None:
        """Set the size of the running container's terminal, if it has one. Raises CallFailed, EngineError."""
        if self._tty:
            request = cri.AttachRequest(container_id=self._container.cri_id, stdout=True, tty=True)
            async with open_connection((await self._runtime.cri.Attach(request)).url) as link:
                await link.resize(width, height)
                await link.finish()

    # --- the output

    @property
    def _is_open(self) -> bool:
        return not (self._feed is None or self._feed.done() or self._unused.is_set())

    def _open(self) -> None:
        if not self._is_open:
            self._opened = asyncio.Event()
            self._unused = asyncio.Event()
            self._feed = self._tasks.start(self._read(self._opened, self._unused), name="output")

    async def _read(self, opened: asyncio.Event, unused: asyncio.Event) -> None:
        """Attach to the container, and copy its output to the buffer of each client."""
        request = cri.AttachRequest(container_id=self._cri_id, stdout=True, stderr=not self._tty, tty=self._tty)
        try:
            url = (await self._runtime.cri.Attach(request, metadata=[OPEN_IMMEDIATELY])).url
            opened.set()
            # Connect even if all clients have left, because an unused attach URL blocks the container.
            async with open_connection(url) as link:
                await race(self._copy(link.output(), unused), unused.wait())
        except EXPECTED_ERRORS as err:
            log.debug("cannot attach", extra={"container": self._container.id[:12], "cause": str(err)})
        finally:
            opened.set()
            if not unused.is_set():
                for tap in self._buffers:
                    tap.end()

    async def _copy(self, output: AsyncIterator[tuple[int, bytes]], unused: asyncio.Event) -> None:
        async for stream, data in output:
            if not unused.is_set():
                for tap in list(self._buffers):
                    await tap.put(stream, data)
