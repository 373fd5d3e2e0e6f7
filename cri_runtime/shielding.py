"""Shields work from cancellation: a half-finished step could not be undone, since no record refers to it yet."""

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar

T = TypeVar("T")


async def run_all(*coroutines: Coroutine[Any, Any, None]) -> None:
    """Run the coroutines concurrently, each to completion even if others fail; then raise the first error in
    argument order."""
    for outcome in await asyncio.gather(*coroutines, return_exceptions=True):
        if outcome is not None:
            raise outcome


async def shielded(work: Coroutine[Any, Any, T]) -> T:
    """Await ``work`` to completion. If the caller is cancelled meanwhile, CancelledError is raised only afterwards."""
    task = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.wait([task])
        if not task.cancelled():
            task.exception()  # mark it as retrieved; the caller gets CancelledError
        raise
