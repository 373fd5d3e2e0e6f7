"""Finds the stuck steps of this process (see ``knarr.concurrency.progress``), and writes its stacks on request.

The watchdog runs on the event loop, so it cannot notice that the loop itself is blocked. That is the job of the process
that started this one (see ``liveness.py``).
"""

import asyncio
import faulthandler
import os
import signal
import threading
import time
from contextlib import suppress

from knarr.concurrency import progress
from knarr.concurrency.clock import until_tick
from knarr.concurrency.stacks import format_tasks, format_threads
from knarr.linux import procfs
from knarr.processes import liveness

TICK_S = 5.0
BUSY_WEIGHT = 0.1
"""The fraction of CPU time that counts toward a step's timeout. A busy process is probably slow, but may be looping."""


async def until_stuck() -> str:
    """Wait until a unit of work (a ``progress.Step``) is stuck, and return a description of it."""
    while True:
        earlier = set(progress.active_steps())
        started_at = time.monotonic()
        cpu_s = time.process_time()
        queued_s = _queued_s()
        pause_s = until_tick(TICK_S)
        await asyncio.sleep(pause_s)
        stalled = [step for step in progress.active_steps() if step in earlier]
        was_paused = time.monotonic() - started_at > pause_s + TICK_S
        if was_paused or not stalled:
            continue
        counted_s = effective_s(pause_s, time.process_time() - cpu_s, _queued_s() - queued_s)
        if any(step.stalled_s > 0 for step in stalled) and _has_busy_thread():
            counted_s = 0.0  # the steps may be waiting for that thread
        for step in stalled:
            step.stalled_s += pause_s
            step.effective_s += counted_s
            if step.effective_s >= liveness.LIVENESS_TIMEOUT_S:
                return f"{step.name} made no progress for {step.stalled_s:.0f} s"


def effective_s(elapsed_s: float, cpu_s: float, queued_s: float) -> float:
    """Return how much of ``elapsed_s`` counts toward a step's timeout, given the time spent using or awaiting a CPU."""
    idle_s = max(0.0, elapsed_s - cpu_s - queued_s)
    return idle_s + BUSY_WEIGHT * min(cpu_s, elapsed_s)


def _queued_s() -> float:
    """Return how long the main thread has waited for a CPU, or 0 if the kernel does not measure that."""
    try:
        return int(procfs.read("self", "schedstat").split()[1]) / 1e9
    except OSError:
        return 0.0


def _has_busy_thread() -> bool:
    return liveness.activity(os.getpid(), ignored_thread=threading.get_native_id())[1]


def write_stacks(loop: asyncio.AbstractEventLoop) -> None:
    """Write the stacks of all tasks and threads to stderr. This bypasses logging, whose lock may be stuck too."""
    heading = f"Stacks of process {os.getpid()} at {time.strftime('%Y-%m-%dT%H:%M:%SZ', time.gmtime())}:\n"
    text = f"{heading}{format_tasks(asyncio.all_tasks(loop))}{format_threads()}{liveness.STACKS_END}\n"
    with suppress(OSError), open(2, "w", errors="replace", closefd=False) as stderr:
        stderr.write(text)


def write_stacks_on_signal(loop: asyncio.AbstractEventLoop) -> None:
    """Write the stacks whenever STACKS_SIGNAL arrives, even if ``loop`` is blocked.

    Python cannot run a handler while the main thread is stuck in C code. faulthandler can, so it lists the threads
    first.
    """

    def handle(*_: object) -> None:
        with suppress(Exception):  # it would be raised in the code that the signal has interrupted
            write_stacks(loop)

    faulthandler.unregister(liveness.STACKS_SIGNAL)
    signal.signal(liveness.STACKS_SIGNAL, handle)
    faulthandler.register(liveness.STACKS_SIGNAL, file=2, chain=True)
