"""Writes begin one by one, and none waits for a flood of another sort."""

import asyncio

from control.apiserver.requests.write_pacing import WritePacer


async def test_reads_are_answered_between_writes() -> None:
    turns, order = WritePacer(), []

    async def write(flow: str, name: str) -> None:
        await turns.take(flow)
        order.append(name)

    async def read() -> None:
        while len([each for each in order if each != "read"]) < 5:
            order.append("read")
            await asyncio.sleep(0)

    flood = [asyncio.create_task(write("a", f"a{number}")) for number in range(4)]
    other = asyncio.create_task(write("b", "b"))
    await asyncio.gather(read(), *flood, other)
    assert [each for each in order if each != "read"] == ["a0", "a1", "b", "a2", "a3"]
    writes = "".join("." if each == "read" else "w" for each in order)
    assert "ww" not in writes, writes
    assert await asyncio.wait_for(turns.take("a"), 1) is None


async def test_a_client_that_left_keeps_nobody_waiting() -> None:
    turns = WritePacer()
    await turns.take("a")
    gone, left = (asyncio.create_task(turns.take("a")) for _ in range(2))
    await asyncio.sleep(0)
    gone.cancel()
    async with asyncio.timeout(1):
        await left
