"""The connection between the engine and the runtime outlasts a stall of either side."""

import asyncio
import socket
from pathlib import Path

from support.clocks import stopped_clock
from support.waiting import run_ready_tasks, until_async

from knarr.concurrency.tasks import TaskSet
from knarr.cri_runtime.engine.runtime import Runtime
from knarr.ctl.supervisor.probe import HTTP2
from knarr.rpc.serving import new_server, running


async def pass_two_minutes() -> None:
    with stopped_clock() as advance:
        for _ in range(24):
            await run_ready_tasks()
            advance(5)


async def test_the_engine_waits_for_a_stalled_runtime(tmp_path: Path) -> None:
    loop = asyncio.get_running_loop()
    runtime = Runtime(f"unix://{tmp_path}/s")
    with socket.create_server(str(tmp_path / "s"), family=socket.AF_UNIX) as listener:
        listener.setblocking(False)
        async with TaskSet() as tasks:
            call = tasks.submit(runtime.connect())
            connection, _ = await loop.sock_accept(listener)
            with connection:
                connection.send(HTTP2[-9:])  # the SETTINGS frame
                await pass_two_minutes()
                is_waiting = not call.done()
                await runtime.aclose()
    assert is_waiting


async def test_the_runtime_waits_for_a_stalled_engine(tmp_path: Path) -> None:
    server = new_server()
    async with running(server, [f"unix://{tmp_path}/s"]):
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(tmp_path / "s"))
            client.send(HTTP2)
            await until_async(lambda: server.connections)
            await pass_two_minutes()
            assert server.connections
