"""Runs a CPU-bound function for one client without blocking the event loop's other clients.

Most such functions finish faster than a switch to a thread would take, and the input size does not predict which ones
are slow. So ``compute`` first calls the function in the event loop. If the function uses too much CPU time, a timer
signal interrupts it, and it is restarted in a thread. For client requests, the second run has a deadline.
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
"""The CPU time that a function may use in the event loop before it is restarted in a thread."""
DEADLINE_S = 30.0
"""The timeout for a function that was moved to a thread, including the wait for a free thread."""
THREADS = 4
SWITCH_S = 0.0005
"""The interpreter's thread switch interval. It is short because a request acquires the GIL dozens of times."""


class TooLong(Exception):
    """A function did not finish before its deadline, and was stopped."""

    def __init__(self) -> None:
        super().__init__(f"the computation timed out after {DEADLINE_S:g} s")


class _Copyable(Protocol):
    def CopyFrom(self, other: Self, /) -> None: ...


class _Interrupted(BaseException):
    """Interrupts a function. It is not an ``Exception``, so that ``except Exception`` does not catch it."""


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
_started_s: float | None = None
"""The main thread's CPU time when the current computation started, or None if none runs in the event loop."""
_was_interrupted = False
"""Whether ``_Interrupted`` was raised in the computation that is running in the event loop."""


async def compute(function: Callable[P, R], *args: P.args, **kwargs: P.kwargs) -> R:
    """Return ``function(*args)``, moving the call to a thread if it turns out to be slow.

    The function may be interrupted at any point and restarted in a thread. So it must not modify its arguments, it must
    be safe to run twice, and it must tolerate changes to other state that it reads. The API server's tests check each
    call for this (``tests/support/offload_rule.py``).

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


async def edit(message: M, change: Callable[[M], object]) -> None:
    """Modify a protobuf message through ``compute``. ``change`` works on a copy, so it can be restarted safely."""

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
    """Restart the current ``compute`` call in a thread now.

    Call this before slow C code, which cannot be interrupted.
    """
    if _started_s is not None and _is_main_thread():
        _raise_interrupted()


def _raise_interrupted() -> NoReturn:
    global _was_interrupted
    _was_interrupted = True
    raise _Interrupted


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


def _interrupt(number: int, frame: FrameType | None) -> None:
    """Handle SIGPROF by interrupting the current computation if it has used up its CPU time."""
    # The timer also counts the CPU time of other threads, so check this thread's own time.
    if _started_s is not None and time.thread_time() - _started_s >= LOOP_CPU_S and not _is_loading(frame):
        _raise_interrupted()


def _is_loading(frame: FrameType | None) -> bool:
    """Return whether the stack shows an import or a file operation, which must not be interrupted.

    Some modules cannot be imported twice, and an interrupted read would leave its file open.
    """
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
    """Call ``function`` in a worker thread and store its outcome. SystemExit stops the thread silently."""
    with suppress(SystemExit):
        try:
            outcome.set_result(function())
        except Exception as err:
            outcome.set_exception(err)
