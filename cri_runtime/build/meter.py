"""Reports the progress of long pulls and file operations, and stops file operations if the build is canceled."""

import asyncio
import time
from collections.abc import Callable, Iterable, Iterator

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.images.progress import Progress, Report

INTERVAL_S = 1.0
"""The time between two reports. An operation that ends sooner is not reported at all."""


Count = Callable[[int], None]
"""A callback that receives the size of each piece of work in bytes. It raises an exception if the work must stop."""


class _Stopped(Exception):
    """Raised in a worker thread to stop it after its asyncio task has been canceled."""


async def metered[T](work: Callable[[Count], T], report: Callable[[int], None]) -> T:
    """Run ``work(count)`` in a thread, and call ``report`` in the event loop with the bytes that it has counted.

    If the caller is canceled, this waits for the thread to stop, so the caller's locks outlast the work.
    """
    loop = asyncio.get_running_loop()
    task = asyncio.current_task()
    assert task is not None
    total_bytes = 0
    reported_s = time.monotonic()

    def count(size_bytes: int) -> None:
        nonlocal total_bytes, reported_s
        total_bytes += size_bytes
        if time.monotonic() - reported_s >= INTERVAL_S:
            if task.cancelling():
                raise _Stopped
            reported_s = time.monotonic()
            loop.call_soon_threadsafe(report, total_bytes)

    return await in_thread(work, count)


def summarize_pull(report: Callable[[str, int], None]) -> Report:
    """Return a progress callback that periodically reports a pull's status and its bytes summed over all layers."""
    layer_bytes: dict[str, dict[str, int]] = {"downloading": {}, "unpacking": {}}
    reported_s = time.monotonic()

    def on_progress(progress: Progress) -> None:
        nonlocal reported_s
        if (sizes := layer_bytes.get(progress.status)) is not None:
            sizes[progress.id] = progress.current_bytes
            if time.monotonic() - reported_s >= INTERVAL_S:
                reported_s = time.monotonic()
                report(progress.status, sum(sizes.values()))

    return on_progress


def counted(chunks: Iterable[bytes], count: Count) -> Iterator[bytes]:
    """Pass on the chunks, and count their bytes."""
    for chunk in chunks:
        count(len(chunk))
        yield chunk


def uncounted(size_bytes: int) -> None:
    """Ignore the progress."""
