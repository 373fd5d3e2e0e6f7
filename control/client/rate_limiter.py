"""Rate limit for the keys of a work queue: a token bucket per key. Pure: the clock is an argument.

Processing a key uses up its budget: a fixed amount each time, and more for the time that it blocks the event loop. The
budget refills as time passes. A key that has used it up must wait. So an object that a controller processes in an
endless cycle takes only a small share of the event loop.
"""

CREDIT_S = 5.0
"""The full budget of a key, seconds."""

VISIT_S = 0.02
"""The cost of processing a key once, seconds. It allows 250 times in quick succession, then 50 times a second."""

WORK_FACTOR = 5.0
"""The cost of blocking the event loop for a second, seconds. In the long run a key gets at most a fifth of it."""

SWEEP_MIN = 1000


class KeyRateLimiter:
    """Tracks the budget of each key, as the time at which it will be full again."""

    def __init__(self) -> None:
        self._spent_until: dict[str, float] = {}
        self._sweep_at = SWEEP_MIN

    def wait_s(self, key: str, now: float) -> float:
        """Seconds until ``key`` may be processed; 0 for now."""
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
