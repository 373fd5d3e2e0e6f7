"""Creations and reads of the state exclude each other."""

import asyncio

from knarr.cri_runtime.nri.gate import Gate


async def settle() -> None:
    """Let every task run until it blocks."""
    for _ in range(20):
        await asyncio.sleep(0)


async def test_a_waiting_reader_waits_for_writers_and_blocks_new_ones() -> None:
    gate = Gate()
    log = []
    finish = asyncio.Event()

    async def make(name: str, until: asyncio.Event | None = None) -> None:
        async with gate.for_creation():
            log.append(f"{name} begins")
            if until:
                await until.wait()
            log.append(f"{name} ends")

    async def look(until: asyncio.Event) -> None:
        async with gate.listing():
            log.append("look")
            await until.wait()

    seen = asyncio.Event()
    async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
        first = tasks.create_task(make("first", finish))
        await settle()
        tasks.create_task(look(seen))
        await settle()
        tasks.create_task(make("second"))
        await settle()
        assert log == ["first begins"]
        finish.set()
        await first
        await settle()
        assert log == ["first begins", "first ends", "look"]
        seen.set()
    assert log[3:] == ["second begins", "second ends"]


async def test_a_cancelled_waiter_does_not_block_others() -> None:
    gate = Gate()
    async with gate.for_creation():
        waiting = asyncio.ensure_future(gate.listing().__aenter__())
        await asyncio.sleep(0)
        waiting.cancel()
        await asyncio.wait([waiting])
        async with asyncio.timeout(60), gate.for_creation():
            pass
    async with asyncio.timeout(60), gate.listing(), gate.listing():
        pass
