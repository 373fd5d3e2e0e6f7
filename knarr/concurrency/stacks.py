"""Shows where the tasks and threads of this process are waiting."""

import asyncio
import sys
import threading
import traceback
from collections.abc import Iterable, Iterator
from types import FrameType
from typing import Any


def format_tasks(tasks: Iterable[asyncio.Task[Any]]) -> str:
    """Return the name and the stack of each task. The text contains no values of variables, and so no secrets."""
    sections = []
    for task in sorted(tasks, key=asyncio.Task.get_name):
        state = " (canceled)" if task.cancelling() else ""
        stack = traceback.StackSummary.extract((frame, frame.f_lineno) for frame in _frames(task))
        sections.append(f"Task {task.get_name()}{state}:\n{''.join(stack.format())}")
    return "".join(sections)


def format_threads() -> str:
    """Return the name and the stack of each thread."""
    names = {thread.ident: thread.name for thread in threading.enumerate()}
    return "".join(
        f"Thread {names.get(ident, ident)}:\n{''.join(traceback.format_stack(frame))}"
        for ident, frame in sys._current_frames().items()
    )


def _frames(task: asyncio.Task[Any]) -> Iterator[FrameType]:
    """Follow the chain of awaits, because ``Task.get_stack`` returns only the outermost frame of a waiting task."""
    awaited: object = task.get_coro()
    while frame := getattr(awaited, "cr_frame", None) or getattr(awaited, "gi_frame", None):
        yield frame
        awaited = getattr(awaited, "cr_await", None) or getattr(awaited, "gi_yieldfrom", None)
