"""Runs and stops groups of asyncio tasks."""

import asyncio
from collections.abc import Coroutine, Sequence
from typing import Any


async def cancel_and_wait(*tasks: asyncio.Future[Any]) -> None:
    """Cancel the tasks and wait until they have finished. Their results and errors are discarded."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def race(*coroutines: Coroutine[Any, Any, Any]) -> None:
    """Run coroutines until the first one finishes, and raise its error if any. The others are cancelled."""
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
