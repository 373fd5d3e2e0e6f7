"""History is compacted by whoever comes first, one turn behind."""

import asyncio
from typing import Any

import pytest

from control.apiserver.store.compaction import KEY, run_compaction
from raftstore.client import Client, errors


async def test_history_older_than_the_last_turn_goes(store: Any) -> None:
    async with Client([store.url]) as etcd:
        for index in range(10):
            await etcd.put(b"/registry/x", str(index).encode())
        first = (await etcd.range(b"/registry/x", revision=0)).header.revision
        tasks = [asyncio.create_task(run_compaction(etcd, interval_s=0.05)) for _ in range(2)]
        async with asyncio.timeout(60):
            with pytest.raises(errors.Compacted):
                while True:
                    await etcd.put(b"/registry/x", b"y")
                    await etcd.range(b"/registry/x", revision=first)
        assert (await etcd.range(b"/registry/x")).kvs[0].value == b"y"
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def test_a_store_that_lost_the_key_is_compacted_on(store: Any) -> None:
    async def version(etcd: Client, least: int) -> None:
        while not (kvs := (await etcd.range(KEY)).kvs) or kvs[0].version < least:
            if compacting.done():
                compacting.result()
            await asyncio.sleep(0.01)

    async with Client([store.url]) as etcd, asyncio.timeout(60):
        compacting = asyncio.create_task(run_compaction(etcd, interval_s=0.05))
        await version(etcd, least=2)
        await etcd.delete_range(KEY)
        await version(etcd, least=2)
        compacting.cancel()
        await asyncio.gather(compacting, return_exceptions=True)
