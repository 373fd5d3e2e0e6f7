"""Waits for a component as long as it makes progress, however slow the host is, and reports long waits."""

import asyncio
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from knarr.concurrency.tasks import TaskSet
from knarr.ctl.lib.parsing.cli import echo
from knarr.ctl.local.host.processes import Process, log_size, log_tail
from knarr.ctl.local.state.lock import REMINDER_S
from knarr.processes import liveness

CHECK_INTERVAL_S = 2.0


async def wait_adjusted_for_load[T](
    work: Coroutine[Any, Any, T], process: Callable[[], Process | None], deadline_s: float
) -> T:
    """Await ``work``, which depends on ``process``. Raises TimeoutError if it is not done after ``deadline_s``.

    Time in which the process had to wait for the CPU or the disk does not count.
    """
    loop = asyncio.get_running_loop()
    effective_s = 0.0
    cpu_before_s = 0.0
    checked_at = loop.time()
    async with TaskSet() as tasks:
        task = tasks.submit(work)
        while not (await asyncio.wait([task], timeout=CHECK_INTERVAL_S))[0]:
            running = process()
            now = loop.time()
            cpu_s, is_waiting = liveness.activity(running.pid) if running else (0.0, False)
            effective_s += liveness.effective_wait_s(
                now - checked_at, max(cpu_s - cpu_before_s, 0.0), is_waiting, slowness=1.0
            )
            cpu_before_s = cpu_s
            checked_at = now
            if effective_s >= deadline_s:
                raise TimeoutError
        return task.result()


@contextmanager
def waiting_for(what: str, log: Path | None = None) -> Iterator[None]:
    """Periodically print to stderr what the block is waiting for, with the last line of ``log``."""
    started = time.monotonic()
    done = threading.Event()
    since = log_size(log) if log else 0

    def print_reminder() -> None:
        while not done.wait(REMINDER_S):
            last = "".join(f"; last log line: {line}" for line in (log_tail(log, since) if log else [])[-1:])
            echo(f"waiting for {what} ({time.monotonic() - started:.0f} s){last}", err=True)

    threading.Thread(target=print_reminder, name="reminder", daemon=True).start()
    try:
        yield
    finally:
        done.set()
