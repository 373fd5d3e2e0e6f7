"""Tasks and threads stop cleanly, and groups of exceptions have the same form on every supported Python."""

import ast
import asyncio
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.waiting import run_ready_tasks, until_async

from knarr.concurrency.tasks import expected_errors, in_thread, start_task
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


def test_no_handler_of_a_group_raises() -> None:
    """Python before 3.11.4 wraps an exception that is raised in ``except*`` in a group, which callers do not catch."""
    sources = {path: path.read_text() for package in PACKAGES for path in (TOP / package).rglob("*.py")}
    raising = [
        f"{path}:{node.lineno}"
        for path, text in sources.items()
        if "except*" in text
        for statement in ast.walk(ast.parse(text))
        if isinstance(statement, ast.TryStar)
        for handler in statement.handlers
        for node in ast.walk(handler)
        if isinstance(node, ast.Raise)
    ]
    assert raising == []


async def test_a_group_that_is_shutting_down_or_has_finished_starts_nothing() -> None:
    started: list[str] = []

    async def note(when: str) -> None:
        started.append(when)

    async def start_when_canceled() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            assert start_task(tasks, note("shutting down")).cancelled()

    with pytest.raises(ExceptionGroup) as raised:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(start_when_canceled())
            await start_task(tasks, note("running"))
            raise KeyError
    assert [type(error) for error in raised.value.exceptions] == [KeyError]
    assert start_task(tasks, note("finished")).cancelled()
    assert started == ["running"]


def _unguarded_starts(node: ast.AST, own_groups: frozenset[str] = frozenset()) -> Iterator[int]:
    """The lines that use a group's ``create_task`` outside the block that has entered the group."""
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda):
        own_groups = frozenset()
    elif isinstance(node, ast.AsyncWith):
        own_groups |= {ast.unparse(item.optional_vars) for item in node.items if item.optional_vars}
    elif isinstance(node, ast.Attribute) and node.attr == "create_task":
        owner = ast.unparse(node.value)
        if owner not in own_groups and not owner.endswith(("asyncio", "loop", "loop()")):
            yield node.lineno
    for child in ast.iter_child_nodes(node):
        yield from _unguarded_starts(child, own_groups)


def test_code_outside_the_block_of_a_group_uses_start_task() -> None:
    unguarded = [
        f"{path}:{line}"
        for package in PACKAGES
        for path in (TOP / package).rglob("*.py")
        if "create_task" in (text := path.read_text()) and path != TOP / "knarr/concurrency/tasks.py"
        for line in _unguarded_starts(ast.parse(text))
    ]
    assert unguarded == []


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
