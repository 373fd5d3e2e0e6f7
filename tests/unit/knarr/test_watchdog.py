"""A component reports a step that makes no progress, exits if that lasts, and can always show its stacks."""

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.waiting import until

from knarr.concurrency import progress
from knarr.ctl.local.host import health, stacks
from knarr.ctl.local.state.components import Component, Probe
from knarr.ctl.local.state.layout import Layout
from knarr.linux import procfs
from knarr.processes import liveness, watchdog
from knarr.rpc.serving import new_server, running

COMPONENT = """
import asyncio, ctypes, os, threading
from knarr.concurrency import progress
from knarr.processes import liveness, process, watchdog

async def deep_inside():
    await asyncio.Event().wait()

async def main_loop():
    task = asyncio.create_task(deep_inside())
    await asyncio.sleep(0)
    print("ready", flush=True)
    {body}

watchdog.TICK_S, liveness.LIVENESS_TIMEOUT_S = 0.1, 0.3
process.run(main_loop())
"""


class Survived(Exception):
    """The simulated time has passed, and the watchdog has found nothing."""


async def watch(ticks: int, tick_s: float = 5, cpu: float = 0, queued: float = 0, has_busy_thread: bool = False) -> str:
    """Run the watchdog on a simulated host. ``cpu`` and ``queued`` are fractions of the time."""
    now = 0.0

    async def sleep(_: float) -> None:
        nonlocal now
        now += tick_s
        if now > ticks * tick_s:
            raise Survived

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(watchdog, "asyncio", SimpleNamespace(sleep=sleep))
        patch.setattr(watchdog, "time", SimpleNamespace(monotonic=lambda: now, process_time=lambda: now * cpu))
        patch.setattr(watchdog, "until_tick", lambda period_s: period_s)
        patch.setattr(watchdog, "_queued_s", lambda: now * queued)
        patch.setattr(watchdog, "_has_busy_thread", lambda: has_busy_thread)
        try:
            return await watchdog.until_stuck()
        except Survived:
            return ""


@pytest.fixture(autouse=True)
def no_other_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(progress, "_open", {})


@contextmanager
def component(log: Path, body: str) -> Iterator[subprocess.Popen[bytes]]:
    argv = [sys.executable, "-c", COMPONENT.format(body=body)]
    with log.open("ab") as output, subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=output) as process:
        try:
            assert process.stdout.readline(), log.read_text()
            yield process
        finally:
            process.kill()


async def test_a_stalled_step_is_first_reported_and_then_stuck() -> None:
    with progress.Step("the loop"):
        assert not await watch(5) and not progress.problem()
        assert not await watch(1) and progress.problem() == "the loop has made no progress for 30 s"
        assert await watch(100) == "the loop made no progress for 90 s"
    assert not await watch(100) and not progress.problem()


async def test_a_step_that_advances_is_healthy() -> None:
    with progress.Step("the loop") as step:
        for _ in range(3):
            step.advance(next_in_s=500)
            assert not await watch(100) and not progress.problem()


@pytest.mark.parametrize("host", [{"cpu": 0.1, "queued": 0.9}, {"has_busy_thread": True}])
async def test_a_slow_step_is_reported_but_not_stuck_after_an_hour(host: dict) -> None:
    with progress.Step("the loop"):
        assert not await watch(720, **host) and progress.problem()


async def test_a_step_that_spins_is_stuck_in_the_end() -> None:
    with progress.Step("the loop"):
        assert await watch(720, cpu=1) == "the loop made no progress for 900 s"


async def test_pauses_of_the_process_do_not_count() -> None:
    with progress.Step("the loop"):
        assert not await watch(100, tick_s=120) and not progress.problem()


async def test_waiting_for_another_process_does_not_count() -> None:
    async def call() -> str:
        with progress.waiting():
            return await watch(100)

    with progress.Step("the loop"):
        await watch(17)
        assert not await asyncio.create_task(call()) and not progress.problem()
        assert await watch(100)
    with progress.Step("the elector", follows_calls=False):
        assert await call()


async def test_the_health_check_names_the_stalled_loop(tmp_path: Path) -> None:
    served = Component("controllers", (), f"unix://{tmp_path}/s", Probe.GRPC)
    async with running(new_server(), [served.address]):
        with progress.Step("the loop"):
            await watch(6)
            assert await health.check(served, Layout(tmp_path)) == (False, "the loop has made no progress for 30 s")
        assert await health.check(served, Layout(tmp_path)) == (True, "")


def test_a_stuck_component_logs_its_stacks_and_exits(tmp_path: Path) -> None:
    with component(tmp_path / "log", "with progress.Step('the loop'): await task") as process:
        assert process.wait(60) == 1
    log = (tmp_path / "log").read_text()
    assert "in deep_inside" in log and log.splitlines()[-1].startswith("error: the loop made no progress for")


@pytest.mark.slow
@pytest.mark.parametrize(
    "body", ["await task", "threading.Event().wait()", "os.read(os.pipe()[0], 1)", "while True: pass"]
)
def test_stacks_show_tasks_and_threads_even_if_the_event_loop_is_blocked(tmp_path: Path, body: str) -> None:
    with component(tmp_path / "log", body) as process:
        for _ in range(2):
            until(lambda: "while" in body or procfs.Stat(process.pid).state == "S")
            text = stacks.collect_stacks(process.pid, tmp_path / "log")
            assert text.count("in deep_inside") == 1 and "Thread MainThread" in text
        assert process.poll() is None


def test_a_silent_process_is_asked_for_its_threads_even_if_it_is_stuck_in_c(tmp_path: Path) -> None:
    deadlock = "mutex = ctypes.c_buffer(64); lock = ctypes.PyDLL(None).pthread_mutex_lock; lock(mutex); lock(mutex)"
    with component(tmp_path / "log", deadlock) as process:
        until(lambda: procfs.Stat(process.pid).state == "S")
        silence = liveness.Silence(process.pid)
        silence.effective_s = liveness.LIVENESS_TIMEOUT_S / 2
        silence.count()
        until(lambda: "in main_loop" in (tmp_path / "log").read_text())


def test_a_process_that_cannot_write_stacks_gets_no_signal() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        until(lambda: procfs.Stat(process.pid).state == "S")
        with pytest.raises(OSError, match="still starting"):
            liveness.request_stacks(process.pid)
        process.send_signal(signal.SIGSTOP)
        try:
            os.waitpid(process.pid, os.WUNTRACED)
            with pytest.raises(OSError, match="paused"):
                liveness.request_stacks(process.pid)
        finally:
            process.send_signal(signal.SIGCONT)
    assert process.returncode == 0


def test_no_signal_is_sent_if_the_kernel_does_not_list_handlers(monkeypatch: pytest.MonkeyPatch) -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        monkeypatch.setattr(procfs, "status", lambda _: {"State": "S (sleeping)", "TracerPid": "0"})  # as in gVisor
        with pytest.raises(OSError, match="does not show"):
            liveness.request_stacks(process.pid)
    assert process.returncode == 0
