"""Locks by key."""

import asyncio

from knarr.cri_runtime.images.locks import KeyedLocks


async def test_a_lock_is_exclusive_per_key_and_dropped_after_use() -> None:
    locks = KeyedLocks()
    inside = 0
    max_inside = 0

    async def work() -> None:
        nonlocal inside, max_inside
        async with locks("key"):
            inside += 1
            max_inside = max(max_inside, inside)
            await asyncio.sleep(0)
            inside -= 1

    await asyncio.gather(*(work() for _ in range(10)))
    assert max_inside == 1
    assert not locks.held("key")


async def test_a_cancelled_waiter_leaves_the_lock_to_others() -> None:
    locks = KeyedLocks()
    async with locks("key"):
        waiter = asyncio.create_task(locks("key").__aenter__())
        await asyncio.sleep(0)
        waiter.cancel()
        await asyncio.gather(waiter, return_exceptions=True)
        assert locks.held("key")
    assert not locks.held("key")
