"""A shared/exclusive lock: creations run in parallel, but never during a full listing."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager


class Gate:
    """Creations (:meth:`for_creation`) may overlap, and so may listings (:meth:`listing`), but never one of each.
    A listing blocks new creations, and waits for those in progress."""

    def __init__(self) -> None:
        self._creations = 0
        self._listings = 0
        self._idle = asyncio.Event()
        self._open = asyncio.Event()
        self._idle.set()
        self._open.set()

    @asynccontextmanager
    async def for_creation(self) -> AsyncIterator[None]:
        """Hold the gate for a creation: no listing runs meanwhile. Releasing never waits."""
        while self._listings:
            await self._open.wait()
        self._creations += 1
        self._idle.clear()
        try:
            yield
        finally:
            self._creations -= 1
            if not self._creations:
                self._idle.set()

    @asynccontextmanager
    async def listing(self) -> AsyncIterator[None]:
        """Hold the gate for a listing: no creation runs meanwhile."""
        self._listings += 1
        self._open.clear()
        try:
            while self._creations:
                await self._idle.wait()
            yield
        finally:
            self._listings -= 1
            if not self._listings:
                self._open.set()
