"""Marks the places where a computation that runs under ``offload.compute`` may be stopped.

In the event loop, a computation that is stopped starts again in a thread. In a thread, it is stopped only if its caller
has given up. Outside of ``compute``, the functions in this module do nothing.

Call them before an expensive step, and never in the middle of checking a signature or a permission.
"""

import time
from contextvars import ContextVar

BYTES_IN_LOOP = 16 << 10
"""The size of the largest input that is processed in the event loop."""
YAML_BYTES_IN_LOOP = 4096
"""The size of the largest YAML input that is processed in the event loop. YAML is much slower to read and write."""
ITEMS_IN_LOOP = 200
"""How many items the event loop may process between two checks of the CPU time. Each check costs a system call."""
_PLAIN_DATA = (str, bytes, list, dict)


class Stopped(BaseException):
    """Raised to stop a computation. It is not an ``Exception``, so that no handler mistakes it for invalid input."""


class LoopBudget:
    """The CPU time that a computation may use in the event loop."""

    def __init__(self, end_s: float) -> None:
        """Create a budget that lasts until ``time.thread_time()`` reaches ``end_s``."""
        self._end_s = end_s
        self.items_until_check = ITEMS_IN_LOOP

    def is_exceeded(self, items: int) -> bool:
        """Return whether the computation should move to a thread before it processes ``items`` more items."""
        self.items_until_check = ITEMS_IN_LOOP
        return items > ITEMS_IN_LOOP or time.thread_time() > self._end_s


class ThreadBudget:
    """Lets a computation in a thread continue until its caller times out or is canceled."""

    is_abandoned = False
    items_until_check = 0

    def is_exceeded(self, items: int) -> bool:
        """Return whether the computation should stop."""
        return self.is_abandoned


current_budget: ContextVar[LoopBudget | ThreadBudget | None] = ContextVar("cpu_budget", default=None)


def check_budget(items: int = 1) -> None:
    """Raise Stopped if the CPU budget is used up. ``items`` is how many list items the caller is about to process.

    Other work counts as one item for every 20 µs that it may take.
    """
    budget = current_budget.get()
    if budget is not None:
        budget.items_until_check -= items
        if budget.items_until_check < 0 and budget.is_exceeded(items):
            raise Stopped


def leave_loop() -> None:
    """Restart the current computation in a thread if it runs in the event loop. Call this before a slow step."""
    check_budget(ITEMS_IN_LOOP + 1)


def check_size(*inputs: object, bytes_max: int = BYTES_IN_LOOP) -> None:
    """Restart the computation in a thread if an input is a large string, bytes, protobuf message, list or dict."""
    if isinstance(current_budget.get(), LoopBudget):
        for value in inputs:
            if isinstance(value, _PLAIN_DATA):
                if _is_larger(value, bytes_max):
                    raise Stopped
            elif hasattr(value, "ByteSize") and not isinstance(value, type) and value.ByteSize() > bytes_max:
                raise Stopped


def _is_larger(value: object, bytes_left: int) -> bool:
    """Return whether a value's estimated size exceeds ``bytes_left``. To stay fast, counting stops at that limit."""
    pending = [value]
    for part in pending:
        if isinstance(part, (str, bytes)):
            bytes_left -= len(part)
        elif isinstance(part, (list, dict)):
            bytes_left -= 8 * len(part)
            if bytes_left >= 0:
                pending += [*part, *part.values()] if isinstance(part, dict) else part
        elif not isinstance(part, type) and hasattr(part, "ByteSize"):
            bytes_left -= part.ByteSize()
        if bytes_left < 0:
            return True
    return False
