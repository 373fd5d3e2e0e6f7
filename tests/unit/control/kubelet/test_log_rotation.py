"""A log reads as one stream, regardless of how often it was rotated."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from knarr.containers.crilog import stamp_ns
from knarr.control.kubelet.config.settings import LogPolicy
from knarr.control.kubelet.cri.runtime import RuntimeCallError
from knarr.control.kubelet.logs.paths import link_log, link_name, remove_log, remove_logs
from knarr.control.kubelet.logs.reader import Query, read_log
from knarr.control.kubelet.logs.rotator import Rotator, RunningLog, compress


def lines(first: int, last: int) -> bytes:
    """Lines n<first> to n<last>, one a second; every third in two parts."""
    text = ""
    for number in range(first, last + 1):
        stamp = f"2026-01-31T12:{number // 60:02}:{number % 60:02}.000000001Z stdout"
        text += f"{stamp} P n\n{stamp} F {number}\n" if number % 3 == 0 else f"{stamp} F n{number}\n"
    return text.encode()


def text(first: int, last: int) -> str:
    return "".join(f"n{number}\n" for number in range(first, last + 1))


@pytest.fixture
def log(tmp_path: Path) -> Path:
    """Lines 0 to 39 in four files."""
    path = tmp_path / "0.log"
    for number, name in enumerate(("0.log.20260131-120010", "0.log.20260131-120020", "0.log.20260131-120030", "0.log")):
        (tmp_path / name).write_bytes(lines(10 * number, 10 * number + 9))
    compress(tmp_path / "0.log.20260131-120010")
    compress(tmp_path / "0.log.20260131-120020")
    return path


async def read(path: Path, query: Query) -> str:
    return b"".join([chunk async for chunk in read_log(path, query, lambda: False)]).decode()


async def test_all_retained_files_are_read_in_order(log: Path) -> None:
    assert sorted(path.name for path in log.parent.glob("*.gz")) == [
        "0.log.20260131-120010.gz",
        "0.log.20260131-120020.gz",
    ]
    assert await read(log, Query()) == text(0, 39)


@pytest.mark.parametrize("count", [0, 1, 9, 10, 11, 20, 25, 30, 39, 40, 99])
async def test_the_tail_spans_as_many_files_as_needed(log: Path, count: int) -> None:
    assert await read(log, Query(tail_lines=count)) == text(max(40 - count, 0), 39)


@pytest.mark.parametrize("second", [0, 5, 10, 25, 39])
async def test_since_a_time(log: Path, second: int) -> None:
    assert await read(log, Query(since_ns=stamp_ns(f"2026-01-31T12:00:{second:02}Z"))) == text(second, 39)


async def test_a_reader_gets_every_line_during_a_rotation(log: Path) -> None:
    log.rename(log.with_name("0.log.20260131-120040"))
    assert await read(log, Query()) == text(0, 39)
    assert await read(log, Query(tail_lines=15)) == text(25, 39)
    with pytest.raises(FileNotFoundError):
        await read(log.with_name("1.log"), Query())


class FakeRuntime:
    """Reopens the log as a runtime does, or fails while ``refuses`` is set."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.refuses = False

    async def call(self, name: str, request: Any) -> None:
        assert name == "ReopenContainerLog"
        if self.refuses:
            raise RuntimeCallError(name, SimpleNamespace(name="INTERNAL"), "no")  # type: ignore[arg-type]
        self.path.touch()


async def test_a_slow_reader_misses_no_file(tmp_path: Path) -> None:
    """Three rotations happen before the reader has consumed the first chunk."""
    log = tmp_path / "0.log"
    received = [""]
    log.write_bytes(lines(0, 9))

    async with asyncio.timeout(30):
        async for chunk in read_log(log, Query(follow=True), lambda: "n39" not in received[0]):
            received[0] += chunk.decode()
            if not log.with_name("0.log.20260131-120100").exists():
                for number, name in ((1, "120020"), (2, "120030"), (3, "120100")):
                    log.rename(log.with_name(f"0.log.20260131-{name}"))
                    log.write_bytes(lines(10 * number, 10 * number + 9))
                compress(log.with_name("0.log.20260131-120030"))
    assert received == [text(0, 39)]


async def test_rotation_keeps_the_configured_number_of_files(tmp_path: Path) -> None:
    log = tmp_path / "0.log"
    clock = iter(range(1_767_225_600, 1_767_225_700))
    policy = LogPolicy(bytes_max=100, files_max=3)
    runtime = FakeRuntime(log)
    rotator = Rotator(runtime, policy, lambda: [RunningLog("c", str(log))], lambda: next(clock))  # type: ignore[arg-type]
    for number in range(5):
        log.write_bytes(lines(10 * number, 10 * number + 9))
        await rotator.check_once()
    await rotator.check_once()  # the new one is small
    names = ["0.log", "0.log.20260101-000003.gz", "0.log.20260101-000004"]
    assert sorted(path.name for path in tmp_path.iterdir()) == names
    assert await read(log, Query()) == text(30, 49)
    log.unlink()  # as if the kubelet was killed between the two steps
    await rotator.check_once()
    assert log.exists()


async def test_no_line_is_lost_if_the_runtime_fails_to_reopen_the_log(tmp_path: Path) -> None:
    log = tmp_path / "0.log"
    log.write_bytes(lines(0, 9))
    runtime = FakeRuntime(log)
    runtime.refuses = True
    await Rotator(runtime, LogPolicy(bytes_max=1), lambda: [RunningLog("c", str(log))]).check_once()  # type: ignore[arg-type]
    assert [path.name for path in tmp_path.iterdir()] == ["0.log"]
    assert await read(log, Query()) == text(0, 9)


@pytest.fixture
def pod_log(tmp_path: Path) -> Callable[[str], Path]:
    """Create the log of the pod with a given UID, and the link to it."""

    def make(uid: str) -> Path:
        path = tmp_path / f"pods/default_web_{uid}/main/0.log"
        path.parent.mkdir(parents=True)
        path.write_bytes(lines(0, 1))
        link_log(tmp_path / "pods", link_name("web", "default", "main", f"c-{uid}"), str(path))
        return path

    return make


def names(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())


def test_links_are_created_for_log_collectors_and_removed_with_their_pod(
    tmp_path: Path, pod_log: Callable[[str], Path]
) -> None:
    first = pod_log("u1")
    second = pod_log("u2")
    links = tmp_path / "containers"
    assert names(links) == ["web_default_main-c-u1.log", "web_default_main-c-u2.log"]
    assert (links / "web_default_main-c-u1.log").read_bytes() == first.read_bytes()
    remove_logs([tmp_path / "pods", tmp_path / "none"], "u1")
    assert names(links) == ["web_default_main-c-u2.log"]
    assert not first.parent.parent.exists()
    second.with_name("0.log.20260131-120010.gz").touch()
    second.with_name("1.log").touch()
    remove_log(tmp_path / "pods", str(second))
    assert (names(links), names(second.parent)) == ([], ["1.log"])
