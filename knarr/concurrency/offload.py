"""Runs a CPU-bound function for one client without blocking the event loop's other clients.

Most such functions finish faster than a switch to a thread would take, so ``compute`` calls them in the event loop
unless an argument is large. A small input can be expensive too, for example if it contains a CEL expression. The code
that interprets such input checks a budget (see ``cpu_budget.py``), and starts again in a thread if that is used up.
"""

import asyncio
import contextvars
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Protocol, Self
from weakref import WeakKeyDictionary

from knarr.concurrency.cpu_budget import LoopBudget, Stopped, ThreadBudget, check_size, current_budget

LOOP_CPU_S = 0.008
"""The CPU time that a function may use in the event loop before it is restarted in a thread."""
DEADLINE_S = 30.0
"""The timeout for a function that was moved to a thread, including the wait for a free thread."""
THREADS = 4
SWITCH_S = 0.0005
"""The interpreter's thread switch interval. It is short because a request acquires the GIL dozens of times."""


class TooLong(Exception):
    """A function did not finish before its deadline."""

    def __init__(self) -> None:
        super().__init__(f"the computation timed out after {DEADLINE_S:g} s")


class _Copyable(Protocol):
    def CopyFrom(self, other: Self, /) -> None: ...


class _LoopState:
    """Tracks the CPU time spent in an event loop's current iteration, and limits the loop's worker threads."""

    def __init__(self) -> None:
        self.spent_s = 0.0
        self.threads = asyncio.Semaphore(THREADS)

    def spend(self, seconds: float) -> None:
        if not self.spent_s:
            asyncio.get_running_loop().call_soon(setattr, self, "spent_s", 0.0)
        self.spent_s += seconds


_loop_states: WeakKeyDictionary[asyncio.AbstractEventLoop, _LoopState] = WeakKeyDictionary()
_is_limited = contextvars.ContextVar("limited", default=False)


async def compute[**P, R](function: Callable[P, R], *args: P.args, **kwargs: P.kwargs) -> R:
    """Return ``function(*args)``, moving the call to a thread if it turns out to be slow.

    The function may be restarted wherever it checks its budget. So it must not modify its arguments, it must be safe to
    run twice, and it must tolerate changes to other state that it reads. The API server's tests check each call for
    this (``tests/support/offload_rule.py``). If it reads a large input that is not a positional argument, it should
    pass that input to ``check_size``.

    Raises TooLong if the current task has called ``limit`` and the function misses its deadline.
    """
    return await _try_in_loop(
        partial(function, *args, **kwargs), _in_thread if _is_limited.get() else asyncio.to_thread
    )


def limit() -> None:
    """Make the current task's ``compute`` calls subject to a deadline and to the shared limit on threads.

    Tasks that serve a client call this. The server's own tasks do not, so that no client can make them fail.
    """
    _is_limited.set(True)


async def edit[M: "_Copyable"](message: M, change: Callable[[M], object]) -> None:
    """Modify a protobuf message through ``compute``. ``change`` works on a copy, so it can be restarted safely."""

    def changed(original: M) -> M:
        copy = type(original)()
        copy.CopyFrom(original)
        change(copy)
        return copy

    message.CopyFrom(await compute(changed, message))


async def _try_in_loop[R](function: partial[R], run_in_thread: Callable[[Callable[[], R]], Awaitable[R]]) -> R:
    state = _loop_state()
    while state.spent_s > LOOP_CPU_S:  # noqa: ASYNC110  # many short functions in one iteration are a long one
        await asyncio.sleep(0)
    started_s = time.thread_time()
    token = current_budget.set(LoopBudget(started_s + LOOP_CPU_S))
    try:
        check_size(*function.args)
        return function()
    except Stopped:
        sys.setswitchinterval(SWITCH_S)
    finally:
        current_budget.reset(token)
        state.spend(time.thread_time() - started_s)
    return await run_in_thread(function)


def _loop_state() -> _LoopState:
    loop = asyncio.get_running_loop()
    return _loop_states.get(loop) or _loop_states.setdefault(loop, _LoopState())


async def _in_thread[R](function: Callable[[], R]) -> R:
    """Return ``function()`` from a new thread.

    After the deadline or a cancellation, the thread runs until it next checks its budget, and counts toward ``THREADS``
    for that long. It is a daemon thread, so that it cannot delay the exit of the process.
    """
    threads = _loop_state().threads
    loop = asyncio.get_running_loop()
    budget = ThreadBudget()
    outcome = Future[R]()
    outcome.set_running_or_notify_cancel()

    def run() -> None:
        current_budget.set(budget)
        try:
            outcome.set_result(function())
        except BaseException as err:
            outcome.set_exception(err)
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(threads.release)

    try:
        async with asyncio.timeout(DEADLINE_S) as deadline:
            await threads.acquire()
            try:
                threading.Thread(target=contextvars.copy_context().run, args=(run,), daemon=True).start()
            except RuntimeError:  # the process may not have more threads
                threads.release()
                raise
            return await asyncio.wrap_future(outcome)
    except TimeoutError:
        if not deadline.expired():
            raise
        raise TooLong from None
    finally:
        budget.is_abandoned = True
