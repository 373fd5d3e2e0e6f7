"""Compute for one client without keeping the others of the event loop waiting.

Nearly every computation of a request takes less than a hop to a thread does, and the size of its input does not say
which one will not. So ``compute`` begins in the loop. If a timer finds it still running, it interrupts the function and
runs it again in a thread. For clients that has a deadline.
"""

import asyncio
import contextvars
import ctypes
import gc
import signal
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from types import FrameType
from typing import Any, ParamSpec, TypeVar
from weakref import WeakKeyDictionary

P = ParamSpec("P")
R = TypeVar("R")

LOOP_CPU_S = 0.008
"""The most processor time that a function gets in the event loop."""
DEADLINE_S = 30.0
"""The most time that it then gets to wait for a thread and to run in it."""
THREADS = 4
SWITCH_S = 0.0005
"""How long a thread keeps Python's global lock when the loop wants it. A request takes that lock dozens of times."""


class TooLong(Exception):
    """A function did not end before its deadline, and was stopped."""

    def __init__(self) -> None:
        super().__init__(f"it was still computing after {DEADLINE_S:g} s, and was stopped")


class _Interrupted(BaseException):
    """Ends a function from outside. It is no ``Exception``, so the function does not catch it."""


class _Share:
    """The state that the functions of one event loop share: its current iteration, and the threads."""

    def __init__(self) -> None:
        self.spent_s = 0.0
        self.threads = asyncio.Semaphore(THREADS)

    def spend(self, seconds: float) -> None:
        if not self.spent_s:
            asyncio.get_running_loop().call_soon(setattr, self, "spent_s", 0.0)
        self.spent_s += seconds


_shares: WeakKeyDictionary[asyncio.AbstractEventLoop, _Share] = WeakKeyDictionary()
_is_limited = contextvars.ContextVar("limited", default=False)
_began_s: float | None = None
"""The processor time of the main thread when the function that now runs in the loop began."""


async def compute(function: Callable[P, R], *args: P.args, **kwargs: P.kwargs) -> R:
    """Return ``function(*args)``. Raises what the function raises, and TooLong after ``limit``.

    The function may be stopped at any point and run again beside the loop. So it must not change its arguments, and
    what else it reads may change meanwhile.
    """
    return await _try_in_loop(
        partial(function, *args, **kwargs), _in_thread if _is_limited.get() else asyncio.to_thread
    )


def limit() -> None:
    """Say that the current task works for a client: its functions get a deadline, and share THREADS threads.

    The server's own tasks have neither, so no client can make them fail.
    """
    _is_limited.set(True)


async def edit(message: Any, change: Callable[[Any], object]) -> None:
    """``compute`` for a function that changes a protobuf message in place. The function gets a copy."""

    def changed() -> Any:
        copy = type(message)()
        copy.CopyFrom(message)
        change(copy)
        return copy

    message.CopyFrom(await compute(changed))


async def _try_in_loop(function: Callable[[], R], beside: Callable[[Callable[[], R]], Awaitable[R]]) -> R:
    global _began_s
    if not _is_main_thread():  # no other thread gets signals
        return await beside(function)
    share = _share()
    while share.spent_s > LOOP_CPU_S:  # noqa: ASYNC110  # many short functions in one iteration are a long one
        await asyncio.sleep(0)
    began_s, collects = time.thread_time(), gc.isenabled()
    gc.disable()  # a collection may take long, and the finalizers that it calls must not be interrupted
    try:
        try:
            _began_s = began_s
            signal.setitimer(signal.ITIMER_PROF, LOOP_CPU_S, LOOP_CPU_S / 2)
            return function()
        finally:
            _began_s = None
    except _Interrupted:
        sys.setswitchinterval(SWITCH_S)
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        if collects:
            gc.enable()
        share.spend(time.thread_time() - began_s)
    return await beside(function)


def _share() -> _Share:
    loop = asyncio.get_running_loop()
    if loop not in _shares:
        _shares[loop] = _Share()
        if _is_main_thread():
            signal.signal(signal.SIGPROF, _interrupt)
    return _shares[loop]


def leave_loop() -> None:
    """Within ``compute``, go to the thread now. Call it before a long call of C code, which no timer can interrupt."""
    if _began_s is not None and _is_main_thread():
        raise _Interrupted


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


def _interrupt(number: int, frame: FrameType | None) -> None:
    """Handle the timer's signal. The timer also counts the time of other threads, so the handler reads its own."""
    if _began_s is not None and time.thread_time() - _began_s >= LOOP_CPU_S and not _is_importing(frame):
        raise _Interrupted


def _is_importing(frame: FrameType | None) -> bool:
    """Whether a module is being loaded. Not every module can be loaded twice."""
    while frame is not None and "importlib._bootstrap" not in frame.f_code.co_filename:
        frame = frame.f_back
    return frame is not None


async def _in_thread(function: Callable[[], R]) -> R:
    """Return ``function()`` from a new thread. The thread is stopped at the deadline and when the caller leaves."""
    outcome = Future[R]()
    outcome.set_running_or_notify_cancel()
    thread = threading.Thread(target=contextvars.copy_context().run, args=(_run, function, outcome), daemon=True)
    try:
        async with asyncio.timeout(DEADLINE_S) as deadline, _share().threads:
            thread.start()
            return await asyncio.wrap_future(outcome)
    except TimeoutError:
        if not deadline.expired():
            raise
        raise TooLong from None
    finally:
        if thread.ident is not None and not outcome.done():
            ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread.ident), ctypes.py_object(SystemExit))


def _run(function: Callable[[], R], outcome: "Future[R]") -> None:
    """The body of a thread. SystemExit is what stops it."""
    with suppress(SystemExit):
        try:
            outcome.set_result(function())
        except Exception as err:
            outcome.set_exception(err)
