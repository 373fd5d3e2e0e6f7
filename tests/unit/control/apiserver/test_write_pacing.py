"""Write pacing: writes start in batches, and a flood in one flow does not delay another flow."""

import asyncio

from knarr.control.apiserver.requests.write_pacing import BATCH, PAUSE, WritePacer


async def test_reads_are_served_between_batches_of_writes() -> None:
    pacer = WritePacer()
    writes = []
    timeline = []

    async def write(flow: str) -> None:
        await pacer.take(flow)
        writes.append(flow)
        timeline.append("w")

    async def read() -> None:
        while len(writes) < 3 * BATCH:
            timeline.append(".")
            await asyncio.sleep(0)

    await asyncio.gather(*(write("flood") for _ in range(3 * BATCH - 1)), write("other"), read())
    assert writes.index("other") == BATCH + 1
    batches = "".join(timeline).strip(".").split("." * PAUSE)
    assert [batch.strip(".") for batch in batches] == ["w" * BATCH] * 3
    await asyncio.wait_for(pacer.take("flood"), 60)


async def test_cancelled_writes_do_not_block_the_queue() -> None:
    pacer = WritePacer()
    for _ in range(BATCH):
        await pacer.take("a")
    *cancelled, remaining = (asyncio.create_task(pacer.take("a")) for _ in range(BATCH + 1))
    await asyncio.sleep(0)
    for task in cancelled:
        task.cancel()
    await asyncio.wait_for(remaining, 60)
