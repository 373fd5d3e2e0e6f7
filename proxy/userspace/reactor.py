"""A minimal epoll event loop with timers, for the proxy's worker processes.

The workers use it instead of asyncio, so that as little Python code as possible runs for each socket event.
"""

import heapq
import itertools
import select
import time
from collections import deque
from collections.abc import Callable
from typing import Any

Handler = Callable[[int], None]
"""A callback that receives a descriptor's epoll event mask. It must tolerate events that are out of date."""

EVENTS_PER_POLL = 512


class Timer:
    """A handle for canceling a scheduled callback."""

    __slots__ = ("call",)

    def __init__(self, call: Callable[[], None]) -> None:
        self.call: Callable[[], None] | None = call

    def cancel(self) -> None:
        """Cancel the callback. Do nothing if the callback has already run."""
        self.call = None


class Reactor:
    """A single-threaded event loop that dispatches epoll events and timers."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self.clock = clock
        self.handlers: dict[int, Handler] = {}
        self._unregistered: set[int] = set()  # since the last poll
        self._epoll = select.epoll()
        self._soon: deque[tuple[Callable[..., None], Any]] = deque()
        self._timers: list[tuple[float, int, Timer]] = []
        self._order = itertools.count()
        self._running = False

    def add(self, fd: int, events: int, handler: Handler) -> None:
        """Call ``handler`` when any of ``events`` occurs on ``fd``. Call ``forget`` before closing the descriptor."""
        self.handlers[fd] = handler
        self._epoll.register(fd, events)

    def modify(self, fd: int, events: int) -> None:
        """Change what ``fd`` is watched for."""
        self._epoll.modify(fd, events)

    def remove(self, fd: int) -> None:
        """Stop watching a descriptor that stays open."""
        self._epoll.unregister(fd)
        self.forget(fd)

    def forget(self, fd: int) -> None:
        """Remove the handler of a descriptor that is about to be closed.

        Events already fetched for it are discarded. Otherwise a new socket that reuses the descriptor number would
        receive them, and its backend would appear to have failed.
        """
        self.handlers.pop(fd, None)
        self._unregistered.add(fd)

    def call_soon(self, call: Callable[..., None], argument: object) -> None:
        """Schedule ``call(argument)`` to run after the current batch of events."""
        self._soon.append((call, argument))

    def call_later(self, delay_s: float, call: Callable[[], None]) -> Timer:
        """Schedule ``call`` to run once, after ``delay_s`` seconds."""
        timer = Timer(call)
        heapq.heappush(self._timers, (self.clock() + delay_s, next(self._order), timer))
        return timer

    def run(self) -> None:
        """Run the loop until ``stop`` is called. A handler's exception propagates, since the state may be corrupt."""
        self._running = True
        handlers = self.handlers
        forgotten = self._unregistered
        poll = self._epoll.poll
        soon = self._soon
        while self._running:
            forgotten.clear()
            for fd, events in poll(self._poll_timeout(), EVENTS_PER_POLL):
                handler = handlers.get(fd)
                if handler is not None and fd not in forgotten:
                    handler(events)
            for _ in range(len(soon)):
                call, argument = soon.popleft()
                call(argument)
            if self._timers:
                self._run_timers()

    def stop(self) -> None:
        """Make ``run`` return after the current events."""
        self._running = False

    def close(self) -> None:
        """Close the epoll descriptor."""
        self._epoll.close()

    def _poll_timeout(self) -> float | None:
        if self._soon:
            return 0
        if self._timers:
            return max(0.0, self._timers[0][0] - self.clock())
        return None

    def _run_timers(self) -> None:
        now = self.clock()
        while self._timers and self._timers[0][0] <= now:
            timer = heapq.heappop(self._timers)[2]
            if timer.call is not None:
                timer.call()
