"""The runtime replaces an engine that hangs, and leaves none behind."""

import os
import signal
import socket
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.waiting import run_ready_tasks, until_async

from knarr.concurrency.tasks import background
from knarr.cri_runtime.pod import engine_activation, engine_pipe
from knarr.cri_runtime.pod.engine_record import EngineRecord, read_engine_record
from knarr.cri_runtime.pod.events import Events
from knarr.installation.packages import python_command
from knarr.linux import procfs
from knarr.processes import liveness

ENGINE = """
import os, select, sys
while select.select([0], [], []):
    with open(sys.argv[1], "ab") as seen:
        seen.write(os.read(0, 99))
"""


@pytest.fixture(autouse=True)
def short_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(engine_pipe, "PROBE_INTERVAL_S", 0.02)
    monkeypatch.setattr(liveness, "CHECK_INTERVAL_S", 0.02)
    monkeypatch.setattr(liveness, "LIVENESS_TIMEOUT_S", 0.5)
    monkeypatch.setattr(engine_activation, "STOP_GRACE_S", 0.01)


def arguments(state: Path) -> tuple[str, ...]:
    return ("-c", ENGINE, str(state / "seen"))


@asynccontextmanager
async def activated(state: Path, engine: tuple[str, ...]) -> AsyncIterator[None]:
    runtime = SimpleNamespace(state=state, sandboxes={}, events=Events())
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()):
        async with background(engine_activation.EngineActivator(runtime, engine, [listener]).serve()):
            yield


async def answered(state: Path, probes: int) -> EngineRecord:
    await until_async(lambda: (state / "seen").read_text().count("?") >= probes, retry_on=FileNotFoundError)
    return read_engine_record(state)


async def test_only_an_engine_that_hangs_is_replaced(tmp_path: Path) -> None:
    async with activated(tmp_path, arguments(tmp_path)):
        first = await answered(tmp_path, probes=40)
        assert first.is_running() and not first.restarts
        os.kill(first.pid, signal.SIGSTOP)
        await until_async(lambda: read_engine_record(tmp_path).pid != first.pid)
        second = read_engine_record(tmp_path)
        assert second.is_running() and not first.is_running()
        assert second.restarts == 1 and second.reason.startswith("did not respond for ")


async def test_a_hung_engine_does_not_outlive_its_runtime(tmp_path: Path) -> None:
    async with activated(tmp_path, arguments(tmp_path)):
        record = await answered(tmp_path, probes=1)
        os.kill(record.pid, signal.SIGSTOP)
        await until_async(lambda: procfs.Stat(record.pid).state == "T")
    assert not record.is_running()


@pytest.mark.parametrize("difference", ["", "command", "start time"])
async def test_only_the_engine_of_a_killed_runtime_is_killed(tmp_path: Path, difference: str) -> None:
    argv = ["cat"] if difference == "command" else python_command(arguments(tmp_path))
    with subprocess.Popen(argv, stdin=subprocess.PIPE) as orphan:  # noqa: ASYNC220
        try:
            await until_async(lambda: procfs.command_line(orphan.pid) == argv)
            EngineRecord(orphan.pid, procfs.Stat(orphan.pid).started_ticks + (difference == "start time")).write(
                tmp_path
            )
            async with activated(tmp_path, arguments(tmp_path)):
                await answered(tmp_path, probes=5)
        finally:
            orphan.terminate()
    assert orphan.returncode == (-signal.SIGTERM if difference else -signal.SIGKILL)


async def test_an_engine_that_keeps_failing_is_recorded(tmp_path: Path) -> None:
    async with activated(tmp_path, ("-c", "raise SystemExit(3)")):
        await until_async(lambda: read_engine_record(tmp_path).starts_at)
        assert read_engine_record(tmp_path).reason == "exited with code 3"


async def test_an_unread_probe_does_not_start_the_next_engine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(engine_pipe, "PROBE_INTERVAL_S", 0)
    monkeypatch.setattr(liveness, "CHECK_INTERVAL_S", 600)
    monkeypatch.setattr(liveness, "LIVENESS_TIMEOUT_S", 600)
    pipe = engine_pipe.EnginePipe()
    async with background(pipe.until_hung(os.getpid())):
        await run_ready_tasks()
    assert not pipe.has_work()
    pipe.announce_work()
    assert pipe.has_work() and os.read(pipe.stdin, 99) == b"\n"
