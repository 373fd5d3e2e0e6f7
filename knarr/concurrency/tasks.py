"""Gives every asyncio task an owner, which waits for the task and sees its failure.

No other module creates tasks directly. docs/internals/conventions.md explains which owner to choose.
"""

import asyncio
import contextvars
import logging
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Sequence
from concurrent.futures import Executor
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Self

from knarr.concurrency.cancellation import await_protected, current_task, wait_until_stopped
from knarr.concurrency.unraised import leaves, log_unraised, pick_first

log = logging.getLogger(__name__)


def expected_errors[E: BaseException](error: BaseException, *types: type[E]) -> list[E]:
    """Flatten an exception or exception group into a list. Re-raise it unless every exception is one of ``types``."""
    errors = leaves(error)
    expected = [leaf for leaf in errors if isinstance(leaf, types)]
    if len(expected) < len(errors):
        raise error
    return expected


class TaskSet:
    """Owns tasks that are independent of each other, such as one for each connection.

    A task that fails does not affect the others or the owner. Its error goes to ``on_error``, or else to the log. The
    owner must call :meth:`close`, or use the set in an ``async with`` statement.
    """

    def __init__(self, on_error: Callable[[BaseException], object] | None = None) -> None:
        self._on_error = on_error
        self._tasks: dict[asyncio.Task[Any], Callable[[asyncio.Task[Any], BaseException], None] | None] = {}
        """The tasks in the order of their start, each with the function that receives its error."""
        self._submitted_errors: list[BaseException] | None = None
        """The errors of tasks started with :meth:`submit`. It is None outside of the set's ``async with`` block."""
        self.is_closed = False

    def __len__(self) -> int:
        return len(self._tasks)

    def __iter__(self) -> Iterator[asyncio.Task[Any]]:
        return iter(list(self._tasks))

    async def __aenter__(self) -> Self:
        self._submitted_errors = []
        return self

    async def __aexit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        try:
            await self.close()
        except asyncio.CancelledError as cancellation:
            error = cancellation
            raise
        finally:
            if self._submitted_errors:
                log_unraised(self._submitted_errors, raised=error)
            self._submitted_errors = None

    def start[T](self, work: Coroutine[Any, Any, T], name: str | None = None) -> asyncio.Task[T]:
        """Start a task. If the set is closed, the task is canceled before it runs."""
        task = self.submit(work, name)
        self._tasks[task] = self._report
        return task

    def submit[T](self, work: Coroutine[Any, Any, T], name: str | None = None) -> asyncio.Task[T]:
        """Like :meth:`start`, for a task whose result the caller will read.

        The error is logged only if the set's ``async with`` block ends without raising it, or if the set is closed.
        """
        task = asyncio.create_task(work, name=name)
        self._tasks[task] = self._note_submitted_error
        task.add_done_callback(self._remove)
        if self.is_closed:
            task.cancel()
        return task

    async def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Await ``work`` in a task. If the caller is canceled, the task goes on, and the set reports its error.

        Unlike :func:`shielded`, this lets the caller leave at once, so it suits work that has no time limit.
        """
        task = self.submit(work)
        self._tasks[task] = None
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            self._tasks[task] = self._report
            if task.done():
                self._remove(task)
            raise
        return task.result()

    async def wait(self) -> None:
        """Wait until all tasks have finished, including any that start meanwhile."""
        while self._tasks:
            await asyncio.wait(self._tasks)

    def cancel(self) -> None:
        """Cancel all present and future tasks. A second call does nothing, so that it cannot interrupt a cleanup."""
        if not self.is_closed:
            self.is_closed = True
            for task in self:
                task.cancel()

    async def close(self) -> None:
        """Cancel all present and future tasks, and wait for them, as :func:`cancel_and_wait` does."""
        self.cancel()
        tasks = list(self)
        try:
            await wait_until_stopped(tasks)
        finally:
            for task in tasks:
                if task.done():  # its callback may not have run yet
                    self._remove(task)

    def _remove(self, task: asyncio.Task[Any]) -> None:
        receiver = self._tasks.pop(task, None)
        error = None if task.cancelled() else task.exception()
        if error is not None and receiver is not None:
            receiver(task, error)

    def _note_submitted_error(self, _task: asyncio.Task[Any], error: BaseException) -> None:
        if self._submitted_errors is not None:
            self._submitted_errors.append(error)
        elif self.is_closed:
            log_unraised([error])

    def _report(self, task: asyncio.Task[Any], error: BaseException) -> None:
        if self._on_error is None:
            log.error("a task failed", extra={"task": task.get_name()}, exc_info=error)
        else:
            self._on_error(error)


class TaskGroup:
    """Owns tasks that fail together. It works like ``asyncio.TaskGroup``, with these differences:

    - Waiting for the canceled tasks has a deadline.
    - If the owner is canceled while a task fails, the cancellation is raised, and the error is logged.
    - A task that is created after the group has begun to shut down is canceled, where asyncio raises RuntimeError.
      Timers and request handlers can do that, because no cancellation reaches them.
    """

    def __init__(self) -> None:
        self._tasks = TaskSet(self._fail)
        self._errors: list[BaseException] = []
        self._has_canceled_owner = False

    async def __aenter__(self) -> Self:
        self._owner = current_task()
        self._earlier_cancellations = self._owner.cancelling()
        return self

    async def __aexit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        if error is not None and not isinstance(error, asyncio.CancelledError):
            self._errors.append(error)
        try:
            async with self._tasks:
                if error is None and not self._errors:
                    await self._tasks.wait()
        except asyncio.CancelledError:
            if not self._errors:
                raise
        if self._has_canceled_owner:
            self._owner.uncancel()
        if self._errors:
            raise self._outcome()

    def create_task[T](self, work: Coroutine[Any, Any, T], name: str | None = None) -> asyncio.Task[T]:
        """Start a task. If it fails, the other tasks and the body of the ``async with`` statement are canceled."""
        return self._tasks.start(work, name)

    def cancel(self) -> None:
        """Cancel all present and future tasks, but not the body of the ``async with`` statement."""
        self._tasks.cancel()

    def _fail(self, error: BaseException) -> None:
        self._errors.append(error)
        if not self._tasks.is_closed:
            self._tasks.cancel()
            self._has_canceled_owner = self._owner.cancel()

    def _outcome(self) -> BaseException:
        """Return the exception that the group raises after a failure."""
        errors, self._errors = self._errors, []
        for error in errors:
            if isinstance(error, KeyboardInterrupt | SystemExit | GeneratorExit):
                log_unraised(errors, raised=error)
                return error
        if self._owner.cancelling() > self._earlier_cancellations:
            log_unraised(errors)
            return asyncio.CancelledError()
        group = BaseExceptionGroup("unhandled errors in a TaskGroup", errors)
        group.__suppress_context__ = True
        return group


@asynccontextmanager
async def background(*coroutines: Coroutine[Any, Any, Any]) -> AsyncIterator[None]:
    """Run coroutines during the block, and cancel them when it ends.

    If one fails, the block is canceled. The first error is raised itself, not as a group. The block must not ``yield``
    items from a generator, because that cancellation would hit the generator's consumer. Use a TaskSet there.
    """
    try:
        async with TaskGroup() as tasks:
            for work in coroutines:
                tasks.create_task(work)
            yield
            tasks.cancel()
    except BaseExceptionGroup as group:
        first = pick_first(group.exceptions)
        raise first from first.__cause__


async def cancel_and_wait(*tasks: asyncio.Future[Any]) -> None:
    """Cancel tasks early, and wait until they have finished. Their TaskSet or TaskGroup still handles their errors.

    The wait has a deadline, and a cancellation of the caller is raised only afterwards (see ``cancellation.py``).
    """
    for task in tasks:
        task.cancel()
    await wait_until_stopped(tasks)


async def race[T](*coroutines: Coroutine[Any, Any, T]) -> T:
    """Return the result or raise the error of the coroutine that finishes first. The others are canceled.

    If several finish together, the earliest argument wins.
    """
    async with TaskSet() as tasks:
        racing = [tasks.submit(work) for work in coroutines]
        await asyncio.wait(racing, return_when=asyncio.FIRST_COMPLETED)
        return next(task for task in racing if task.done()).result()


async def gather[T](work: Sequence[Coroutine[Any, Any, T]]) -> list[T]:
    """Run coroutines concurrently, and return their results in order.

    The first failure cancels the others and is raised itself, not as a group.
    """
    try:
        async with TaskGroup() as tasks:
            started = [tasks.create_task(coroutine) for coroutine in work]
    except BaseExceptionGroup as group:
        first = pick_first(group.exceptions)
        raise first from first.__cause__
    return [task.result() for task in started]


async def both[T, U](first: Coroutine[Any, Any, T], second: Coroutine[Any, Any, U]) -> tuple[T, U]:
    """Like :func:`gather`, for two coroutines whose results have different types."""
    results: list[Any] = await gather([first, second])
    return results[0], results[1]


async def outcomes[T](work: Sequence[Coroutine[Any, Any, T]]) -> list[T | BaseException]:
    """Run all coroutines concurrently to completion, and return the result or the error of each, in order."""
    errors: list[BaseException] = []
    try:
        async with TaskSet(errors.append) as tasks:
            started = [tasks.start(coroutine) for coroutine in work]
            await tasks.wait()
        return [task.result() if (error := task.exception()) is None else error for task in started]
    except asyncio.CancelledError:
        log_unraised(errors)
        raise


async def run_all(*coroutines: Coroutine[Any, Any, object]) -> None:
    """Run all coroutines concurrently to completion, and then raise the first error in argument order, if any."""
    if errors := [outcome for outcome in await outcomes(coroutines) if isinstance(outcome, BaseException)]:
        raise pick_first(errors)


async def shielded[T](work: Coroutine[Any, Any, T]) -> T:
    """Await ``work`` to completion. If the caller is canceled meanwhile, CancelledError is raised only afterwards.

    Use it for a step that could not be undone if it were half finished.
    """
    return await await_protected(asyncio.create_task(work))


async def in_thread[**P, T](function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
    """Like ``asyncio.to_thread``, but if the caller is canceled, wait for ``function`` to return first.

    A thread cannot be canceled. Use this for a function that changes files or kernel state, or that uses one of the
    caller's file descriptors. Otherwise it would keep running while the caller releases its locks and cleans up.
    """
    return await in_executor(None, contextvars.copy_context().run, partial(function, *args, **kwargs))


async def in_executor[T](executor: Executor | None, function: Callable[..., T], *args: object) -> T:
    """Like :func:`in_thread`, but use a thread from ``executor``."""
    return await await_protected(asyncio.get_running_loop().run_in_executor(executor, function, *args))
