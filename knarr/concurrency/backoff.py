"""Computes the growing delays between retries. This module is pure (it does no I/O).

It imports nothing, so that small processes such as the supervisor can use it too.
"""

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator

_DOUBLINGS_MAX = 64
"""A limit on the exponent, which would otherwise overflow a float after about a thousand failures."""


class Backoff:
    """Delays that start at ``first_s`` seconds, and double after each failure until they reach ``max_s``.

    A Backoff has no state, so it can be a constant. The caller keeps a count, the last delay, or an iterator.
    """

    def __init__(self, first_s: float, max_s: float) -> None:
        self.first_s = first_s
        self.max_s = max_s

    def delay_s(self, failures: int) -> float:
        """Return the delay after a number of consecutive failures. Without a failure, there is no delay."""
        if failures < 1:
            return 0.0
        return min(self.first_s * 2.0 ** min(failures - 1, _DOUBLINGS_MAX), self.max_s)

    def after(self, previous_s: float) -> float:
        """Return the delay that follows a delay of ``previous_s``. Pass 0 to get the first delay."""
        return min(max(2 * previous_s, self.first_s), self.max_s)

    def delays(self) -> Iterator[float]:
        """Yield the delays in order, without end."""
        delay_s = 0.0
        while True:
            delay_s = self.after(delay_s)
            yield delay_s
