"""The work queue's four guarantees, and its delays."""

import asyncio

from hypothesis import given, settings
from hypothesis import strategies as st
from support.clocks import run_in_virtual_time

from knarr.control.client import WorkQueue


async def test_keys_are_deduplicated_and_returned_in_order() -> None:
    queue = WorkQueue()
    for key in ("a", "b", "a", "c", "b"):
        queue.add(key)
    assert [await queue.get() for _ in range(3)] == ["a", "b", "c"] and len(queue) == 0


async def test_a_key_added_during_processing_is_requeued_when_done() -> None:
    queue = WorkQueue()
    queue.add("a")
    assert await queue.get() == "a"
    queue.add("a")
    queue.add("a")
    assert len(queue) == 0
    queue.done("a")
    assert await queue.get() == "a"
    queue.done("a")
    assert len(queue) == 0


async def test_a_waiting_worker_is_woken_and_delays_keep_the_earliest() -> None:
    queue = WorkQueue()
    worker = asyncio.create_task(queue.get())
    queue.add_after("a", 3000)
    queue.add_after("a", 0.01)
    queue.add_after("a", 2000)
    async with asyncio.timeout(60):
        assert await worker == "a"


def test_failures_double_the_delay_until_forgotten() -> None:
    async def delay_after_a_failure(queue: WorkQueue, key: str) -> float:
        loop = asyncio.get_running_loop()
        failed_at = loop.time()
        queue.add_rate_limited(key)
        assert await queue.get() == key
        queue.done(key)
        return loop.time() - failed_at

    async def play() -> None:
        queue = WorkQueue(base_delay_s=1, max_delay_s=10)
        assert [await delay_after_a_failure(queue, "a") for _ in range(6)] == [1, 2, 4, 8, 10, 10]
        assert await delay_after_a_failure(queue, "b") == 1
        assert queue.failures("a") == 6
        queue.forget("a")
        assert await delay_after_a_failure(queue, "a") == 1

    run_in_virtual_time(play())


@settings(max_examples=100)
@given(st.lists(st.tuples(st.sampled_from(["add", "get", "done"]), st.sampled_from("abc")), max_size=40))
def test_no_key_is_ever_lost_or_processed_concurrently(steps: list[tuple[str, str]]) -> None:
    async def play() -> None:
        queue = WorkQueue()
        pending = set()
        processing = set()
        for step, key in steps:
            if step == "add":
                queue.add(key)
                pending.add(key)
            elif step == "get" and len(queue):
                item = await queue.get()
                assert item in pending and item not in processing
                pending.discard(item)
                processing.add(item)
            elif step == "done" and key in processing:
                processing.discard(key)
                queue.done(key)
        for key in sorted(processing):
            queue.done(key)
        assert {await queue.get() for _ in range(len(queue))} == pending

    asyncio.run(play())
