"""Rate-limit the keys of a work queue with one token bucket per key.

Processing a key has a fixed cost, plus a cost for the time that the event loop was blocked. A key with an empty bucket
must wait for it to refill. An object that is reconciled in an endless loop therefore gets only a small share of the
event loop. This module is pure (it does no I/O).
"""

CREDIT_S = 5.0
"""The capacity of each key's token bucket, in seconds."""

VISIT_S = 0.02
"""The fixed cost of processing a key, in seconds. It allows a burst of 250 runs, and then 50 runs per second."""

WORK_FACTOR = 5.0
"""The cost per second of blocking the event loop. It limits each key to a fifth of the event loop's time."""

SWEEP_MIN = 1000


class KeyRateLimiter:
    """Keeps a token bucket per key, stored as the time at which the bucket will be full again."""

    def __init__(self) -> None:
        self._spent_until: dict[str, float] = {}
        self._sweep_at = SWEEP_MIN

    def wait_s(self, key: str, now: float) -> float:
        """Return the seconds until ``key`` may be processed, or 0 if it may be processed now."""
        return max(0.0, self._spent_until.get(key, now) - now - CREDIT_S)

    def charge_visit(self, key: str, now: float) -> None:
        """Charge ``key`` for being processed once."""
        self._spend(key, VISIT_S, now)

    def charge_work(self, key: str, held_s: float, now: float) -> None:
        """Charge ``key`` for blocking the event loop for ``held_s`` seconds."""
        self._spend(key, held_s * WORK_FACTOR, now)

    def _spend(self, key: str, cost_s: float, now: float) -> None:
        self._spent_until[key] = max(now, self._spent_until.get(key, now)) + cost_s
        if len(self._spent_until) > self._sweep_at:
            self._spent_until = {key: until for key, until in self._spent_until.items() if until > now}
            self._sweep_at = max(SWEEP_MIN, 2 * len(self._spent_until))
