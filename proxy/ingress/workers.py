"""Manages the HTTP server's processes, adding more when they are busy and a CPU is idle.

The processes listen on the same addresses, and the kernel distributes connections among them (SO_REUSEPORT). They do
not share session affinity state, so only one process is used if any backend Service has affinity.
"""

import asyncio
import json
import logging
import os
from collections.abc import Callable
from contextlib import closing, suppress

from knarr.concurrency.tasks import TaskSet
from knarr.processes.subprocesses import wait_for_exit
from knarr.proxy.ingress.plan import Plan
from knarr.proxy.userspace.worker_pool import CpuMonitor, start_worker
from knarr.streams.transport import send_nowait

log = logging.getLogger(__name__)

BUSY, IDLE = 0.7, 0.2
"""The CPU usage thresholds for scaling the HTTP server, as fractions of one CPU.

A process is added when every process uses at least ``BUSY`` and the host has that much to spare. A process is removed
when their total usage is below ``IDLE``.
"""


class Worker:
    """One HTTP server process. ``load`` is the fraction of a CPU that it last reported using."""

    def __init__(self, on_line: Callable[[Worker, str], None], tasks: TaskSet) -> None:
        self.process, self._socket = start_worker("knarr.proxy.ingress.server")
        self.ending = tasks.start(wait_for_exit(self.process))
        self.load = IDLE  # until its first report
        self._plan: Plan = {}
        self._writer: asyncio.StreamWriter | None = None
        self._is_leaving = False
        tasks.start(self._listen(on_line))
        log.info("HTTP server started", extra={"server_pid": self.process.pid})

    async def _listen(self, on_line: Callable[[Worker, str], None]) -> None:
        reader, self._writer = await asyncio.open_connection(sock=self._socket)
        with closing(self._writer), suppress(ConnectionError):
            if self._is_leaving:
                return
            self._send()
            while line := await reader.readline():
                on_line(self, line.decode().strip())

    def send_plan(self, plan: Plan) -> None:
        """Send the routing table to the process, if the table has changed."""
        if plan != self._plan:
            self._plan = plan
            self._send()

    def _send(self) -> None:
        if self._writer is not None and self._plan:
            send_nowait(self._writer, json.dumps(self._plan, separators=(",", ":")).encode() + b"\n")

    def leave(self) -> None:
        """Close the channel to the process, which then finishes its requests and exits."""
        self._is_leaving = True
        if self._writer is not None:
            self._writer.close()


class Workers:
    """The pool of HTTP server processes.

    It calls ``wake`` when it may need to grow or shrink. The owner must then call ``send_plan``, which resizes the
    pool.
    """

    def __init__(
        self,
        on_first: Callable[[str], None],
        wake: Callable[[], None],
        max_workers: int = 0,
        on_unavailable: Callable[[str, str, str], None] = lambda router, address, cause: None,
    ) -> None:
        """``on_first(address)`` is called when a backend receives its first connection.

        ``on_unavailable(router, address, cause)`` is called when a socket cannot be opened, and again with an empty
        cause once it is open.
        """
        self._on_first = on_first
        self._wake = wake
        self._on_unavailable = on_unavailable
        self._processes_max = max_workers or len(os.sched_getaffinity(0))
        self._cpus = CpuMonitor()
        self._idle = 0.0
        self._tasks = TaskSet()
        self.all = [Worker(self.on_line, self._tasks)]

    def on_line(self, worker: Worker, line: str) -> None:
        """Handle a status line from a server process. ``server.py`` describes the format."""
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
        """Add or remove a process if the load calls for it, then send the routing table to every process."""
        self.all = [worker for number, worker in enumerate(self.all) if number == 0 or not worker.ending.done()]
        loads = [worker.load for worker in self.all]
        has_affinity = any(target["affinity_s"] for target in plan["targets"].values())
        if len(loads) > 1 and (has_affinity or sum(loads) < IDLE):
            self.all.pop().leave()
        elif min(loads) >= BUSY <= self._idle and len(loads) < self._processes_max and not has_affinity:
            for worker in self.all:
                worker.load = IDLE  # until it reports its new load
            self.all.append(Worker(self.on_line, self._tasks))
        for worker in self.all:
            worker.send_plan({**plan, "shared": len(self.all) > 1})

    async def leave(self) -> int:
        """Shut all processes down gracefully, and return the first process's exit code."""
        async with self._tasks:
            for worker in self.all:
                worker.leave()
            await self._tasks.wait()
        return self.all[0].ending.result()
