"""Switches the cluster DNS address between the built-in DNS server and user-installed pods such as CoreDNS."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from knarr.concurrency.tasks import background


class Handover:
    """Runs the built-in DNS server only while no DNS pod, such as CoreDNS, is ready to serve the address."""

    def __init__(self) -> None:
        self.is_owned = True
        self._changed = asyncio.Event()
        self._free = asyncio.Event()
        self._free.set()

    async def give(self, is_owned: bool) -> None:
        """Turn the built-in DNS server on or off. When turning it off, wait until it has released the address."""
        if is_owned != self.is_owned:
            self.is_owned = is_owned
            self._changed.set()
        if not is_owned:
            await self._free.wait()

    async def keep(self, serve: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run ``serve`` whenever the built-in DNS server is turned on, until canceled."""
        while True:
            self._changed.clear()
            if not self.is_owned:
                await self._changed.wait()
                continue
            self._free.clear()
            try:
                async with background(serve()):
                    await self._changed.wait()
            finally:
                self._free.set()
