"""Long computations move off the event loop, and stop at their deadline or when their caller is canceled."""

import asyncio
import threading
import time

import pytest
from support import offload_rule
from support.clocks import stopped_clock

from knarr.concurrency import offload
from knarr.concurrency.cpu_budget import BYTES_IN_LOOP, check_budget, leave_loop
from knarr.concurrency.tasks import cancel_and_wait
from knarr.protos.k8s.meta_v1_pb2 import ObjectMeta


def spin(seconds: float) -> threading.Thread:
    """Consume CPU time, and return the thread in which the function finished."""
    start = time.thread_time()
    while time.thread_time() - start < seconds:
        check_budget()
    return threading.current_thread()


async def test_a_short_function_stays_in_the_loop_and_a_long_one_does_not() -> None:
    assert await offload.compute(threading.current_thread) is threading.main_thread()
    assert await offload.compute(spin, 0.2) is not threading.main_thread()


async def test_an_error_in_the_thread_reaches_the_caller() -> None:
    def fail() -> None:
        leave_loop()
        raise TimeoutError("its own")

    offload.limit()
    with pytest.raises(TimeoutError, match="its own"):
        await offload.compute(fail)


async def test_an_interrupted_edit_is_applied_once() -> None:
    def change(meta: ObjectMeta) -> None:
        meta.finalizers.append("a")
        leave_loop()

    meta = ObjectMeta()
    await offload.edit(meta, change)
    assert meta.finalizers == ["a"]


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_the_thread_stops_at_the_deadline_or_on_cancellation(is_cancelled: bool) -> None:
    threads: list[threading.Thread] = []
    started = threading.Event()

    def endless() -> None:
        leave_loop()
        threads.append(threading.current_thread())
        started.set()
        spin(60)

    offload.limit()
    with stopped_clock() as advance:
        task = asyncio.create_task(offload.compute(endless))
        await asyncio.to_thread(started.wait, 30)
        if is_cancelled:
            task.cancel()
        else:
            advance(offload.DEADLINE_S + 1)
        with pytest.raises(asyncio.CancelledError if is_cancelled else offload.TooLong):
            await task
    threads[0].join(30)
    assert not threads[0].is_alive()


async def test_the_servers_own_work_has_no_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(offload, "DEADLINE_S", 0.001)
    await offload.compute(spin, 0.05)


async def test_code_that_does_not_check_its_budget_is_never_interrupted() -> None:
    """For example, cryptography's ``is_signature_valid`` would return False after any exception."""
    steps = []

    def verify() -> None:
        steps.append("began")
        end_s = time.thread_time() + 5 * offload.LOOP_CPU_S
        while time.thread_time() < end_s:
            pass
        steps.append("ended")

    await offload.compute(verify)
    assert steps == ["began", "ended"]


@pytest.mark.parametrize("wrap", [str, str.encode, list, lambda s: {"a": [{s: 1}]}, lambda s: ObjectMeta(name=s)])
async def test_a_large_argument_goes_straight_to_a_thread(wrap) -> None:
    threads = []
    for size in (100, BYTES_IN_LOOP + 1):
        await offload.compute(lambda _: threads.append(threading.current_thread()), wrap("x" * size))
    assert [thread is threading.main_thread() for thread in threads] == [True, False]


async def test_an_abandoned_thread_finishes_its_step_and_counts_until_then(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(offload, "THREADS", 1)
    started = threading.Event()
    released = threading.Event()
    finished = []

    def step(name: str) -> None:
        leave_loop()
        started.set()
        released.wait(30)
        finished.append(name)

    offload.limit()
    first = asyncio.create_task(offload.compute(step, "first"))
    await asyncio.to_thread(started.wait, 30)
    await cancel_and_wait(first)
    assert offload._loop_state().threads.locked()
    released.set()
    await offload.compute(step, "second")
    assert finished == ["first", "second"]


async def test_the_tests_notice_a_function_that_cannot_run_again() -> None:
    metadata = ObjectMeta()
    found = []
    with offload_rule.enforced() as violations:
        await offload.edit(metadata, lambda copy: copy.finalizers.append("a"))
        assert violations == [] and metadata.finalizers == ["a"]
        await offload.compute(setattr, metadata, "name", "b")
        await offload.compute(lambda: found.append(1))
    assert [text.partition(" ")[2] for text in violations] == ["changes its ObjectMeta", "changes its list"]
