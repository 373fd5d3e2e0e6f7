"""Terminal handling, tested with a pseudo-terminal."""

import asyncio
import fcntl
import os
import pty
import signal
import struct
import subprocess
import sys
import termios
from collections.abc import Iterator
from pathlib import Path

import pytest

from knarr.ctl.lib.console.terminal import WindowSize, raw_terminal, read_input, window_size, window_sizes, write_all


@pytest.fixture
def terminal() -> Iterator[tuple[int, int]]:
    """The two ends of a pseudo-terminal: the user's (keyboard and screen) and the program's."""
    ends = pty.openpty()
    yield ends
    for fd in ends:
        os.close(fd)


def resize(fd: int, width: int, height: int) -> None:
    fcntl.ioctl(fd, termios.TIOCSWINSZ, struct.pack("HHHH", height, width, 0, 0))


def test_raw_mode_is_undone_even_after_a_failure(terminal: tuple[int, int]) -> None:
    _, program = terminal
    before = termios.tcgetattr(program)
    with pytest.raises(ZeroDivisionError), raw_terminal(program):
        assert not termios.tcgetattr(program)[3] & (termios.ICANON | termios.ECHO | termios.ISIG)
        _ = 1 / 0
    assert termios.tcgetattr(program) == before


def test_raw_mode_is_undone_when_the_program_is_terminated(terminal: tuple[int, int]) -> None:
    _, program = terminal
    before = termios.tcgetattr(program)
    text = "import time; from knarr.ctl.lib.console.terminal import *\n"
    # pause(2) would never return if the signal arrived just before it, because Python runs its handlers afterwards.
    text += "with raw_terminal(0):\n print(flush=True)\n while True: time.sleep(0.05)"
    with subprocess.Popen([sys.executable, "-c", text], stdin=program, stdout=subprocess.PIPE) as running:
        assert running.stdout is not None and running.stdout.readline()
        assert termios.tcgetattr(program) != before
        running.terminate()
    assert running.returncode == -signal.SIGTERM
    assert termios.tcgetattr(program) == before


def test_input_that_was_typed_ahead_is_not_lost(terminal: tuple[int, int]) -> None:
    keyboard, program = terminal
    os.write(keyboard, b"typed ahead\n")
    with raw_terminal(program):
        os.set_blocking(program, False)
        assert os.read(program, 100).startswith(b"typed ahead")


def test_raw_mode_of_a_pipe_does_nothing() -> None:
    read_end, write_end = os.pipe()
    with raw_terminal(read_end):
        os.write(write_end, b"x")
    assert os.read(read_end, 1) == b"x"
    os.close(read_end)
    os.close(write_end)


async def test_sizes_start_with_the_present_one_and_follow_changes(terminal: tuple[int, int]) -> None:
    keyboard, program = terminal
    resize(keyboard, 80, 24)
    sizes = window_sizes(program)
    assert await anext(sizes) == WindowSize(80, 24)
    resize(keyboard, 132, 43)
    os.kill(os.getpid(), signal.SIGWINCH)
    assert await anext(sizes) == WindowSize(132, 43)
    await sizes.aclose()  # type: ignore[attr-defined]


async def test_a_pipe_has_no_sizes() -> None:
    read_end, write_end = os.pipe()
    assert window_size(read_end) is None
    assert [size async for size in window_sizes(read_end)] == []
    os.close(read_end)
    os.close(write_end)


async def test_input_of_a_pipe_is_read_to_its_end() -> None:
    read_end, write_end = os.pipe()
    chunks = read_input(read_end)
    os.write(write_end, b"hello")
    assert await anext(chunks) == b"hello"
    pending = asyncio.ensure_future(anext(chunks, None))
    os.close(write_end)
    assert await pending is None
    os.close(read_end)


async def test_input_of_a_file_is_read_to_its_end(tmp_path: Path) -> None:
    path = tmp_path / "input"
    path.write_bytes(b"x" * 100_000)
    with path.open("rb") as file:
        assert b"".join([chunk async for chunk in read_input(file.fileno())]) == path.read_bytes()


async def test_writing_waits_for_a_slow_reader() -> None:
    read_end, write_end = os.pipe()
    os.set_blocking(write_end, False)
    writing = asyncio.create_task(asyncio.to_thread(write_all, write_end, b"x" * 300_000))
    total = 0
    while total < 300_000:
        total += len(await asyncio.to_thread(os.read, read_end, 65536))
    await writing
    os.close(read_end)
    os.close(write_end)


async def test_the_unreadable_input_of_nohup_is_empty() -> None:
    with Path(os.devnull).open("wb") as file:  # noqa: ASYNC230
        assert [chunk async for chunk in read_input(file.fileno())] == []
