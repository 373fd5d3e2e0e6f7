"""Limit how long one task can block the event loop.

A coroutine returns control to the event loop only where it awaits, so an endless loop in it would stop everything in
the process. ``Steps`` awaits a coroutine and measures how long it blocks the event loop. If a step (the code between
two awaits) uses too much CPU time, ``Steps`` interrupts it by raising ``EventLoopBlocked`` in the running code.
``CpuTimeLimit`` does the same for a plain call.
"""

import atexit
import signal
import threading
import time
from collections.abc import Coroutine, Generator
from types import FrameType
from typing import Any

STEP_CPU_S = 2.0
"""The CPU seconds that a coroutine may use between two awaits. It is well below the 10 s lease renewal deadline."""

TICKS = 4
"""The number of CPU timer signals after which code that blocks the event loop is interrupted.

The timer counts only the process's CPU time, so an idle process gets no signals.
"""


class EventLoopBlocked(Exception):
    """Raised to interrupt code that has used too much CPU time without yielding to the event loop."""

    def __init__(self) -> None:
        super().__init__(f"it blocked the event loop for {STEP_CPU_S:g} s of CPU time, and was interrupted")


class _Watchdog:
    """The process-wide CPU timer. ``ticks`` counts the signals during a time-limited block, and is None otherwise."""

    def __init__(self) -> None:
        self.ticks: int | None = None
        self.limit_s = 0.0

    def start(self) -> None:
        """Start the CPU timer and install its signal handler."""
        if not self.limit_s:
            # A signal that arrives after Python has removed the handler would kill the process.
            atexit.register(self.stop)
        self.limit_s = STEP_CPU_S
        signal.signal(signal.SIGVTALRM, self._tick)
        signal.setitimer(signal.ITIMER_VIRTUAL, STEP_CPU_S / TICKS, STEP_CPU_S / TICKS)

    def stop(self) -> None:
        """Stop the CPU timer. The next time-limited block starts it again."""
        if self.limit_s:
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
            atexit.unregister(self.stop)
            self.limit_s = 0.0

    def _tick(self, number: int, frame: FrameType | None) -> None:
        if self.ticks is None:
            return
        self.ticks += 1
        if self.ticks >= TICKS:
            self.ticks = 0
            raise EventLoopBlocked


_watchdog = _Watchdog()


class CpuTimeLimit:
    """Limits the CPU time of a ``with`` block, which must not await. Raises EventLoopBlocked in the block.

    Python handles signals in the main thread only, so there is no limit in other threads.
    """

    __slots__ = ("_before", "_limited")

    def __enter__(self) -> None:
        self._limited = threading.get_ident() == threading.main_thread().ident
        if self._limited:
            if _watchdog.limit_s != STEP_CPU_S:
                _watchdog.start()
            self._before, _watchdog.ticks = _watchdog.ticks, 0

    def __exit__(self, *_: object) -> None:
        if self._limited:
            _watchdog.ticks = self._before


class Steps[R]:
    """Wraps a coroutine and limits the CPU time that it may use between two awaits.

    ``held_s`` is the total number of seconds for which the coroutine has blocked the event loop.
    """

    def __init__(self, work: Coroutine[Any, Any, R]) -> None:
        self._work = work
        self.held_s = 0.0

    def __await__(self) -> Generator[Any, Any, R]:
        resume = self._work.send
        value = None
        try:
            while True:
                started_at = time.perf_counter()
                try:
                    with CpuTimeLimit():
                        awaited = resume(value)
                except StopIteration as end:
                    result: R = end.value
                    return result
                finally:
                    self.held_s += time.perf_counter() - started_at
                try:
                    resume, value = self._work.send, (yield awaited)
                except BaseException as err:  # the coroutine must get every exception, cancellation too
                    resume = self._work.throw
                    value = err
        finally:
            self._work.close()
