"""The processes of the data plane, as the control process sees them.

The first process has every listener. When all are busy while a CPU is idle, another starts. It shares the TCP
listeners: the kernel distributes new connections among the processes (SO_REUSEPORT). Clients of UDP services and those
with session affinity keep their backend, which only the first process tracks, so it serves them alone. The additional
processes keep running when they are idle again, because their connection counters would be lost otherwise.
"""

import asyncio
import json
import logging
import os
import socket
import sys
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable
from typing import Any

from knarr.concurrency.tasks import start_task
from knarr.linux import procfs
from knarr.processes.subprocesses import Process, start, wait_for_exit

log = logging.getLogger(__name__)

Message = dict[str, Any]

BUSY = 0.7
"""A process is added when each process uses this share of a CPU, and as much of another CPU is idle."""

RECENT_S = 10.0
"""The longest interval whose average still reflects the current load, in seconds."""

RESTART_S = 0.5
"""Pause before the first process is replaced if it died, seconds."""

LINE_BYTES_MAX = 256 << 20


class CpuMonitor:
    """Measures the idle time of the host's CPUs, which clients and servers on the same host need too."""

    def __init__(self) -> None:
        self._idle = _idle_s()
        self._time = time.monotonic()

    def idle(self) -> float:
        """Return how many were idle on average since the last call; 0 if that was long ago."""
        before = self._idle
        then = self._time
        self._idle = _idle_s()
        self._time = time.monotonic()
        passed = self._time - then
        return (self._idle - before) / passed if 0 < passed < RECENT_S else 0.0


def _idle_s() -> float:
    """The idle time of all CPUs since boot, in seconds (proc(5))."""
    return procfs.uptime_s()[1]


def start_worker(module: str) -> tuple[Process, socket.socket]:
    """Start ``python -m MODULE FD`` with one end of a socket pair, and return the other end. Raises OSError."""
    parent_end, child_end = socket.socketpair()
    with child_end:
        command = (sys.executable, "-P", "-m", module, str(child_end.fileno()))
        return start(command, pass_fds=(child_end.fileno(),)), parent_end


class Worker:
    """A process, and the messages to and from it, see ``worker.py``."""

    def __init__(self, process: Process, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.load = 0.0
        """The share of a CPU that it uses."""
        self.has_reported = False
        self._process = process
        self._reader = reader
        self._writer = writer
        self._waiters: deque[asyncio.Future[Message]] = deque()  # callers that wait for a report, in order

    def send_message(self, message: Message) -> None:
        """Send a message."""
        self._writer.write(json.dumps(message, separators=(",", ":")).encode() + b"\n")

    async def report(self) -> Message:
        """Return the counters of its listeners; none if it dies. It has handled all earlier messages then."""
        response: asyncio.Future[Message] = asyncio.get_running_loop().create_future()
        self._waiters.append(response)
        self.send_message({"op": "report"})
        return await response

    async def messages(self) -> AsyncIterator[Message]:
        """Yield all other messages, until the process exits."""
        try:
            while line := await self._reader.readline():
                message = json.loads(line)
                if "report" in message:
                    self.has_reported = True
                    self._resolve_report(message["report"])
                else:
                    yield message
        except ConnectionError:
            pass  # it died while we wrote to it: the same as end of file

    def _resolve_report(self, report: Message) -> None:
        if not (first := self._waiters.popleft()).done():  # the caller may have been canceled
            first.set_result(report)

    async def reap(self) -> None:
        """Clean up after the last message of a process that died."""
        while self._waiters:
            self._resolve_report({})
        self._writer.close()
        code = await wait_for_exit(self._process)
        log.error("data plane died, its connections are lost", extra={"exit_code": code})

    async def wait_drained(self, grace_s: float) -> None:
        """Wait until the last connection has closed. The process was asked to exit after ``grace_s`` seconds."""
        try:
            async with asyncio.timeout(grace_s + 2):
                await wait_for_exit(self._process)
        except TimeoutError:
            log.error("data plane does not stop: killing it", extra={"worker_pid": self._process.pid})
            self._process.kill()
            await wait_for_exit(self._process)
        self._writer.close()


class Workers:
    """All processes. Its messages to them are those of ``worker.py``."""

    def __init__(
        self, on_start: Callable[[], None], on_message: Callable[[Message], None], max_workers: int = 0
    ) -> None:
        """``on_start`` is called when there is a new first process, which has no listeners yet, and ``on_message`` with
        each report about listeners and backends. ``max_workers`` is the maximum number of processes; 0 means one per
        CPU."""
        self._on_start = on_start
        self._on_message = on_message
        self._processes_max = max_workers or len(os.sched_getaffinity(0))
        self._cpus = CpuMonitor()
        self._first: Worker | None = None
        self._others: list[Worker] = []
        self._shared: dict[int, Message] = {}  # what opened each listener that the others have, too
        self._is_sharing = self._is_growing = self._is_stopping = False

    async def run(self) -> None:
        """Keep the first process running, and start others when they are needed, until canceled or ``stop``."""
        async with asyncio.TaskGroup() as tasks:
            while not self._is_stopping:
                self._first = worker = await self._start()
                self._on_start()
                await self._listen(worker, tasks)
                if not self._is_stopping:
                    self._first = None
                    await worker.reap()
                    await asyncio.sleep(RESTART_S)

    def open(self, message: Message) -> None:
        """Open a listener, or change it."""
        key = message["id"]
        if message["protocol"] == "TCP" and not message["affinity_s"]:
            self._shared[key] = message
            self.send_message(message)
            return
        if self._shared.pop(key, None):
            for worker in self._others:
                worker.send_message({"op": "close", "id": key})
        if self._first is not None:
            self._first.send_message(message)

    def close(self, key: int) -> None:
        """Close a listener."""
        self._shared.pop(key, None)
        self.send_message({"op": "close", "id": key})

    def send_message(self, message: Message) -> None:
        """Send a message to all."""
        for worker in self._all():
            worker.send_message(message)

    async def report(self) -> Message:
        """Return the counters of all listeners. The processes have handled all earlier messages then."""
        return merge_reports(await asyncio.gather(*(worker.report() for worker in self._all())))

    @property
    def is_working(self) -> bool:
        """Whether the first process is running, and has responded to a request for a report."""
        return self._first is not None and self._first.has_reported

    def stop(self, grace_s: float) -> None:
        """Close every listener now. Open connections have ``grace_s`` seconds to finish."""
        if not self._is_stopping:
            self._is_stopping = True
            self.send_message({"op": "drain", "grace_s": grace_s})

    async def wait_drained(self, grace_s: float) -> None:
        """Wait until the last connection has ended, or the time is up."""
        await asyncio.gather(*(worker.wait_drained(grace_s) for worker in self._all()))

    def _all(self) -> list[Worker]:
        return [*([self._first] if self._first else []), *self._others]

    async def _start(self) -> Worker:
        process, channel = start_worker("knarr.proxy.worker")
        reader, writer = await asyncio.open_connection(sock=channel, limit=LINE_BYTES_MAX)
        log.info("data plane started", extra={"worker_pid": process.pid})
        worker = Worker(process, reader, writer)
        if self._is_sharing:
            worker.send_message({"op": "share"})
        return worker

    async def _listen(self, worker: Worker, tasks: asyncio.TaskGroup) -> None:
        async for message in worker.messages():
            if "load" in message:
                worker.load = message["load"]
                self._grow(tasks)
            elif worker is self._first or message.keys() & {"first", "refused", "retried"}:
                self._on_message(message)

    def _grow(self, tasks: asyncio.TaskGroup) -> None:
        """Start another process if all are busy and a CPU is idle."""
        workers = self._all()
        idle = self._cpus.idle()
        is_busy = min(worker.load for worker in workers) >= BUSY <= idle
        if is_busy and len(workers) < self._processes_max and not self._is_growing:
            self._is_growing = True
            start_task(tasks, self._run_another(tasks), name="data-plane-other")

    async def _run_another(self, tasks: asyncio.TaskGroup) -> None:
        try:
            self._is_sharing = True
            self.send_message({"op": "share"})
            await self.report()  # after that, others may listen on the same addresses
            worker = await self._start()
        except OSError as err:
            return log.warning("cannot start an additional data plane process", extra={"cause": str(err)})
        finally:
            self._is_growing = False
        for message in self._shared.values():
            worker.send_message(message)
        self._others.append(worker)
        await self._listen(worker, tasks)
        if not self._is_stopping:
            self._others.remove(worker)
            await worker.reap()
        return None


def merge_reports(reports: Iterable[Message]) -> Message:
    """Add the counters of further processes to those of the first."""
    sums, *others = [*reports] or [{}]
    for key, counts in ((key, counts) for other in others for key, counts in other.items() if key in sums):
        sums[key]["accepted"] += counts["accepted"]
        known = {(address, port): backend for backend in sums[key]["backends"] for address, port in [backend[:2]]}
        for backend in counts["backends"]:
            if (same := known.get((backend[0], backend[1]))) is None:
                sums[key]["backends"].append(backend)
            else:
                same[5:] = [total + count for total, count in zip(same[5:], backend[5:], strict=True)]
    return sums
