"""Let writes begin one by one, so that reads are answered in between.

A write takes the processor for milliseconds, a read for a fraction of one. If all waiting writes began in the same turn
of the event loop, a read would wait for each of them.
"""

import asyncio
from collections import deque


class Turns:
    """The writes that have not begun. Those of different flows take turns, so a flood of one sort delays no other."""

    def __init__(self) -> None:
        self._waiting: dict[str, deque[asyncio.Future[None]]] = {}
        """By flow; the first one is next."""
        self._is_taken = False
        """Whether a write has begun in this turn of the event loop."""

    async def take(self, flow: str) -> None:
        """Return in a turn of the event loop in which no other write begins."""
        loop = asyncio.get_running_loop()
        if self._is_taken:
            called = loop.create_future()
            self._waiting.setdefault(flow, deque()).append(called)
            await called
        else:
            self._is_taken = True
            loop.call_soon(self._call_next)

    def _call_next(self) -> None:
        while self._waiting:
            flow = next(iter(self._waiting))
            queue = self._waiting.pop(flow)
            called = queue.popleft()
            if queue:
                self._waiting[flow] = queue  # behind the others
            if not called.done():  # its client may have left
                called.set_result(None)
                asyncio.get_running_loop().call_soon(self._call_next)
                return
        self._is_taken = False
