"""A controller that misbehaves on one object starves neither other controllers nor its own other keys."""

import asyncio
import itertools
import subprocess
import sys
import time
from collections.abc import Callable
from types import SimpleNamespace

import pytest

from knarr.control.client import Client, WorkQueue, watchdog
from knarr.control.client.rate_limiter import CREDIT_S, VISIT_S, KeyRateLimiter
from knarr.control.client.shared_informer import SharedInformer
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s import core_v1_pb2 as core


def requeue_forever(controller: Controller) -> None:
    controller.queue.add("odd")
    controller.queue.add("odd too")


def spin_forever(controller: Controller) -> None:
    while True:
        pass


def fail(controller: Controller) -> None:
    raise RuntimeError("nobody thought of this")


class Misbehaving(Controller):
    """Calls ``what`` for every key except "good"."""

    name = "odd"

    def __init__(self, env: Environment, what: Callable[[Controller], None]) -> None:
        super().__init__(env)
        self.what = what
        self.calls = 0
        self.reached = asyncio.Event()

    async def sync(self, key: str) -> None:
        self.calls += 1
        if key == "good":
            self.reached.set()
        else:
            self.what(self)


@pytest.mark.parametrize("what", [requeue_forever, spin_forever, fail])
async def test_a_misbehaving_sync_does_not_starve_other_keys_or_controllers(
    what: Callable[[Controller], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watchdog, "STEP_CPU_S", 0.05)
    async with Client("127.0.0.1:1") as unused_client, asyncio.timeout(60):
        env = Environment(unused_client)
        odd = Misbehaving(env, what)
        fine = Misbehaving(env, what)
        for key in ("odd", "odd too", "good"):
            odd.queue.add(key)
        running = [asyncio.create_task(controller.run()) for controller in (odd, fine)]
        await odd.reached.wait()
        for _ in range(20):
            fine.reached.clear()
            fine.queue.add("good")
            await fine.reached.wait()
        assert not any(task.done() for task in running)
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)


async def test_a_failing_or_endless_handler_does_not_block_other_handlers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watchdog, "STEP_CPU_S", 0.05)
    received: list[str] = []

    def endless(old: core.Pod | None, new: core.Pod | None) -> None:
        while True:
            pass

    def broken(old: core.Pod | None, new: core.Pod | None) -> None:
        raise KeyError("x")

    async with Client("127.0.0.1:1") as unused_client:
        informer = SharedInformer(unused_client, core.Pod)
        for handler in (endless, broken, lambda old, new: received.append(new.metadata.name)):
            informer.add_handler(handler)
        informer._put(core.Pod(metadata={"name": "p", "resourceVersion": "1"}))
    assert received == ["p"]


async def test_steps_pass_on_what_is_awaited_raised_and_returned(monkeypatch: pytest.MonkeyPatch) -> None:
    ticks = itertools.count()

    async def work() -> str:
        try:
            async with asyncio.timeout(0.01):
                await asyncio.sleep(30)
        except TimeoutError:
            await asyncio.sleep(0)
        return "done"

    monkeypatch.setattr(watchdog, "time", SimpleNamespace(**{**vars(time), "perf_counter": lambda: next(ticks)}))
    steps = watchdog.Steps(work())
    assert await steps == "done" and steps.held_s == 3  # one tick for each step, and none for the waits
    sleeper = asyncio.create_task(_sleep())
    await asyncio.sleep(0)
    sleeper.cancel()
    with pytest.raises(asyncio.CancelledError):
        await sleeper


async def _sleep() -> None:
    await watchdog.Steps(asyncio.sleep(30))


def test_a_nested_turn_keeps_the_limit_of_the_outer_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watchdog, "STEP_CPU_S", 0.05)
    with pytest.raises(watchdog.EventLoopBlocked), watchdog.CpuTimeLimit():
        with watchdog.CpuTimeLimit():
            pass
        while True:
            pass


async def test_a_key_that_is_always_requeued_is_rate_limited() -> None:
    queue = WorkQueue()
    start = time.monotonic()
    queue.add("a")
    for _ in range(round((CREDIT_S + 0.5) / VISIT_S)):
        key = await queue.get()
        queue.add(key)
        queue.done(key)
    assert time.monotonic() - start > 0.25  # only a lower bound holds on a busy host


def test_the_rate_limiter_charges_work_and_forgets_old_keys() -> None:
    pace = KeyRateLimiter()
    pace.charge_work("slow", 2.0, now=100.0)
    assert pace.wait_s("slow", 100.0) == 2.0 * 5 - CREDIT_S and pace.wait_s("slow", 106.0) == 0
    assert pace.wait_s("other", 100.0) == 0
    for number in range(5000):
        pace.charge_visit(str(number), 200.0 + number)
    assert len(pace._spent_until) < 2500


def test_the_timer_does_not_outlive_the_program() -> None:
    program = """
from knarr.control.client import watchdog

class Last:
    def __del__(self):
        sum(range(10_000_000))

last = Last()
watchdog.STEP_CPU_S = 0.004
with watchdog.CpuTimeLimit():
    pass
"""
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0
