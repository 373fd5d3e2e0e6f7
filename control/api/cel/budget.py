"""Limits for expressions: Kubernetes' cost units, and CPU time."""

import time
from collections.abc import Callable
from contextvars import ContextVar
from functools import cache
from timeit import repeat

from knarr.concurrency.cpu_budget import check_budget

EXPRESSION_COST_MAX, REQUEST_COST_MAX = 1_000_000, 10_000_000
"""Kubernetes' CEL cost limits for a single expression, and for all expressions of a schema or policy per request."""
EXPRESSION_S_MAX, REQUEST_S_MAX = 0.15, 1.5
"""The CPU time limits, in seconds, for one CEL expression and for one request.

They are needed because some functions take much longer in Python than their cost suggests.
"""
BASE_COSTS = {"list": 10, "map": 30, "struct": 40}
"""The cost of creating an empty value of each type."""
STEP_COSTS = {"all": 3, "exists": 4, "exists_one": 2, "filter": 13, "transformMap": 3, "transformMapEntry": 2}
STEP_COSTS |= dict.fromkeys(("map", "transformList", "sortBy"), 12)
"""The maximum cost of a macro per item, excluding the cost of its body."""
TICK_COST, TICK_S_MAX = 250, 0.01
"""The number of cost units between two checks of the CPU time, and the most seconds charged for one such interval.

The cap keeps garbage collection pauses from counting against an expression.
"""


class ExpressionError(Exception):
    """An expression failed to compile or to evaluate."""


class NoOverload(ExpressionError):
    """An operator, function or macro was evaluated with arguments of types that it does not accept."""


class WrongTypes(ValueError):
    """Raised during evaluation when arguments have the wrong types. The operators ``||`` and ``&&`` may ignore it."""

    def __init__(self) -> None:
        super().__init__("no such overload")


class CostLimitExceeded(ExpressionError):
    """Raised when an expression exceeds its cost or time limit. The operators ``||`` and ``&&`` never ignore it."""


class Budget:
    """Tracks the CEL evaluation cost that one schema or policy has used during a request."""

    def __init__(self) -> None:
        self.cost = 0
        self.seconds = 0.0
        self._cost_max = REQUEST_COST_MAX
        self._seconds_max = REQUEST_S_MAX
        self._next_tick = TICK_COST
        self._clock = time.thread_time()

    def spend(self, cost: int) -> None:
        """Charge ``cost`` before the work is done. Raises CostLimitExceeded."""
        self.cost += cost
        if self.cost > self._next_tick:
            self._tick()

    def _tick(self) -> None:
        check_budget(items=100)
        before, self._clock = self._clock, time.thread_time()
        self.seconds += min((self._clock - before) / _time_scale(), TICK_S_MAX)
        if self.cost > REQUEST_COST_MAX or self.seconds > REQUEST_S_MAX:
            raise CostLimitExceeded("validation failed due to running out of cost budget")
        if self.cost > self._cost_max:
            raise CostLimitExceeded("operation cancelled: actual cost limit exceeded")
        if self.seconds > self._seconds_max:
            raise CostLimitExceeded("operation cancelled: actual cost limit exceeded (CPU time)")
        self._next_tick = self.cost + TICK_COST

    def run[T](self, expression: Callable[..., T], *args: object) -> T:
        """Call ``expression`` under the cost and time limits for one expression. Nested calls get their own limits."""
        check_budget(items=10)
        cost_left = self._cost_max - self.cost
        seconds_left = self._seconds_max - self.seconds
        self._cost_max = self.cost + EXPRESSION_COST_MAX
        self._seconds_max = self.seconds + EXPRESSION_S_MAX
        token = _budget.set(self)
        try:
            return expression(*args)
        except RecursionError:
            raise ExpressionError("expression recursion limit exceeded: reduce the nesting") from None
        finally:
            _budget.reset(token)
            self._cost_max = self.cost + cost_left
            self._seconds_max = self.seconds + seconds_left


@cache
def _time_scale() -> float:
    """Return the factor that extends the time limits, so that slow hosts accept the same objects as fast hosts."""
    return max(1.0, min(repeat("sum(n for n in range(10_000))", number=1, timer=time.thread_time)) / 0.0004)


_budget: ContextVar[Budget] = ContextVar("budget")


def spend(cost: int) -> None:
    """Charge ``cost`` to the running expression. Raises CostLimitExceeded."""
    _budget.get().spend(cost)
