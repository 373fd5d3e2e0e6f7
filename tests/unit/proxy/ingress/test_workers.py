"""How many processes serve ingresses."""

import asyncio
import socket
from pathlib import Path

import pytest
from support.reservations import free_port
from support.routing import http_plan
from support.waiting import until_async

from knarr.proxy.ingress.workers import Workers
from knarr.proxy.userspace.worker_pool import CpuMonitor


async def backend_of(port: int) -> bytes:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
    response = await reader.read()
    writer.close()
    return response


async def listeners(port: int, count: int) -> None:
    """Wait until ``count`` sockets listen on the port."""
    entry = f"0100007F:{port:04X} 00000000:0000 0A"
    await until_async(lambda: Path("/proc/net/tcp").read_text().count(entry) == count, f"{count} listeners")


@pytest.mark.slow
async def test_more_processes_start_under_load_and_exit_when_idle(monkeypatch: pytest.MonkeyPatch) -> None:
    idle = 0.1
    monkeypatch.setattr(CpuMonitor, "idle", lambda _: idle)
    port = free_port()
    woken = asyncio.Event()
    plan = http_plan(port, [])
    target = plan["targets"]["web"]
    workers = Workers(lambda address: None, woken.set, max_workers=2)
    try:
        workers.send_plan(plan)
        await listeners(port, 1)
        workers.on_line(workers.all[0], "load 0.9")
        assert woken.is_set()
        workers.send_plan(plan)
        assert len(workers.all) == 1  # clients and backends need the other CPU
        idle = 1.0
        workers.on_line(workers.all[0], "load 0.9")
        workers.send_plan(plan)
        await listeners(port, 2)
        assert all([b" 503 " in await backend_of(port) for _ in range(10)])
        for worker in workers.all:
            workers.on_line(worker, "load 0.95")
        workers.send_plan(plan)
        assert len(workers.all) == 2  # there is no third CPU
        for worker in workers.all:
            workers.on_line(worker, "load 0.01")
        workers.send_plan(plan)
        await listeners(port, 1)
        assert b" 503 " in await backend_of(port)
        target["affinity_s"] = 60  # the second would not know the clients of the first
        workers.on_line(workers.all[0], "load 0.9")
        workers.send_plan(plan)
        assert len(workers.all) == 1
    finally:
        assert await workers.leave() == 0
    with socket.socket() as probe:
        assert probe.connect_ex(("127.0.0.1", port))


async def test_a_process_can_be_stopped_before_its_channel_is_open() -> None:
    assert await Workers(lambda address: None, lambda: None).leave() == 0
