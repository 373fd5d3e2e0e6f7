"""The control process opens and closes the listeners of a real worker."""

import asyncio
import socket
from copy import deepcopy

import pytest
from support.reservations import free_port

from knarr.proxy.planning.services import Backend, Listener
from knarr.proxy.userspace import dataplane, worker_pool


async def test_a_listener_accepts_connections_once_its_status_is_reported():
    """This holds even if an earlier status request is still pending."""
    with socket.create_server(("127.0.0.1", 0)) as pod:
        backends = (Backend(*pod.getsockname()),)
        web = Listener("default", "web", "", "TCP", "127.0.0.1", free_port(), "ClusterIP", backends)
        async with dataplane.running(0.1, lambda address, is_needed: None) as plane:
            early = asyncio.create_task(plane.status())
            await asyncio.sleep(0)  # the request is in flight
            plane.replace("default/web", [web])
            late = await plane.status()
            _, writer = await asyncio.open_connection(web.address, web.port)
            writer.close()
            assert [(status.listener, status.error) for status in late] == [(web, "")]
            assert await early == []


@pytest.mark.slow
async def test_another_process_starts_when_the_data_plane_is_busy(monkeypatch):
    """New connections are divided, each is counted once, and session affinity holds."""
    reports = []
    merge = worker_pool.merge_reports
    monkeypatch.setattr(worker_pool, "BUSY", 0.0)  # a process that accepts a connection is busy for a second
    monkeypatch.setattr(worker_pool.CpuMonitor, "idle", lambda _: 1.0)
    monkeypatch.setattr(worker_pool, "merge_reports", lambda batch: reports.append(deepcopy(batch)) or merge(batch))
    serving = [await asyncio.start_server(greet, "127.0.0.1", 0) for _ in range(2)]
    backends = tuple(Backend(*server.sockets[0].getsockname()) for server in serving)
    web, sticky = (
        Listener("default", name, "", "TCP", "127.0.0.1", free_port(), "ClusterIP", backends, affinity_s=affinity_s)
        for name, affinity_s in (("web", 0), ("kept", 60))
    )
    async with dataplane.running(0.1, lambda address, is_needed: None, processes=2) as plane:
        plane.replace("default/web", [web])
        plane.replace("default/kept", [sticky])
        await plane.status()
        connections = 0
        async with asyncio.timeout(60):
            while len(reports[-1]) < 2:
                connections += await connect(web, 10)
                await plane.status()
        connections += await connect(web, 100)
        await connect(sticky, 20)
        statuses = {status.listener.service: status for status in await plane.status()}
        assert not [status.error for status in statuses.values() if status.error]
        shares = [sum(counters["accepted"] for counters in report.values()) for report in reports[-1]]
        assert min(shares) > 20
        assert sum(shares) == connections + 20
        assert (statuses["web"].accepted, statuses["kept"].accepted) == (connections, 20)
        assert sum(backend.total for backend in statuses["web"].backends) == connections
        assert sorted(backend.total for backend in statuses["kept"].backends) == [0, 20]
    for server in serving:
        server.close()


async def greet(_, writer):
    writer.write(b"hello")
    writer.close()


async def connect(listener, count):
    for _ in range(count):
        reader, writer = await asyncio.open_connection(listener.address, listener.port)
        assert await reader.read() == b"hello"
        writer.close()
    return count
