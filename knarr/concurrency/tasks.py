"""Runs and stops groups of asyncio tasks, and the work that they do in threads."""

import asyncio
import contextvars
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import Executor
from contextlib import suppress
from functools import partial
from typing import Any, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")
E = TypeVar("E", bound=BaseException)


def expected_errors(error: BaseException, *types: type[E]) -> list[E]:
    """Flatten an exception or exception group into a list. Re-raise it unless every exception is one of ``types``.

    Use this instead of ``except*`` in a handler that raises another exception. Before Python 3.11.4, ``except*`` wraps
    that new exception in a group.
    """
    errors = _leaves(error)
    expected = [leaf for leaf in errors if isinstance(leaf, types)]
    if len(expected) < len(errors):
        raise error
    return expected


def _leaves(error: BaseException) -> list[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        return [leaf for inner in error.exceptions for leaf in _leaves(inner)]
    return [error]


def start_task(tasks: asyncio.TaskGroup, work: Coroutine[Any, Any, T], name: str | None = None) -> asyncio.Future[T]:
    """Start a task in a task group, or return a canceled future if the group is shutting down or has finished.

    Use this in code outside the group's own ``async with`` block. Such code can outlive the group, because cancellation
    takes one loop iteration for each level of nested groups, and never reaches timers or request handlers.
    """
    try:
        return tasks.create_task(work, name=name)
    except RuntimeError:  # a TaskGroup has no public attribute for its state
        work.close()
        refused: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        refused.cancel()
        return refused


async def cancel_and_wait(*tasks: asyncio.Future[Any]) -> None:
    """Cancel the tasks and wait until they have finished. Their results and errors are discarded."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def race(*coroutines: Coroutine[Any, Any, Any]) -> None:
    """Run coroutines until the first one finishes, and raise its error if any. The others are canceled."""
    tasks = [asyncio.create_task(work) for work in coroutines]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        done.pop().result()
    finally:
        await cancel_and_wait(*tasks)


async def gather(work: Sequence[Coroutine[Any, Any, None]]) -> None:
    """Run coroutines concurrently. The first failure cancels the others and is raised itself, not as a group."""
    try:
        async with asyncio.TaskGroup() as tasks:
            for coroutine in work:
                tasks.create_task(coroutine)
    except BaseExceptionGroup as group:
        raise group.exceptions[0] from None


async def run_all(*coroutines: Coroutine[Any, Any, None]) -> None:
    """Run all coroutines concurrently to completion, and then raise the first error in argument order, if any."""
    for outcome in await asyncio.gather(*coroutines, return_exceptions=True):
        if outcome is not None:
            raise outcome


async def shielded(work: Coroutine[Any, Any, T]) -> T:
    """Await ``work`` to completion. If the caller is canceled meanwhile, CancelledError is raised only afterwards.

    Use it for a step that could not be undone if it were half finished.
    """
    task = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.wait([task])
        if not task.cancelled():
            task.exception()  # mark it as retrieved; the caller gets CancelledError
        raise


async def in_thread(function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
    """Like ``asyncio.to_thread``, but if the caller is canceled, wait for ``function`` to return first.

    A thread cannot be canceled. Use this for a function that changes files or kernel state, or that uses one of the
    caller's file descriptors. Otherwise it would keep running while the caller releases its locks and cleans up.
    """
    return await in_executor(None, contextvars.copy_context().run, partial(function, *args, **kwargs))


async def in_executor(executor: Executor | None, function: Callable[..., T], *args: object) -> T:
    """Like :func:`in_thread`, but use a thread from ``executor``."""
    running = asyncio.get_running_loop().run_in_executor(executor, function, *args)
    try:
        return await asyncio.shield(running)
    except asyncio.CancelledError:
        while not running.done():
            with suppress(asyncio.CancelledError):  # a task can be canceled more than once
                await asyncio.wait([running])
        if not running.cancelled():
            running.exception()  # mark it as retrieved; the caller gets CancelledError
        raise
