"""The control process opens and closes the listeners of a real worker."""

import asyncio
import socket
from copy import deepcopy

from claims import free_port

from proxy import dataplane, workers
from proxy.services import Backend, Listener


async def test_a_listener_accepts_connections_once_its_status_is_reported():
    """Whoever else asked before, and has no answer yet."""
    with socket.create_server(("127.0.0.1", 0)) as pod:
        backends = (Backend(*pod.getsockname()),)
        web = Listener("default", "web", "", "TCP", "127.0.0.1", free_port(), "ClusterIP", backends)
        async with dataplane.running(0.1, lambda address, wanted: None) as plane:
            early = asyncio.create_task(plane.status())
            await asyncio.sleep(0)  # its question is on its way
            plane.replace("default/web", [web])
            late = await plane.status()
            _, writer = await asyncio.open_connection(web.address, web.port)
            writer.close()
            assert [(each.listener, each.error) for each in late] == [(web, "")]
            assert await early == []


async def test_another_process_starts_when_the_data_plane_is_busy(monkeypatch):
    """New connections are divided, each is counted once, and session affinity holds."""
    reports, sum_up = [], workers.merge_reports
    monkeypatch.setattr(workers, "BUSY", 0.0)  # whoever accepts a connection is busy for a second
    monkeypatch.setattr(workers.CpuMonitor, "idle", lambda _: 1.0)
    monkeypatch.setattr(workers, "merge_reports", lambda each: reports.append(deepcopy(each)) or sum_up(each))
    serving = [await asyncio.start_server(answer, "127.0.0.1", 0) for _ in range(2)]
    backends = tuple(Backend(*server.sockets[0].getsockname()) for server in serving)
    web, kept = (
        Listener("default", name, "", "TCP", "127.0.0.1", free_port(), "ClusterIP", backends, affinity_s=affinity_s)
        for name, affinity_s in (("web", 0), ("kept", 60))
    )
    async with dataplane.running(0.1, lambda address, wanted: None, processes=2) as plane:
        plane.replace("default/web", [web])
        plane.replace("default/kept", [kept])
        await plane.status()
        asked = 0
        async with asyncio.timeout(20):
            while len(reports[-1]) < 2:
                asked += await ask(web, 10)
                await plane.status()
        asked += await ask(web, 100)
        await ask(kept, 20)
        found = {each.listener.service: each for each in await plane.status()}
        assert not [each.error for each in found.values() if each.error]
        shares = [sum(each["accepted"] for each in report.values()) for report in reports[-1]]
        assert min(shares) > 20
        assert sum(shares) == asked + 20
        assert (found["web"].accepted, found["kept"].accepted) == (asked, 20)
        assert sum(each.total for each in found["web"].backends) == asked
        assert sorted(each.total for each in found["kept"].backends) == [0, 20]
    for server in serving:
        server.close()


async def answer(_, writer):
    writer.write(b"hello")
    writer.close()


async def ask(listener, count):
    for _ in range(count):
        reader, writer = await asyncio.open_connection(listener.address, listener.port)
        assert await reader.read() == b"hello"
        writer.close()
    return count
