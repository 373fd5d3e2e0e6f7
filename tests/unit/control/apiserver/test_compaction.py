"""The first apiserver to act in each interval compacts the history up to the previous interval."""

import asyncio
from contextlib import suppress
from typing import Any
from unittest.mock import AsyncMock

import pytest
from support.clocks import run_in_virtual_time

from knarr.control.apiserver.store.compaction import KEY, run_compaction
from knarr.protos.etcd.rpc_pb2 import TxnResponse
from knarr.raftstore.client import Client, errors


async def test_history_older_than_the_last_interval_is_compacted(store: Any) -> None:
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


async def test_compaction_continues_after_its_key_is_deleted(store: Any) -> None:
    async def wait_for_version(etcd: Client, least: int) -> None:
        while not (kvs := (await etcd.range(KEY)).kvs) or kvs[0].version < least:
            if task.done():
                task.result()
            await asyncio.sleep(0.01)

    async with Client([store.url]) as etcd, asyncio.timeout(60):
        task = asyncio.create_task(run_compaction(etcd, interval_s=0.05))
        await wait_for_version(etcd, least=2)
        await etcd.delete_range(KEY)
        await wait_for_version(etcd, least=2)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


def test_the_last_interval_is_kept_and_a_round_of_another_server_is_not_repeated() -> None:
    rounds = [(10, True), (20, True), (30, False), (40, True)]
    etcd = AsyncMock()
    etcd.txn.side_effect = [
        TxnResponse(header={"revision": revision}, succeeded=is_first, responses=[{}]) for revision, is_first in rounds
    ]

    async def four_rounds() -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(run_compaction(etcd, interval_s=1), 3.5)

    run_in_virtual_time(four_rounds())
    assert [call.args[0] for call in etcd.compact.mock_calls] == [10, 30]
