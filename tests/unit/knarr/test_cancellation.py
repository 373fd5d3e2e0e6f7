"""Task owners never lose a cancellation, never leave a task behind, and never wait forever."""

import asyncio
import random
import subprocess
import sys
from contextlib import suppress
from unittest import mock

import pytest
from support.clocks import run_in_virtual_time

from knarr.concurrency import cancellation
from knarr.concurrency.cancellation import keep_cancellation, when_stuck
from knarr.concurrency.tasks import TaskGroup, TaskSet, background, cancel_and_wait, gather, outcomes, race, shielded
from knarr.rpc.http2.server import Server


async def fail_after(seconds):
    await asyncio.sleep(seconds)
    raise OSError("failed")


async def ignore_one_cancellation():
    with suppress(asyncio.CancelledError):
        await asyncio.Event().wait()
    await asyncio.Event().wait()


async def random_work(rng, depth):
    """Run a random tree of owners. Its leaves finish or fail at a few instants, so that many events coincide."""
    if not depth:
        try:
            return await rng.choice([asyncio.sleep, asyncio.sleep, fail_after])(rng.randrange(3))
        finally:
            if rng.random() < 0.3:
                await rng.choice([asyncio.sleep, fail_after])(rng.randrange(2))
    children = [random_work(rng, rng.randrange(depth)) for _ in range(rng.randint(1, 3))]
    match rng.choice(["gather", "race", "outcomes", "background", "shielded"]):
        case "gather":
            await gather(children)
        case "race":
            await race(*children)
        case "outcomes":
            await outcomes(children)
        case "background":
            async with background(*children):
                await random_work(rng, depth - 1)
        case "shielded":
            await shielded(gather(children))


@pytest.mark.slow
def test_a_retry_loop_around_any_tree_of_owners_ends_when_it_is_canceled():
    async def retry(rng):
        for _ in range(200):
            with suppress(OSError):
                await random_work(rng, 3)
            assert not asyncio.current_task().cancelling()

    async def scenario():
        for seed in range(500):
            rng = random.Random(seed)
            task = asyncio.create_task(retry(rng))
            for _ in range(rng.randint(1, 3)):
                await asyncio.sleep(rng.randrange(4))
                for _ in range(rng.randrange(8)):
                    await asyncio.sleep(0)
                task.cancel()
            await asyncio.wait([task])
            assert task.cancelled(), (seed, task.exception())
            assert asyncio.all_tasks() == {asyncio.current_task()}, seed

    run_in_virtual_time(scenario())


def test_shielded_work_finishes_before_a_caller_that_is_canceled_repeatedly():
    async def scenario():
        task = asyncio.create_task(shielded(asyncio.sleep(10)))
        for _ in range(3):
            await asyncio.sleep(1)
            task.cancel()
        await asyncio.wait([task])
        return task.cancelled(), asyncio.get_running_loop().time()

    assert run_in_virtual_time(scenario()) == (True, 10)


def stuck_at(work):
    """Run a coroutine, and return the times at which it was reported as stuck."""
    times = []
    with when_stuck(lambda: times.append(asyncio.get_running_loop().time())):
        run_in_virtual_time(work)
    return times


def test_a_group_reports_the_stack_of_a_task_that_survives_the_failure_of_another(caplog):
    async def outer():
        await ignore_one_cancellation()

    async def scenario():
        with pytest.raises(ExceptionGroup):
            async with TaskGroup() as tasks:
                tasks.create_task(outer(), name="stubborn")
                tasks.create_task(fail_after(1))

    assert stuck_at(scenario()) == [1 + cancellation.DEADLINE_S]
    assert "Task stubborn (canceled)" in caplog.text
    assert "in ignore_one_cancellation" in caplog.text


@pytest.mark.parametrize(("step_s", "is_stuck"), [(300, False), (1000, True)])
def test_a_step_that_cannot_be_interrupted_has_a_longer_deadline(step_s, is_stuck):
    async def unpack():
        try:
            await shielded(asyncio.sleep(step_s))
        finally:
            await asyncio.sleep(5)

    async def scenario():
        async with background(unpack()):
            await asyncio.sleep(1)

    assert bool(stuck_at(scenario())) == is_stuck


@pytest.mark.parametrize(("step_s", "is_stuck"), [(300, False), (1000, True)])
def test_a_protected_cleanup_that_starts_after_the_cancellation_has_the_longer_deadline(step_s, is_stuck):
    async def build():
        try:
            await asyncio.Event().wait()
        finally:
            await shielded(asyncio.sleep(step_s))

    assert bool(stuck_at(race(build(), asyncio.sleep(1)))) == is_stuck


def test_a_step_whose_caller_was_not_canceled_does_not_extend_the_deadline():
    work = gather([shielded(asyncio.sleep(300)), race(ignore_one_cancellation(), asyncio.sleep(1))])
    assert stuck_at(work) == [1 + cancellation.DEADLINE_S]


def test_the_failure_of_a_step_whose_caller_was_canceled_is_logged_once(caplog):
    with caplog.at_level("INFO"):
        run_in_virtual_time(race(shielded(fail_after(2)), asyncio.sleep(1)))
    assert [record.cause for record in caplog.records] == ["OSError('failed')"]


def test_a_pause_of_the_process_does_not_count_towards_the_deadline():
    async def clean_up_slowly():
        try:
            await asyncio.Event().wait()
        finally:
            asyncio.get_running_loop()._clock.now += 120
            await asyncio.sleep(2)

    async def scenario():
        task = asyncio.create_task(clean_up_slowly())
        await asyncio.sleep(1)
        await cancel_and_wait(task)

    assert stuck_at(scenario()) == []


def test_a_server_that_a_canceled_task_stops_closes_the_connections_that_outlast_the_grace_period():
    connection = mock.Mock()

    async def serve():
        server = Server(1024, 60, 60)
        server.connections.add(connection)
        try:
            await asyncio.Event().wait()
        finally:
            await server.stop(5)

    run_in_virtual_time(race(serve(), asyncio.sleep(1)))
    assert [name for name, *_ in connection.method_calls] == ["drain", "cancel_calls", "close"]


STUCK_SERVICE = """
import asyncio, contextlib
from knarr.concurrency import cancellation, tasks
from knarr.processes import process

async def immortal():
    while True:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(1)

cancellation.DEADLINE_S = 1
process.run(tasks.race(immortal(), asyncio.sleep(0)))
"""


def test_a_component_with_a_stuck_task_logs_its_stack_and_exits():
    result = subprocess.run([sys.executable, "-c", STUCK_SERVICE], capture_output=True, text=True, timeout=100)
    assert result.returncode == 1
    assert "in immortal" in result.stderr


async def test_a_set_reports_only_the_errors_that_no_caller_reads():
    errors = []
    async with TaskSet(errors.append) as tasks:
        started = tasks.start(fail_after(0))
        submitted = tasks.submit(fail_after(0))
        await tasks.wait()
    assert errors == [started.exception()]
    assert isinstance(submitted.exception(), OSError)


async def test_a_timeout_inside_an_attempt_is_not_taken_for_a_cancellation():
    with pytest.raises(TimeoutError), keep_cancellation():
        async with asyncio.timeout(0):
            await asyncio.Event().wait()


@pytest.mark.parametrize("turns", range(6))
async def test_the_error_of_work_that_outlives_its_caller_is_seen_exactly_once(turns):
    errors = []
    async with TaskSet(errors.append) as tasks:
        caller = asyncio.create_task(tasks.run(fail_after(0)))
        for _ in range(turns + 1):
            await asyncio.sleep(0)
        was_canceled = caller.cancel()
        await asyncio.wait([caller])
        await tasks.wait()
    assert caller.cancelled() == was_canceled
    assert [*map(str, errors if was_canceled else [*errors, caller.exception()])] == ["failed"]
