"""Attach: joins clients to the streams of a container's first process.

All clients of a container share one connection for the output. If a client attaches before the start, the runtime
opens that connection before the program runs, so no byte is lost. Each client with input has a connection of its own.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager

from cri_runtime.engine.containers.record import Container
from cri_runtime.engine.errors import FAILURES
from cri_runtime.engine.runtime import Runtime
from cri_runtime.engine.streams.links import AT_ONCE, linked
from cri_runtime.engine.streams.taps import Client, Tap, first, pass_input
from knarr.streams.transport import in_background
from protos.cri import runtime_pb2 as cri

log = logging.getLogger(__name__)

DRAIN_S = 20.0
"""How long the runtime may take to send the rest of the output after a container's end."""


class Console:
    """The streams of one run of a container: the present one, or else the next."""

    def __init__(self, runtime: Runtime, container: Container) -> None:
        self._runtime, self._container = runtime, container
        self._tty = container.config["Tty"]
        self._cri_id = ""  # empty until the run begins
        self._taps: list[Tap] = []
        self._feed: asyncio.Task[None] | None = None
        self._opened, self._unwanted = asyncio.Event(), asyncio.Event()  # of that task
        self._running = asyncio.Event()
        self.ended = asyncio.Event()

    # --- the container's life

    async def before_start(self) -> None:
        """Open the output for the clients that wait."""
        self._cri_id = self._container.cri_id
        if self._taps:
            self._open()
            await self._opened.wait()

    def started(self) -> None:
        """The program runs."""
        self._cri_id = self._container.cri_id
        self._running.set()

    async def finish(self) -> None:
        """The run has ended, or has failed to begin. Take the rest of the output, however slow the clients are."""
        self.ended.set()
        for tap in self._taps:
            tap.lift_limit()
        if self._feed and self._running.is_set():
            await asyncio.wait([self._feed], timeout=DRAIN_S)
        self.close()

    def close(self) -> None:
        """End the output of all clients."""
        self.ended.set()
        self._unwanted.set()
        for tap in self._taps:
            tap.end()

    # --- clients

    @asynccontextmanager
    async def tapped(self, streams: Collection[int]) -> AsyncIterator[Tap]:
        """All output from now on, until the end of the run."""
        self._taps.append(tap := Tap(streams))
        try:
            if self._cri_id and not (self._running.is_set() or self._is_open):  # too late to attach before the start
                await first(self._running.wait(), self.ended.wait())
            if self._cri_id and not self.ended.is_set():
                self._open()
                await self._opened.wait()
            yield tap
        finally:
            tap.end()
            self._taps.remove(tap)
            if not self._taps:
                self._unwanted.set()

    async def take_input(self, client: Client, keys: bytes) -> bool:
        """Pass a client's input on, from the container's start to the input's end; whether it had the detach keys.

        The input is delivered even if the caller is cancelled because the client has left. With StdinOnce the runtime
        closes the container's input when this connection ends.
        """
        is_detached = await asyncio.shield(in_background(self._deliver_input(client, keys)))
        if is_detached is None:  # the container has ended, and its output may still be on the way
            return await asyncio.Future[bool]()
        return is_detached

    async def _deliver_input(self, client: Client, keys: bytes) -> bool | None:
        await first(self._running.wait(), self.ended.wait())
        if self.ended.is_set():
            return None
        request = cri.AttachRequest(container_id=self._cri_id, stdin=True, tty=self._tty)
        try:
            async with linked((await self._runtime.cri.Attach(request)).url) as link:
                is_detached = await pass_input(client, link, keys if self._tty else b"")
                await link.close_input()
                await link.finish()
                return is_detached
        except FAILURES:
            return None

    async def resize(self, width: int, height: int) -> None:
        """Set the size of the running container's terminal, if it has one. Raises CallFailed, EngineError."""
        if self._tty:
            request = cri.AttachRequest(container_id=self._container.cri_id, stdout=True, tty=True)
            async with linked((await self._runtime.cri.Attach(request)).url) as link:
                await link.resize(width, height)
                await link.finish()

    # --- the output

    @property
    def _is_open(self) -> bool:
        return not (self._feed is None or self._feed.done() or self._unwanted.is_set())

    def _open(self) -> None:
        if not self._is_open:
            self._opened, self._unwanted = asyncio.Event(), asyncio.Event()
            self._feed = asyncio.create_task(self._read(self._opened, self._unwanted), name="output")

    async def _read(self, opened: asyncio.Event, unwanted: asyncio.Event) -> None:
        """Copy the output to the taps. This task always connects: the container would wait for an unused URL."""
        request = cri.AttachRequest(container_id=self._cri_id, stdout=True, stderr=not self._tty, tty=self._tty)
        try:
            url = (await self._runtime.cri.Attach(request, metadata=[AT_ONCE])).url
            opened.set()
            async with linked(url) as link:
                await first(self._copy(link.output(), unwanted), unwanted.wait())
        except FAILURES as err:
            log.debug("cannot attach", extra={"container": self._container.id[:12], "cause": str(err)})
        finally:
            opened.set()
            for tap in self._taps if not unwanted.is_set() else ():
                tap.end()

    async def _copy(self, output: AsyncIterator[tuple[int, bytes]], unwanted: asyncio.Event) -> None:
        async for stream, data in output:
            for tap in list(self._taps) if not unwanted.is_set() else ():
                await tap.put(stream, data)
