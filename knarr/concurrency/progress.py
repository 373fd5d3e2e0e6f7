"""Lets the main loops of a component show that they make progress.

A loop wraps each piece of work in a :class:`Step`, and waits for new work outside of it. A step that stays open for too
long is stuck. Calls to other processes are wrapped in :func:`waiting`, because restarting the caller would not help if
they are slow.

This module only keeps the records. In a component, ``knarr.processes.watchdog`` measures the time and acts on it. In
any other program, steps have no effect.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

UNHEALTHY_S = 30.0
"""How long a step may go without progress before its component reports that it is unhealthy."""

_open: dict[Step, None] = {}
_current: ContextVar[Step | None] = ContextVar("step", default=None)


class Step:
    """A block that must finish soon, or else call :meth:`advance` regularly.

    Args:
        name: the loop that does the work, such as "the job controller". Anyone who can check the component's health
            sees it, so it must not contain the names of objects.
        follows_calls: whether :func:`waiting` applies to this step, in the block and in the tasks that it starts.
    """

    def __init__(self, name: str, follows_calls: bool = True) -> None:
        self.name = name
        self._follows_calls = follows_calls
        self.calls = 0
        """The number of calls to other processes for which the step is waiting."""
        self.stalled_s = 0.0
        """The number of seconds since this step last made progress."""
        self.effective_s = 0.0
        """The part of ``stalled_s`` that cannot be blamed on a busy CPU or a slow disk."""

    def __enter__(self) -> Step:
        _open[self] = None
        self._outer = _current.get()
        _current.set(self if self._follows_calls else None)
        return self

    def __exit__(self, *_: object) -> None:
        del _open[self]
        _current.set(self._outer)

    def advance(self, next_in_s: float = 0.0) -> None:
        """Record that the step has made progress. ``next_in_s`` is the expected time until the next call."""
        self.stalled_s = self.effective_s = -next_in_s


@contextmanager
def waiting() -> Iterator[None]:
    """Mark the current :class:`Step`, if any, as waiting for another process, so that it does not count as stuck."""
    step = _current.get() or Step("")
    step.advance()
    step.calls += 1
    try:
        yield
    finally:
        step.calls -= 1


def active_steps() -> list[Step]:
    """Return the open steps that are not waiting for another process."""
    return [step for step in list(_open) if not step.calls]


def problem() -> str:
    """Describe the step that has been stalled the longest. Return an empty string if the component is healthy."""
    worst = max(active_steps(), key=lambda step: step.stalled_s, default=None)
    if worst is None or worst.stalled_s < UNHEALTHY_S:
        return ""
    return f"{worst.name} has made no progress for {worst.stalled_s:.0f} s"
