"""The processes of the HTTP server. There is always one, and more are added while they are busy and a CPU is idle.

They listen on the same addresses, and the kernel distributes new connections among them (SO_REUSEPORT). A client with
session affinity could then reach a process that does not know its backend, so with affinity there is only one.
"""

import asyncio
import json
import logging
import os
from collections.abc import Callable
from contextlib import suppress

from knarr.processes.subprocesses import wait_for_exit
from knarr.proxy.ingress.plan import Plan
from knarr.proxy.userspace.worker_pool import CpuMonitor, start_worker

log = logging.getLogger(__name__)

BUSY, IDLE = 0.7, 0.2
"""A process is added when each uses BUSY of a CPU and as much of another CPU is idle. One is removed when all together
use less than IDLE."""


class Worker:
    """A process and its last plan. Its ``load`` is the share of a CPU that it uses."""

    def __init__(self, on_line: Callable[["Worker", str], None]) -> None:
        self.process, self._socket = start_worker("knarr.proxy.ingress.server")
        self.ending = asyncio.create_task(wait_for_exit(self.process))
        self.load = IDLE  # until its first report
        self._plan: Plan = {}
        self._writer: asyncio.StreamWriter | None = None
        self._listening = asyncio.create_task(self._listen(on_line))
        log.info("HTTP server started", extra={"server_pid": self.process.pid})

    async def _listen(self, on_line: Callable[["Worker", str], None]) -> None:
        reader, self._writer = await asyncio.open_connection(sock=self._socket)
        self._send()
        with suppress(ConnectionError):
            while line := await reader.readline():
                on_line(self, line.decode().strip())

    def send_plan(self, plan: Plan) -> None:
        """Send ``plan`` to the process, if it has changed."""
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
    """All processes. ``wake`` is called when their number may need to change; the caller then sends the plan again."""

    def __init__(
        self,
        on_first: Callable[[str], None],
        wake: Callable[[], None],
        max_workers: int = 0,
        on_unavailable: Callable[[str, str, str], None] = lambda router, address, cause: None,
    ) -> None:
        """``on_first`` is called with the address of a backend that has received its first connection, and
        ``on_unavailable`` for an address that cannot be opened, and without a cause when it has been opened."""
        self._on_first = on_first
        self._wake = wake
        self._on_unavailable = on_unavailable
        self._processes_max = max_workers or len(os.sched_getaffinity(0))
        self._cpus = CpuMonitor()
        self._idle = 0.0
        self.all = [Worker(self.on_line)]
        self._leaving: set[asyncio.Task[int]] = set()

    def on_line(self, worker: Worker, line: str) -> None:
        """Handle a line from a process; see ``server.py``."""
        kind, _, value = line.partition(" ")
        if kind == "first":
            return self._on_first(value)
        if kind == "unavailable":
            return self._on_unavailable(*value.split(" ", 2))
        if kind == "available":
            router, address = value.split()
            return self._on_unavailable(router, address, "")
        worker.load = float(value)
        self._idle = self._cpus.idle()
        if worker.load >= BUSY or len(self.all) > 1:
            self._wake()
        return None

    def send_plan(self, plan: Plan) -> None:
        """Send ``plan`` to all processes, and adapt their number to their load."""
        self.all = [worker for number, worker in enumerate(self.all) if number == 0 or not worker.ending.done()]
        loads = [worker.load for worker in self.all]
        has_affinity = any(target["affinity_s"] for target in plan["targets"].values())
        if len(loads) > 1 and (has_affinity or sum(loads) < IDLE):
            leaving = asyncio.create_task(self.all.pop().leave())
            self._leaving.add(leaving)
            leaving.add_done_callback(self._leaving.discard)
        elif min(loads) >= BUSY <= self._idle and len(loads) < self._processes_max and not has_affinity:
            for worker in self.all:
                worker.load = IDLE  # until it reports its new load
            self.all.append(Worker(self.on_line))
        for worker in self.all:
            worker.send_plan({**plan, "shared": len(self.all) > 1})

    async def leave(self) -> int:
        """Let all processes finish active requests, and return the exit code of the first."""
        codes = await asyncio.gather(*(worker.leave() for worker in self.all), *self._leaving)
        return codes[0]
