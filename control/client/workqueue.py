"""A queue of keys to reconcile. It guarantees:

- Keys are processed in order of arrival, and a key that is added twice is processed once.
- Only one worker at a time processes a key. A key that is added meanwhile is processed again afterwards.
- Other tasks on the event loop can run between two keys, and a key that is added repeatedly is rate limited
  (``rate_limiter.py``).

Source: client-go util/workqueue. *dirty* keys must be processed, *processing* keys are held by a worker.
"""

import asyncio
import time
from collections import deque

from knarr.concurrency.backoff import Backoff
from knarr.control.client.rate_limiter import KeyRateLimiter

BASE_DELAY_S, MAX_DELAY_S = 0.005, 60.0
"""The delay after a key's first failure, and the maximum delay, in seconds. The delay doubles with each failure."""


class WorkQueue:
    """A deduplicating queue of keys, with delays and rate limiting.

    A worker calls ``get``, processes the key, and calls ``done``. It also calls ``add_rate_limited`` after a failure,
    or ``forget`` after a success. The queue is never longer than the number of distinct keys.
    """

    def __init__(self, base_delay_s: float = BASE_DELAY_S, max_delay_s: float = MAX_DELAY_S) -> None:
        self._backoff = Backoff(base_delay_s, max_delay_s)
        self._queue: deque[str] = deque()
        self._dirty: set[str] = set()
        self._processing: set[str] = set()
        self._failures: dict[str, int] = {}
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self._available = asyncio.Event()
        self._pace = KeyRateLimiter()
        self.adds = 0
        """The number of times that a key was queued."""
        self.retries = 0
        """The number of times that a key was requeued after a failure."""

    def __len__(self) -> int:
        return len(self._queue)

    def add(self, key: str) -> None:
        """Queue ``key``. If a worker is processing it, queue it again afterwards."""
        if key in self._dirty:
            return
        self._dirty.add(key)
        if key not in self._processing:
            self._push(key)

    def add_after(self, key: str, delay_s: float) -> None:
        """Add ``key`` after a delay in seconds. If it is already delayed, the earlier time applies."""
        if delay_s <= 0:
            self.add(key)
            return
        loop = asyncio.get_running_loop()
        waiting = self._timers.get(key)
        if waiting is not None and waiting.when() <= loop.time() + delay_s:
            return
        if waiting is not None:
            waiting.cancel()
        self._timers[key] = loop.call_later(delay_s, self._due, key)

    def flush_delayed(self) -> None:
        """Add all delayed keys now."""
        for key, timer in list(self._timers.items()):
            timer.cancel()
            self._due(key)

    def add_rate_limited(self, key: str) -> None:
        """Add ``key`` after a delay that doubles with each call until ``forget``."""
        self.retries += 1
        self._failures[key] = self.failures(key) + 1
        self.add_after(key, self._backoff.delay_s(self._failures[key]))

    def failures(self, key: str) -> int:
        """How many times ``key`` was rate limited since the last ``forget``."""
        return self._failures.get(key, 0)

    def forget(self, key: str) -> None:
        """Reset the failure count of ``key``, so that its next retry has the shortest delay."""
        self._failures.pop(key, None)

    async def get(self) -> str:
        """Wait for the next key. No other worker gets it until ``done``."""
        await asyncio.sleep(0)  # let other tasks run, even if the workers never await anything else
        while not self._queue:
            self._available.clear()
            await self._available.wait()
        key = self._queue.popleft()
        self._dirty.discard(key)
        self._processing.add(key)
        self._pace.charge_visit(key, time.monotonic())
        return key

    def done(self, key: str, held_s: float = 0.0) -> None:
        """Mark ``key`` as processed. If it was added in the meantime, it is queued again.

        ``held_s`` is how long the work blocked the event loop, in seconds. A larger value delays the key for longer.
        """
        self._pace.charge_work(key, held_s, time.monotonic())
        self._processing.discard(key)
        if key in self._dirty:
            self._push(key)

    def _due(self, key: str) -> None:
        self._timers.pop(key, None)
        self.add(key)

    def _push(self, key: str) -> None:
        if wait_s := self._pace.wait_s(key, time.monotonic()):
            asyncio.get_running_loop().call_later(wait_s, self._admit, key)
        else:
            self._admit(key)

    def _admit(self, key: str) -> None:
        self.adds += 1
        self._queue.append(key)
        self._available.set()
