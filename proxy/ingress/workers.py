"""The processes of the HTTP server. There is one, and more while they are busy and a processor is idle.

They listen on the same addresses, and the kernel divides new connections among them (SO_REUSEPORT). A client that is to
keep its backend could then meet a process that does not know it, so with session affinity there is only one.
"""

import asyncio
import json
import logging
import os
from collections.abc import Callable
from contextlib import suppress

from knarr.programs import ended
from proxy.ingress.plan import Plan
from proxy.workers import Processors, start_worker

log = logging.getLogger(__name__)

BUSY, IDLE = 0.7, 0.2
"""With this share of a processor in use by each, and as much of another idle, there is another process; with this by
all together, one less."""


class Worker:
    """A process and its last plan. Its ``load`` is the share of a processor that it uses."""

    def __init__(self, heard: Callable[["Worker", str], None]) -> None:
        self.process, self._socket = start_worker("proxy.ingress.server")
        self.ending = asyncio.create_task(ended(self.process))
        self.load = IDLE  # until it tells
        self._plan: Plan = {}
        self._writer: asyncio.StreamWriter | None = None
        self._listening = asyncio.create_task(self._listen(heard))
        log.info("HTTP server started", extra={"server_pid": self.process.pid})

    async def _listen(self, heard: Callable[["Worker", str], None]) -> None:
        reader, self._writer = await asyncio.open_connection(sock=self._socket)
        self._send()
        with suppress(ConnectionError):
            while line := await reader.readline():
                heard(self, line.decode().strip())

    def tell(self, plan: Plan) -> None:
        """Make the process follow ``plan``."""
        if plan != self._plan:
            self._plan = plan
            self._send()

    def _send(self) -> None:
        if self._writer is not None and self._plan:
            self._writer.write(json.dumps(self._plan, separators=(",", ":")).encode() + b"\n")

    async def leave(self) -> int:
        """Let the process finish running requests, and return its exit code."""
        self._writer.close() if self._writer is not None else self._socket.close()
        code = await self.ending
        self._listening.cancel()
        return code


class Workers:
    """All processes. ``wake`` is called when ``tell`` should be, because their number may change."""

    def __init__(
        self,
        on_first: Callable[[str], None],
        wake: Callable[[], None],
        most: int = 0,
        on_unavailable: Callable[[str, str, str], None] = lambda router, address, cause: None,
    ) -> None:
        """``on_first`` is called with the address of a backend that has got its first connection, and
        ``on_unavailable`` for an address that cannot be opened, and without a cause when it has been opened."""
        self._on_first, self._wake, self._on_unavailable = on_first, wake, on_unavailable
        self._most = most or len(os.sched_getaffinity(0))
        self._processors, self._idle = Processors(), 0.0
        self.all = [Worker(self.heard)]
        self._leaving: set[asyncio.Task[int]] = set()

    def heard(self, worker: Worker, line: str) -> None:
        """Handle a line of a process, see ``server.py``."""
        kind, _, value = line.partition(" ")
        if kind == "first":
            return self._on_first(value)
        if kind == "unavailable":
            return self._on_unavailable(*value.split(" ", 2))
        if kind == "available":
            router, address = value.split()
            return self._on_unavailable(router, address, "")
        worker.load, self._idle = float(value), self._processors.idle()
        if worker.load >= BUSY or len(self.all) > 1:
            self._wake()
        return None

    def tell(self, plan: Plan) -> None:
        """Make all processes follow ``plan``, and adapt their number to their load."""
        self.all = [each for number, each in enumerate(self.all) if number == 0 or not each.ending.done()]
        loads = [each.load for each in self.all]
        has_affinity = any(target["affinity_s"] for target in plan["targets"].values())
        if len(loads) > 1 and (has_affinity or sum(loads) < IDLE):
            leaving = asyncio.create_task(self.all.pop().leave())
            self._leaving.add(leaving)
            leaving.add_done_callback(self._leaving.discard)
        elif min(loads) >= BUSY <= self._idle and len(loads) < self._most and not has_affinity:
            for each in self.all:
                each.load = IDLE  # until it tells its new share
            self.all.append(Worker(self.heard))
        for each in self.all:
            each.tell({**plan, "shared": len(self.all) > 1})

    async def leave(self) -> int:
        """Let all finish running requests, and return the exit code of the first."""
        codes = await asyncio.gather(*(each.leave() for each in self.all), *self._leaving)
        return codes[0]
