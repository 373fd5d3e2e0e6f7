"""Write pacing: writes start one at a time, and a flood in one flow does not delay another flow."""

import asyncio

from control.apiserver.requests.write_pacing import WritePacer


async def test_reads_are_served_between_writes() -> None:
    pacer, order = WritePacer(), []

    async def write(flow: str, name: str) -> None:
        await pacer.take(flow)
        order.append(name)

    async def read() -> None:
        while len([entry for entry in order if entry != "read"]) < 5:
            order.append("read")
            await asyncio.sleep(0)

    flood = [asyncio.create_task(write("a", f"a{number}")) for number in range(4)]
    other = asyncio.create_task(write("b", "b"))
    await asyncio.gather(read(), *flood, other)
    assert [entry for entry in order if entry != "read"] == ["a0", "a1", "b", "a2", "a3"]
    writes = "".join("." if entry == "read" else "w" for entry in order)
    assert "ww" not in writes, writes
    assert await asyncio.wait_for(pacer.take("a"), 1) is None


async def test_a_cancelled_write_does_not_block_the_queue() -> None:
    pacer = WritePacer()
    await pacer.take("a")
    cancelled, remaining = (asyncio.create_task(pacer.take("a")) for _ in range(2))
    await asyncio.sleep(0)
    cancelled.cancel()
    async with asyncio.timeout(1):
        await remaining
