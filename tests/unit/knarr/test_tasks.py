"""Tasks and threads stop cleanly, and groups of exceptions have the same form on every supported Python."""

import asyncio
import re
import threading
from pathlib import Path

import pytest
from support.waiting import run_ready_tasks, until_async

from knarr.concurrency.tasks import TaskGroup, expected_errors, in_thread
from tests.unit.test_imports import PACKAGES

TOP = Path(__file__).parents[3]


def test_expected_errors_are_found_at_any_depth() -> None:
    first, second = OSError("first"), KeyError("second")
    assert expected_errors(first, OSError) == [first]
    assert expected_errors(ExceptionGroup("", [ExceptionGroup("", [first]), second]), OSError, KeyError) == [
        first,
        second,
    ]


def test_a_programming_error_is_not_hidden_by_an_expected_one() -> None:
    group = ExceptionGroup("", [OSError(), ExceptionGroup("", [TypeError()])])
    with pytest.raises(ExceptionGroup) as raised:
        expected_errors(group, OSError)
    assert raised.value is group


async def test_a_group_that_is_shutting_down_or_has_finished_starts_nothing() -> None:
    started: list[str] = []

    async def note(when: str) -> None:
        started.append(when)

    async def start_when_canceled() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            assert tasks.create_task(note("shutting down")).cancelling()

    with pytest.raises(ExceptionGroup) as raised:
        async with TaskGroup() as tasks:
            tasks.create_task(start_when_canceled())
            await tasks.create_task(note("running"))
            raise KeyError
    assert [type(error) for error in raised.value.exceptions] == [KeyError]
    assert tasks.create_task(note("finished")).cancelling()
    assert started == ["running"]


def test_no_task_is_created_through_the_event_loop() -> None:
    """ruff bans ``asyncio.create_task``, but it cannot ban the method of the same name."""
    paths = [path for package in PACKAGES for path in (TOP / package).rglob("*.py")]
    assert [path for path in paths if re.search(r"loop(\(\))?\.create_task", path.read_text())] == []


@pytest.mark.parametrize("fails", [False, True])
async def test_a_canceled_task_waits_for_its_thread(fails: bool) -> None:
    started = threading.Event()
    may_return = threading.Event()

    def work() -> None:
        started.set()
        may_return.wait()
        if fails:
            raise OSError

    task = asyncio.create_task(in_thread(work))
    try:
        await until_async(started.is_set)
        for _ in range(3):
            task.cancel()
            await run_ready_tasks()
            assert not task.done()
    finally:
        may_return.set()
    with pytest.raises(asyncio.CancelledError):
        await task
