"""Where a log write runs: on the event loop if the disk is fast and no other write is in progress."""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from knarr.raftstore import logwriter
from knarr.raftstore.errors import DiskFull
from knarr.raftstore.logwriter import LogWriter
from knarr.raftstore.raft.types import Entry


class Log:
    """A fake log that records the thread of each write, and takes a configurable time."""

    def __init__(self) -> None:
        self.threads: list[int] = []
        self.room = True
        self.full = False
        self.takes_s = 0.0
        self.work: Callable[[], None] = lambda: None
        self.blocked = threading.Event()
        self.blocked.set()

    def append(self, *_: Any) -> None:
        self.threads.append(threading.get_ident())
        self.blocked.wait(20)
        self.work()
        if self.full:
            raise DiskFull("no room")

    def trim(self, index: int) -> None:
        self.threads.append(threading.get_ident())
        self.blocked.wait(20)

    def has_room(self, size_bytes: int) -> bool:
        return self.room


@pytest.fixture
async def writer(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[tuple[LogWriter, Log]]:
    monkeypatch.setattr(logwriter, "FAST_DISK_S", 1e9)  # independent of the speed of the host's disk
    log = Log()
    with ThreadPoolExecutor(1) as thread:
        yield LogWriter(log, thread), log  # type: ignore[arg-type]
        log.blocked.set()


def _entries(count: int, size_bytes: int = 10) -> list[Entry]:
    return [Entry(index, 1, bytes(size_bytes)) for index in range(1, count + 1)]


async def _is_on_loop(writer: LogWriter, log: Log, *arguments: Any) -> bool:
    pending = writer.append(*arguments)
    if pending is not None:
        await pending
    assert (pending is None) == (log.threads[-1] == threading.get_ident())
    return pending is None


async def test_a_small_write_to_a_fast_disk_runs_on_the_loop(writer: tuple[LogWriter, Log]) -> None:
    assert await _is_on_loop(*writer, None, _entries(1))


async def test_a_write_that_is_large_or_needs_a_new_file_goes_to_the_thread(writer: tuple[LogWriter, Log]) -> None:
    assert not await _is_on_loop(*writer, None, _entries(logwriter.SMALL_ENTRIES + 1))
    assert not await _is_on_loop(*writer, None, _entries(1, logwriter.SMALL_BYTES + 1))
    assert not await _is_on_loop(*writer, None, [], 7)
    writer[1].room = False
    assert not await _is_on_loop(*writer, None, _entries(1))


async def test_a_single_member_runs_larger_writes_on_the_loop(writer: tuple[LogWriter, Log]) -> None:
    writer[0].is_only_member = True
    assert await _is_on_loop(*writer, None, _entries(logwriter.SMALL_ENTRIES + 1, logwriter.SMALL_BYTES))
    assert not await _is_on_loop(*writer, None, _entries(1, logwriter.SINGLE_MEMBER_BYTES + 1))


async def test_writes_never_run_concurrently(writer: tuple[LogWriter, Log]) -> None:
    write, log = writer
    log.blocked.clear()
    trimming = asyncio.create_task(write.trim(1))
    await asyncio.sleep(0)
    appending = write.append(None, _entries(1))
    assert appending is not None
    log.blocked.set()
    await asyncio.gather(trimming, appending)
    assert threading.get_ident() not in log.threads
    assert await _is_on_loop(write, log, None, _entries(1))


async def test_a_full_disk_is_reported_by_the_thread(writer: tuple[LogWriter, Log]) -> None:
    write, log = writer
    log.full = True
    pending = write.append(None, _entries(1))
    assert pending is not None
    with pytest.raises(DiskFull):
        await pending
    log.full = False
    assert await _is_on_loop(write, log, None, _entries(1))


async def test_a_stalled_disk_is_left_to_the_thread(
    writer: tuple[LogWriter, Log], monkeypatch: pytest.MonkeyPatch
) -> None:
    write, log = writer
    now = [0.0]
    monkeypatch.setattr(logwriter, "FAST_DISK_S", 0.001)
    monkeypatch.setattr(logwriter, "monotonic", lambda: now[0])
    log.work = lambda: now.__setitem__(0, now[0] + log.takes_s)
    for log.takes_s, count, at_last in [(0.0003, 200, True), (0.04, 1, True), (1.0, 1, True), (0.0003, 1, False)]:
        for _ in range(count):
            on_loop = await _is_on_loop(write, log, None, _entries(1))
        assert on_loop is at_last
    for _ in range(200):
        on_loop = await _is_on_loop(write, log, None, _entries(1))
    assert on_loop
