"""Holds an async operation at a chosen step, so that a test can reproduce a race without timing."""

import asyncio
from contextlib import asynccontextmanager


class Gate:
    """A replacement for an async function. Calls wait until the gate opens, and then return or raise ``outcome``."""

    def __init__(self, outcome=None):
        self._outcome = outcome
        self._reached = asyncio.Event()
        self._opened = asyncio.Event()

    async def __call__(self, *args, **kwargs):
        self._reached.set()
        await self._opened.wait()
        if isinstance(self._outcome, Exception):
            raise self._outcome
        return self._outcome

    @asynccontextmanager
    async def holding(self, work):
        """Run ``work`` up to the gate before the block, and to its end after the block. Yield its task."""
        task = asyncio.create_task(work)
        task.add_done_callback(lambda _: self._reached.set())
        try:
            await self._reached.wait()
            assert not task.done(), "the operation did not reach the gate"
            yield task
        finally:
            self._opened.set()
            await task
