"""Paces writes to one per iteration of the event loop, so that reads are served in between.

A write takes milliseconds of CPU time, a read a fraction of one. If all waiting writes started in the same iteration,
a read would have to wait for all of them.
"""

import asyncio
from collections import deque


class WritePacer:
    """The writes that have not started. Flows are served round-robin, so a flood in one flow delays no other."""

    def __init__(self) -> None:
        self._waiting: dict[str, deque[asyncio.Future[None]]] = {}
        """By flow; the first one is next."""
        self._is_taken = False
        """Whether a write has started in this iteration of the event loop."""

    async def take(self, flow: str) -> None:
        """Return in an iteration of the event loop in which no other write starts."""
        loop = asyncio.get_running_loop()
        if self._is_taken:
            waiter = loop.create_future()
            self._waiting.setdefault(flow, deque()).append(waiter)
            await waiter
        else:
            self._is_taken = True
            loop.call_soon(self._call_next)

    def _call_next(self) -> None:
        while self._waiting:
            flow = next(iter(self._waiting))
            queue = self._waiting.pop(flow)
            waiter = queue.popleft()
            if queue:
                self._waiting[flow] = queue  # behind the others
            if not waiter.done():  # its client may have disconnected
                waiter.set_result(None)
                asyncio.get_running_loop().call_soon(self._call_next)
                return
        self._is_taken = False
