"""Starts and supervises the worker processes that forward TCP and UDP traffic.

The first worker serves every listener. When all workers are busy and a CPU is idle, another one starts and shares the
TCP listeners (SO_REUSEPORT). UDP and session affinity need per-client state, so they stay in the first worker. When
the load drops, the other workers rest, because only a worker that listens alone can refuse a client for its backends.
They keep running, because their connections and counters would otherwise be lost.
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

from knarr.concurrency.tasks import TaskGroup, gather, run_all
from knarr.linux import procfs
from knarr.network.cluster_addresses import addresses
from knarr.network.ranges import Ranges
from knarr.processes.child import Child
from knarr.processes.subprocesses import stop, wait_for_exit
from knarr.streams.transport import send_nowait

log = logging.getLogger(__name__)

Message = dict[str, Any]

BUSY = 0.7
"""The fraction of a CPU that every worker must use, and the host must have spare, before a worker is added."""

QUIET = 0.1
"""The fraction of a CPU below which the first worker serves alone again."""

RECENT_S = 10.0
"""The longest measurement interval, in seconds, whose average still counts as the current CPU load."""

RESTART_S = 0.5
"""The delay before the main worker process is restarted after a crash, in seconds."""

LINE_BYTES_MAX = 256 << 20


class CpuMonitor:
    """Measures the host's idle CPU time, since the proxy shares the CPUs with local clients and servers."""

    def __init__(self) -> None:
        self._idle = _idle_s()
        self._time = time.monotonic()

    def idle(self) -> float:
        """Return the average number of idle CPUs since the last call, or 0 if that call was too long ago."""
        before = self._idle
        then = self._time
        self._idle = _idle_s()
        self._time = time.monotonic()
        passed = self._time - then
        return (self._idle - before) / passed if 0 < passed < RECENT_S else 0.0


def _idle_s() -> float:
    """The idle time of all CPUs since boot, in seconds (proc(5))."""
    return procfs.uptime_s()[1]


def start_worker(module: str) -> tuple[Child, socket.socket]:
    """Start ``python -m MODULE FD`` with one end of a socket pair, and return the other end. Raises OSError."""
    parent_end, child_end = socket.socketpair()
    with child_end:
        command = (sys.executable, "-P", "-m", module, str(child_end.fileno()), *addresses().flags)
        return Child(command, pass_fds=(child_end.fileno(),)), parent_end


class Worker:
    """A handle for one worker process and its message channel. ``worker.py`` describes the messages."""

    def __init__(self, process: Child, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.load = 0.0
        """The fraction of a CPU that the worker last reported using."""
        self.has_reported = False
        self._process = process
        self._reader = reader
        self._writer = writer
        self._waiters: deque[asyncio.Future[Message]] = deque()  # callers that wait for a report, in order

    def send_message(self, message: Message) -> None:
        """Send a message to the worker as a line of JSON."""
        send_nowait(self._writer, json.dumps(message, separators=(",", ":")).encode() + b"\n")

    async def report(self, op: str = "report") -> Message:
        """Return the worker's connection counters once it has handled all earlier messages, or {} if it dies."""
        if self._writer.is_closing():
            return {}  # ``reap`` may have run already, and then nothing would wake this caller
        response: asyncio.Future[Message] = asyncio.get_running_loop().create_future()
        self._waiters.append(response)
        self.send_message({"op": op})
        return await response

    async def messages(self) -> AsyncIterator[Message]:
        """Yield the worker's messages until it exits. Responses to ``report`` go to their callers instead."""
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
        """Clean up after the worker has died, and log its exit code."""
        while self._waiters:
            self._resolve_report({})
        self._writer.close()
        code = await wait_for_exit(self._process)
        log.error("data plane died, its connections are lost", extra={"exit_code": code})

    async def wait_drained(self, grace_s: float) -> None:
        """Wait for the draining worker to exit, and kill it if it takes more than ``grace_s`` plus two seconds."""
        try:
            async with asyncio.timeout(grace_s + 2):
                await wait_for_exit(self._process)
        except TimeoutError:
            log.error("data plane does not stop: killing it", extra={"worker_pid": self._process.pid})
            await stop(self._process)
        self._writer.close()


class Workers:
    """The pool of worker processes that forward TCP and UDP traffic."""

    def __init__(
        self, on_start: Callable[[], None], on_message: Callable[[Message], None], max_workers: int = 0
    ) -> None:
        """``on_start`` is called whenever the first worker has started or restarted, and needs its listeners.

        ``on_message`` receives the workers' status messages. If ``max_workers`` is 0, the limit is one worker per CPU.
        """
        self._on_start = on_start
        self._on_message = on_message
        self._processes_max = max_workers or len(os.sched_getaffinity(0))
        self._cpus = CpuMonitor()
        self._first: Worker | None = None
        self._others: list[Worker] = []
        self._shared: dict[int, Message] = {}  # the "open" message of each listener that all workers serve
        self._denied: dict[int, Ranges] = {}  # by guard
        self._is_sharing = self._is_resting = self._is_changing = self._is_stopping = False

    async def run(self) -> None:
        """Keep the first worker running and add workers as needed, until canceled or stopped."""
        async with TaskGroup() as tasks:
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

    def deny(self, guards: dict[int, Ranges]) -> None:
        """Set the clients that the listeners with these guards refuse."""
        for number, clients in guards.items():
            self._denied.pop(number, None)
            if clients:
                self._denied[number] = clients
        self.send_message({"op": "deny", "guards": [*guards.items()]})

    async def sync(self) -> None:
        """Wait until every worker has handled all earlier messages."""
        await gather([worker.report("sync") for worker in self._all()])

    def send_message(self, message: Message) -> None:
        """Send a message to every worker."""
        for worker in self._all():
            worker.send_message(message)

    async def report(self) -> Message:
        """Return the combined connection counters, once every worker has handled all earlier messages."""
        return merge_reports(await gather([worker.report() for worker in self._all()]))

    @property
    def is_working(self) -> bool:
        """Whether the first worker process is running and has responded to a status request."""
        return self._first is not None and self._first.has_reported

    def stop(self, grace_s: float) -> None:
        """Close every listener now. Open connections have ``grace_s`` seconds to finish."""
        if not self._is_stopping:
            self._is_stopping = True
            self.send_message({"op": "drain", "grace_s": grace_s})

    async def wait_drained(self, grace_s: float) -> None:
        """Wait until the last connection has ended, or the time is up."""
        await run_all(*(worker.wait_drained(grace_s) for worker in self._all()))

    def _all(self) -> list[Worker]:
        return [*([self._first] if self._first else []), *self._others]

    async def _start(self) -> Worker:
        process, channel = start_worker("knarr.proxy.worker")
        reader, writer = await asyncio.open_connection(sock=channel, limit=LINE_BYTES_MAX)
        log.info("data plane started", extra={"worker_pid": process.pid})
        worker = Worker(process, reader, writer)
        worker.send_message({"op": "deny", "guards": [*self._denied.items()]})
        if self._is_sharing:
            worker.send_message({"op": "share"})
        if self._is_resting:
            worker.send_message({"op": "serve_alone"})
        return worker

    async def _listen(self, worker: Worker, tasks: TaskGroup) -> None:
        async for message in worker.messages():
            if "load" in message:
                worker.load = message["load"]
                self._adapt(tasks)
            elif worker is self._first or message.keys() & {"first", "refused", "retried"}:
                self._on_message(message)

    def _adapt(self, tasks: TaskGroup) -> None:
        """Use more processes if all are busy and a CPU is idle, or only the first one if that is quiet."""
        idle = self._cpus.idle()
        if self._first is None or self._is_changing:
            return
        workers = [self._first] if self._is_resting else self._all()
        is_busy = min(worker.load for worker in workers) >= BUSY <= idle
        if is_busy and self._is_resting and self._others:
            self._is_resting = False
            self.send_message({"op": "share"})
        elif is_busy and len(workers) < self._processes_max:
            self._is_resting = False
            self._is_changing = True
            tasks.create_task(self._run_another(tasks), name="data-plane-other")
        elif self._first.load < QUIET and self._is_sharing and not self._is_resting:
            self._is_changing = True
            tasks.create_task(self._rest(), name="data-plane-rest")

    async def _rest(self) -> None:
        try:
            for worker in self._others:
                worker.send_message({"op": "rest"})
            await self.sync()
            self._is_resting = True
            if self._first is not None:
                self._first.send_message({"op": "serve_alone"})
        finally:
            self._is_changing = False

    async def _run_another(self, tasks: TaskGroup) -> None:
        try:
            self._is_sharing = True
            self.send_message({"op": "share"})
            await self.report()  # after that, others may listen on the same addresses
            worker = await self._start()
        except OSError as err:
            return log.warning("cannot start an additional data plane process", extra={"cause": str(err)})
        finally:
            self._is_changing = False
        for message in self._shared.values():
            worker.send_message(message)
        self._others.append(worker)
        self._adapt(tasks)  # the load may have ended meanwhile, and an idle worker does not report again
        await self._listen(worker, tasks)
        if not self._is_stopping:
            self._others.remove(worker)
            await worker.reap()
        return None


def merge_reports(reports: Iterable[Message]) -> Message:
    """Sum the connection counters from several workers. The first report is updated in place and returned."""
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
