"""Lets a command that changes a cluster outlive its terminal, and clean up after SIGTERM.

| event | effect |
| --- | --- |
| SIGHUP | none: the command continues |
| a write to stdout or stderr fails | the rest of that output is discarded |
| the first SIGTERM | the command is canceled and undoes what it can, as after Ctrl-C |
| another SIGTERM | none: timeout(1) sends two, and the second would interrupt the cleanup |
"""

import asyncio
import os
import re
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, redirect_stderr, redirect_stdout
from typing import Any, TextIO, cast

TERMINATED = 128 + signal.SIGTERM
"""The exit code after SIGTERM, as a shell reports it."""

_has_hung_up = False


def has_hung_up() -> bool:
    """Return whether the terminal has hung up or a write to stdout or stderr has failed."""
    return _has_hung_up


@contextmanager
def survive_hangup() -> Iterator[None]:
    """Ignore SIGHUP and output errors during the block, and treat SIGTERM like Ctrl-C.

    This also works as a decorator, and must be used in the main thread.
    """
    with ExitStack() as stack:
        # Handlers, because the cluster's components would inherit SIG_IGN.
        for number, handler in ((signal.SIGHUP, _note_hangup), (signal.SIGTERM, _terminate)):
            if signal.getsignal(number) == signal.SIG_DFL:
                signal.signal(number, handler)
                stack.callback(signal.signal, number, signal.SIG_DFL)
        if sys.stdout is not None:
            stdout = cast(TextIO, _OptionalOutput(sys.stdout))
            stack.enter_context(redirect_stdout(stdout))
        if sys.stderr is not None:
            stderr = cast(TextIO, _OptionalOutput(sys.stderr))
            stack.enter_context(redirect_stderr(stderr))
        try:
            yield
        except asyncio.CancelledError:  # by SIGTERM; asyncio.run turns that of Ctrl-C into KeyboardInterrupt
            raise SystemExit(TERMINATED) from None


def _note_hangup(*_: object) -> None:
    global _has_hung_up
    _has_hung_up = True


def _terminate(*_: object) -> None:
    signal.signal(signal.SIGTERM, lambda *_: None)
    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:
        raise SystemExit(TERMINATED) from None
    loop.call_soon_threadsafe(_cancel_main_task)


def _cancel_main_task() -> None:
    """Cancel only the event loop's main task, as ``asyncio.run`` does after Ctrl-C.

    Raising an exception instead would cancel all tasks, including tasks that the cleanup still needs.
    """
    numbered = [task for task in asyncio.all_tasks() if re.fullmatch(r"Task-\d+", task.get_name())]
    if not numbered:
        raise SystemExit(TERMINATED)
    min(numbered, key=lambda task: int(task.get_name().removeprefix("Task-"))).cancel()


class _OptionalOutput:
    """A stream wrapper that discards all further output once a write fails."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> int:
        self._attempt(lambda: self._stream.write(text))
        return len(text)

    def flush(self) -> None:
        self._attempt(self._stream.flush)

    def _attempt(self, operation: Callable[[], object]) -> None:
        try:
            operation()
        except OSError:
            _note_hangup()
            with open(os.devnull, "wb") as nowhere:  # noqa: PTH123
                os.dup2(nowhere.fileno(), self._stream.fileno())

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)
