"""The pool of worker processes grows under load, and a closed port looks closed again once the load has ended."""

import asyncio
import socket

import pytest
from support import reservations
from support.waiting import until_async

from knarr.concurrency.tasks import TaskGroup
from knarr.proxy.planning.balancer import Backend
from knarr.proxy.userspace import worker_pool

pytestmark = [pytest.mark.root, pytest.mark.slow]


def is_refused(port: int) -> bool:
    with socket.socket() as client:
        client.settimeout(30)
        try:
            client.connect(("127.0.0.1", port))
            client.recv(1)
        except ConnectionRefusedError:
            return True
        except ConnectionResetError:
            return False
    raise AssertionError("a backend has responded")


async def test_the_first_worker_refuses_clients_again_after_each_time_of_load(monkeypatch):
    monkeypatch.setattr(worker_pool.CpuMonitor, "idle", lambda _: 1.0)
    first, second, closed = (reservations.free_port() for _ in range(3))
    pool = worker_pool.Workers(lambda: None, lambda _: None, max_workers=2)
    adapt = pool._adapt
    monkeypatch.setattr(pool, "_adapt", lambda _: None)  # ignore the real load

    def open_listener(port: int) -> None:
        listener = {"id": port, "protocol": "TCP", "address": "127.0.0.1", "port": port, "guard": 0, "sources": []}
        choice = {"policy": "round-robin", "affinity_s": 0, "by_kernel": False}
        pool.open({"op": "open", **listener, **choice, "backends": [Backend("127.0.0.1", closed)]})

    async def change_load(load: float) -> None:
        pool._first.load = load
        adapt(tasks)
        await until_async(lambda: pool._others and not pool._is_changing)
        await pool.sync()

    async def refusals(port: int) -> set[bool]:
        return {await asyncio.to_thread(is_refused, port) for _ in range(40)}

    async with TaskGroup() as tasks:
        tasks.create_task(pool.run())
        try:
            await until_async(lambda: pool._first)
            open_listener(first)
            for new in (second, None):
                await change_load(1.0)
                before = (await pool._others[0].report())[str(first)]["accepted"]
                assert await refusals(first) == {False}
                assert (await pool._others[0].report())[str(first)]["accepted"] > before
                await change_load(0.0)
                if new:
                    open_listener(new)
                    await pool.sync()
                assert await refusals(first) == await refusals(second) == {True}
            assert (await pool.report())[str(first)]["accepted"] == 80
        finally:
            pool.stop(0)
            await pool.wait_drained(0)
