"""An error that no caller receives is logged, and only a bug is logged with a traceback."""

import asyncio
from contextlib import suppress

import pytest
from support.waiting import run_ready_tasks

from knarr.concurrency.cancellation import keep_cancellation
from knarr.concurrency.tasks import TaskSet, background, both, outcomes, race, run_all, shielded
from knarr.control.api.errors import NotFound
from knarr.ctl.lib.errors import CtlError
from knarr.raftstore.errors import InvariantBroken


@pytest.fixture(params=[TypeError, InvariantBroken, ConnectionResetError, CtlError, NotFound])
def lost(request, caplog):
    """An error that the test must cause to be logged exactly once."""
    caplog.set_level("INFO", "knarr")
    error = request.param("second")
    yield error
    [record] = [record for record in caplog.get_records("call") if record.name.startswith("knarr")]
    if request.param in (TypeError, InvariantBroken):
        assert (record.levelname, record.exc_info[1]) == ("ERROR", error)
    else:
        assert (record.levelname, record.exc_info, record.cause) == ("INFO", None, repr(error))


async def fail(error):
    raise error


async def fail_in_cleanup(error):
    try:
        await asyncio.Event().wait()
    finally:
        raise error


async def in_background(*work):
    async with background(*work):
        await asyncio.Event().wait()


@pytest.mark.parametrize("owner", [both, race, run_all, in_background])
async def test_the_first_error_is_raised_and_the_second_is_logged(owner, lost):
    with pytest.raises(KeyError):
        await owner(fail(KeyError("first")), fail(lost))


async def test_the_loser_of_a_race_fails_in_its_cleanup(lost):
    assert await race(fail_in_cleanup(lost), asyncio.sleep(0, "won")) == "won"


@pytest.mark.parametrize("owner", [race, run_all, in_background])
async def test_a_cancellation_hides_no_error(owner, lost):
    task = asyncio.create_task(owner(fail_in_cleanup(lost)))
    await run_ready_tasks()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


@pytest.mark.parametrize("lost", [TypeError, OSError], indirect=True)
async def test_a_restored_cancellation_hides_no_error(lost):
    async def attempt():
        with keep_cancellation():
            asyncio.current_task().cancel()
            await fail_in_cleanup(lost)

    with pytest.raises(asyncio.CancelledError):
        await asyncio.create_task(attempt())


async def test_a_shielded_step_fails_after_its_caller_was_canceled(lost):
    async def step():
        task.cancel()
        raise lost

    task = asyncio.create_task(shielded(step()))
    with pytest.raises(asyncio.CancelledError):
        await task
    await run_ready_tasks()


async def test_a_submitted_task_fails_while_its_set_is_closed(lost):
    tasks = TaskSet()
    tasks.submit(fail_in_cleanup(lost))
    await run_ready_tasks()
    await tasks.close()


async def test_an_error_that_the_caller_receives_is_not_logged(caplog):
    error = TypeError()
    assert await outcomes([fail(error)]) == [error]
    async with TaskSet() as tasks:
        with suppress(TypeError):
            await tasks.run(run_all(fail(error), fail(error)))
    assert "a task failed" not in caplog.text
