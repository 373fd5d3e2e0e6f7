"""Run a computation for one client without blocking the other clients of the event loop.

Almost every computation of a request is faster than a switch to a thread, and the input size does not predict the
exceptions. So ``compute`` starts in the loop. If a timer finds the function still running, it interrupts it and runs it
again in a thread. For client requests, that run has a deadline.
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
from typing import NoReturn, ParamSpec, Protocol, Self, TypeVar
from weakref import WeakKeyDictionary

P = ParamSpec("P")
R = TypeVar("R")
M = TypeVar("M", bound="_Copyable")

LOOP_CPU_S = 0.008
"""The maximum CPU time that a function gets in the event loop."""
DEADLINE_S = 30.0
"""The maximum time that it may then spend waiting for a thread and running in it."""
THREADS = 4
SWITCH_S = 0.0005
"""How long a thread holds the GIL while the loop waits for it. A request acquires the GIL dozens of times."""


class TooLong(Exception):
    """A function did not finish before its deadline, and was stopped."""

    def __init__(self) -> None:
        super().__init__(f"the computation timed out after {DEADLINE_S:g} s")


class _Copyable(Protocol):
    def CopyFrom(self, other: Self, /) -> None: ...


class _Interrupted(BaseException):
    """Interrupts a function. It is not an ``Exception``, so that ``except Exception`` does not catch it."""


class _LoopState:
    """The state that the functions of one event loop share: its current iteration, and the threads."""

    def __init__(self) -> None:
        self.spent_s = 0.0
        self.threads = asyncio.Semaphore(THREADS)

    def spend(self, seconds: float) -> None:
        if not self.spent_s:
            asyncio.get_running_loop().call_soon(setattr, self, "spent_s", 0.0)
        self.spent_s += seconds


_loop_states: WeakKeyDictionary[asyncio.AbstractEventLoop, _LoopState] = WeakKeyDictionary()
_is_limited = contextvars.ContextVar("limited", default=False)
_started_s: float | None = None
"""The CPU time of the main thread when the function that is running in the loop started."""
_was_interrupted = False
"""Whether ``_Interrupted`` was raised in that function."""


async def compute(function: Callable[P, R], *args: P.args, **kwargs: P.kwargs) -> R:
    """Return ``function(*args)``. Raises what the function raises, and TooLong after ``limit``.

    The function may be interrupted at any point and run again in a thread. So it must not modify a message that it
    is given, a second run must add no effect, and other state that it reads may change in the meantime. The API
    server's tests check each call for that: see ``tests/support/offload_rule.py``.
    """
    return await _try_in_loop(
        partial(function, *args, **kwargs), _in_thread if _is_limited.get() else asyncio.to_thread
    )


def limit() -> None:
    """Mark the current task as serving a client: its functions get a deadline, and share THREADS threads.

    The server's own tasks have neither, so no client can make them fail.
    """
    _is_limited.set(True)


async def edit(message: M, change: Callable[[M], object]) -> None:
    """``compute`` for a function that changes a protobuf message in place. The function gets a copy."""

    def changed() -> M:
        copy = type(message)()
        copy.CopyFrom(message)
        change(copy)
        return copy

    message.CopyFrom(await compute(changed))


async def _try_in_loop(function: Callable[[], R], run_in_thread: Callable[[Callable[[], R]], Awaitable[R]]) -> R:
    global _started_s, _was_interrupted
    if not _is_main_thread():  # no other thread gets signals
        return await run_in_thread(function)
    state = _loop_state()
    while state.spent_s > LOOP_CPU_S:  # noqa: ASYNC110  # many short functions in one iteration are a long one
        await asyncio.sleep(0)
    started_s = time.thread_time()
    gc_enabled = gc.isenabled()
    gc.disable()  # a collection may take long, and the finalizers that it calls must not be interrupted
    try:
        try:
            _started_s = started_s
            _was_interrupted = False
            signal.setitimer(signal.ITIMER_PROF, LOOP_CPU_S, LOOP_CPU_S / 2)
            return _call_uninterrupted(function)
        finally:
            _started_s = None
    except _Interrupted:
        sys.setswitchinterval(SWITCH_S)
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        if gc_enabled:
            gc.enable()
        state.spend(time.thread_time() - started_s)
    return await run_in_thread(function)


def _call_uninterrupted(function: Callable[[], R]) -> R:
    """Return ``function()``. Raises ``_Interrupted`` if it was interrupted, even if it caught the exception.

    Native code can turn any exception into a result: cryptography then reports a valid signature as invalid.
    """
    try:
        return function()
    finally:
        if _was_interrupted:
            raise _Interrupted


def _loop_state() -> _LoopState:
    loop = asyncio.get_running_loop()
    if loop not in _loop_states:
        _loop_states[loop] = _LoopState()
        if _is_main_thread():
            signal.signal(signal.SIGPROF, _interrupt)
    return _loop_states[loop]


def leave_loop() -> None:
    """Within ``compute``, switch to the thread now. Call this before long-running C code, which is uninterruptible."""
    if _started_s is not None and _is_main_thread():
        _raise_interrupted()


def _raise_interrupted() -> NoReturn:
    global _was_interrupted
    _was_interrupted = True
    raise _Interrupted


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


def _interrupt(number: int, frame: FrameType | None) -> None:
    """Handle the timer's signal. The timer also counts the time of other threads, so the handler reads its own."""
    if _started_s is not None and time.thread_time() - _started_s >= LOOP_CPU_S and not _is_loading(frame):
        _raise_interrupted()


def _is_loading(frame: FrameType | None) -> bool:
    """Whether a module or a file is being read. Not every module can be loaded twice, and a file would stay open."""
    while frame is not None:
        module = frame.f_globals.get("__name__", "")
        if "importlib._bootstrap" in frame.f_code.co_filename or module.partition(".")[0] == "pathlib":
            return True
        frame = frame.f_back
    return False


async def _in_thread(function: Callable[[], R]) -> R:
    """Return ``function()`` from a new thread. The thread is stopped at the deadline or on cancellation."""
    outcome = Future[R]()
    outcome.set_running_or_notify_cancel()
    thread = threading.Thread(target=contextvars.copy_context().run, args=(_run, function, outcome), daemon=True)
    try:
        async with asyncio.timeout(DEADLINE_S) as deadline, _loop_state().threads:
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
    """The body of a thread. It is stopped with SystemExit."""
    with suppress(SystemExit):
        try:
            outcome.set_result(function())
        except Exception as err:
            outcome.set_exception(err)
