"""A lock that prevents pods and containers from being created while a new plugin receives the list of existing ones."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager


class Gate:
    """A lock with two shared modes, one for creating containers or pods and one for listing them.

    The modes exclude each other. A waiting listing blocks new creations.
    """

    def __init__(self) -> None:
        self._creations = 0
        self._listings = 0
        self._idle = asyncio.Event()
        self._open = asyncio.Event()
        self._idle.set()
        self._open.set()

    @asynccontextmanager
    async def for_creation(self) -> AsyncIterator[None]:
        """Hold the lock while a pod or container is being created."""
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
        """Hold the lock while listing, so that no pod or container is created in the meantime."""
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
