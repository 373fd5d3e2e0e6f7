"""The event loop of a simulated process.

It is asyncio's own loop without a selector, so callbacks, I/O events and timers run in asyncio's order. The world
decides when each iteration runs, and which events have arrived by then.
"""

import asyncio
import contextvars
import math
import sys
import threading
from collections.abc import Callable
from typing import Any

from sim.world.sockets import Network, Sockets


class _Inbox(list[asyncio.Handle]):
    """Takes the place of the selector, and holds the I/O events that have arrived since the last iteration."""

    def select(self, timeout: float | None) -> list[asyncio.Handle]:
        events = self.copy()
        self.clear()
        return events


class Loop(Sockets, asyncio.BaseEventLoop):
    """A loop that runs one iteration at a time. It calls ``wake`` when it gets work from outside."""

    def __init__(self, name: str, network: Network, wake: Callable[[], None]) -> None:
        super().__init__()
        self.name = name
        self.network = network
        self._timeline = network.timeline
        self._wake = wake
        self._selector = _Inbox()

    def __del__(self) -> None:
        """Do not warn about a loop that was never closed, because a killed process closes nothing."""

    def time(self) -> float:
        return self._timeline.now

    def deliver(self, callback: Callable[..., object], *args: object) -> None:
        """Add an I/O event, which the next iteration handles after the callbacks that are ready."""
        self._selector.append(asyncio.Handle(callback, args, self, contextvars.Context()))
        self._wake()

    def next_due(self) -> float:
        """Return the time at which the loop next has work."""
        if self._ready or self._selector:
            return self._timeline.now
        return self._scheduled[0].when() if self._scheduled else math.inf

    def iterate(self, go_on: Callable[[], bool]) -> None:
        """Run one iteration, and more for as long as ``go_on`` returns True and callbacks are ready."""
        sys.set_asyncgen_hooks(self._asyncgen_firstiter_hook, self._asyncgen_finalizer_hook)
        self._thread_id = threading.get_ident()
        asyncio._set_running_loop(self)
        try:
            self._run_once()
            while go_on() and self._ready:
                self._run_once()
        finally:
            asyncio._set_running_loop(None)

    def call_soon(self, callback: Callable[..., object], *args: object, context: Any = None) -> asyncio.Handle:
        self._wake()
        return self._call_soon(callback, args, context)

    def call_at(self, when: float, callback: Callable[..., object], *args: object, context: Any = None) -> Any:
        self._wake()
        return super().call_at(when, callback, *args, context=context)

    def _write_to_self(self) -> None:
        self._wake()

    def _process_events(self, events: list[asyncio.Handle]) -> None:
        self._ready.extend(events)
