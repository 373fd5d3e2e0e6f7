"""Starts writes in small batches, and lets the event loop serve everything else in between.

A write takes several times the CPU time of a read, so a read must not wait behind all queued writes. Yet writes that
start together are cheaper: they share the system calls, the store's sync, and the wake-ups of watchers.
"""

import asyncio
from collections import deque

BATCH = 8
"""How many writes start together."""
PAUSE = 8
"""The number of event loop iterations between write batches, which is about enough to serve one read."""


class WritePacer:
    """Queues writes and starts them in batches. The queues take turns, so one busy client cannot starve the others."""

    def __init__(self) -> None:
        self._waiting: dict[str, deque[asyncio.Future[None]]] = {}
        """The queued writes by flow name, in the order in which the flows will be served."""
        self._started = 0
        """The number of writes started in the current batch."""

    async def take(self, flow: str) -> None:
        """Wait until a write may start. There is no wait unless the current batch is full."""
        if self._started == BATCH:
            waiter = asyncio.get_running_loop().create_future()
            self._waiting.setdefault(flow, deque()).append(waiter)
            await waiter
            return
        if not self._started:
            self._start_batch_after(PAUSE)
        self._started += 1

    def _start_batch_after(self, iterations: int) -> None:
        if iterations:
            asyncio.get_running_loop().call_soon(self._start_batch_after, iterations - 1)
            return
        self._started = 0
        while self._waiting and self._started < BATCH:
            flow = next(iter(self._waiting))
            queue = self._waiting.pop(flow)
            waiter = queue.popleft()
            if queue:
                self._waiting[flow] = queue  # behind the others
            if not waiter.done():  # its client may have disconnected
                waiter.set_result(None)
                self._started += 1
        if self._started:
            self._start_batch_after(PAUSE)
