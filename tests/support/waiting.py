"""Polling for a condition. Use these functions instead of a sleep or a loop in a test."""

import asyncio
import inspect
import os
import time
from collections.abc import Awaitable, Callable
from typing import Any

TIMEOUT_FACTOR = int(os.environ.get("KNARR_TEST_PATIENCE", "1"))
"""Multiplies every timeout. An emulated machine sets it."""

Errors = type[BaseException] | tuple[type[BaseException], ...]


def until(
    condition: Callable[[], Any],
    what: str = "",
    timeout_s: float = 60,
    *,
    retry_on: Errors = (),
    max_delay_s: float = 2,
) -> Any:
    """Call ``condition`` until its result is truthy, and return the result. Errors in ``retry_on`` count as falsy."""
    started = time.monotonic()
    while True:
        called = time.monotonic()
        try:
            if last := condition():
                return last
        except retry_on as error:
            last = error
        time.sleep(min(_next_delay(started, timeout_s, what, last, time.monotonic() - called), max_delay_s))


async def until_async(
    condition: Callable[[], Awaitable[Any] | Any], what: str = "", timeout_s: float = 60, *, retry_on: Errors = ()
) -> Any:
    """``until`` on an event loop. ``condition`` may return an awaitable."""
    started = time.monotonic()
    while True:
        try:
            last = condition()
            if inspect.isawaitable(last):
                last = await last
            if last:
                return last
        except retry_on as error:
            last = error
        await asyncio.sleep(_next_delay(started, timeout_s, what, last))


async def run_ready_tasks() -> None:
    """Let the other tasks run until they wait for a timer, a thread or another process.

    This counts iterations of the event loop, so the load of the host has no effect.
    """
    for _ in range(100):
        await asyncio.sleep(0)


async def until_stalled(progress: Callable[[], int]) -> int:
    """Wait until a transfer between tasks of this event loop makes no more progress, and return ``progress()``."""
    while True:
        before = progress()
        for _ in range(20):  # many short waits, since a single one could pass while the process is paused
            await asyncio.sleep(0.01)
        if progress() == before:
            return before


def _next_delay(started: float, timeout_s: float, what: str, last: Any, check_s: float = 0) -> float:
    """A quarter of the time waited so far, so that short waits are precise and long ones are cheap.

    The limit is 0.3 s, or the duration of the last check: one that runs ``ctl`` would otherwise keep a CPU busy.
    """
    waited = time.monotonic() - started
    if waited > timeout_s * TIMEOUT_FACTOR:
        raise AssertionError(
            f"timed out after {waited:.0f} s waiting for {what or 'a condition'}; last result: {last!r}"
        )
    return min(max(waited / 4, 0.01), max(check_s, 0.3))
