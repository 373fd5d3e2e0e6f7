"""Waits for canceled tasks with a deadline, and keeps a cancellation from getting lost.

asyncio delivers a cancellation only once, as an exception. If a ``finally`` block replaces it with an error that a
retry loop then catches, the task keeps running, and its owner would wait for it forever.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from typing import Any

from knarr.concurrency.unraised import log_unraised
lazy from knarr.concurrency.stacks import format_tasks, format_threads

log = logging.getLogger(__name__)


DEADLINE_S = 30
"""How long canceled tasks may take to finish before they count as stuck."""
PROTECTED_DEADLINE_S = 900
"""The deadline while a canceled task finishes a step that cannot be interrupted, such as unpacking a large layer."""

_protected_steps: set[asyncio.Future[Any]] = set()
"""The uninterruptible operations that canceled tasks are still waiting for in :func:`await_protected`."""
_stuck_handlers: list[Callable[[], object]] = []


@contextmanager
def when_stuck(handler: Callable[[], object]) -> Iterator[None]:
    """During the block, call ``handler`` if canceled tasks miss their deadline. A component uses this to exit."""
    _stuck_handlers.append(handler)
    try:
        yield
    finally:
        _stuck_handlers.remove(handler)


def current_task() -> asyncio.Task[Any]:
    """Return the task that is running."""
    task = asyncio.current_task()
    assert task is not None
    return task


@contextmanager
def keep_cancellation() -> Iterator[None]:
    """Raise CancelledError if the task was canceled during the block, even if the block returned or raised an error.

    In a retry loop that catches errors, wrap each attempt in this context manager, inside the ``try`` block.
    """
    task = current_task()
    earlier = task.cancelling()
    try:
        yield
    except Exception as err:
        if task.cancelling() > earlier:
            log_unraised([err])
            raise asyncio.CancelledError from err
        raise
    if task.cancelling() > earlier:
        raise asyncio.CancelledError


async def await_protected[T](step: asyncio.Future[T]) -> T:
    """Await ``step`` without ever canceling it. A cancellation of the caller is raised once the step has finished."""
    if current_task().cancelling():  # the step is part of the cleanup after an earlier cancellation
        _protected_steps.add(step)
    try:
        await asyncio.wait([step])
    except asyncio.CancelledError:
        _protected_steps.add(step)
        step.add_done_callback(_log_failure)
        await wait_until_stopped([step])
        raise
    finally:
        _protected_steps.discard(step)
    return step.result()


def _log_failure(step: asyncio.Future[Any]) -> None:
    if not step.cancelled() and (error := step.exception()) is not None:
        log_unraised([error])


async def wait_until_stopped(tasks: Collection[asyncio.Future[Any]]) -> None:
    """Wait for tasks that were canceled, and discard their outcomes. Report them if they miss the deadline.

    If the caller is canceled meanwhile, however often, CancelledError is raised only after the tasks have finished.
    """
    cancellation = None
    waited_s = 0
    while pending := [task for task in tasks if not task.done()]:
        # Single seconds are counted instead of reading the clock, so that a pause of the process does not count.
        if waited_s >= (PROTECTED_DEADLINE_S if _protected_steps else DEADLINE_S):
            _give_up(pending)
            waited_s = 0
        was_protected = bool(_protected_steps)
        try:
            await asyncio.wait(pending, timeout=1)
            waited_s += 1
        except asyncio.CancelledError as err:
            cancellation = err
        if was_protected and not _protected_steps and waited_s > DEADLINE_S // 2:
            waited_s = DEADLINE_S // 2  # the cleanup after a long step needs some time of its own
    for task in tasks:
        if not task.cancelled():
            task.exception()  # this marks the error as retrieved
    if cancellation is not None:
        raise cancellation


def _give_up(stuck: Collection[asyncio.Future[Any]]) -> None:
    """Log the stuck tasks' stacks, and call the ``when_stuck`` handlers. If none exits, cancel the tasks again."""
    # The task that is at fault may be several levels below those that were canceled here.
    involved = [task for task in asyncio.all_tasks() if task.cancelling() or task in stuck]
    log.error("canceled tasks did not stop in time\n%s%s", format_tasks(involved), format_threads())
    for handler in _stuck_handlers:
        handler()
    for task in stuck:
        if task not in _protected_steps:
            task.cancel()
