"""Terminal handling for remote commands: raw mode, window sizes and input.

The three parts compose into an interactive exec::

    with raw_terminal(0):
        async for chunk in read_input(0):
            await stream.send(chunk)          # and, in a sibling task:
        async for size in window_sizes(1):
            await stream.resize(size.width, size.height)

Everything here also works when the descriptor is not a terminal (a pipe, a file, ``/dev/null``): raw mode does nothing,
there are no sizes, and input is read until EOF.
"""

import errno
import os
import signal
import termios
import tty
from collections import namedtuple
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
lazy import asyncio

from knarr.ctl.lib.console.fd_output import write_all
lazy from knarr.installation.portable import can_poll

__all__ = ["WindowSize", "raw_terminal", "read_input", "window_sizes", "write_all"]

CHUNK_BYTES = 32 << 10
"""The size of each read from the input. It is small, so that pasted text never delays a key press."""
WindowSize = namedtuple("WindowSize", ["width", "height"])  # NamedTuple would import typing, which is slow
"""A terminal's size in character cells."""


@contextmanager
def raw_terminal(fd: int = 0) -> Iterator[None]:
    """Pass every key press on unchanged during the block, then restore the terminal.

    Keys that the terminal driver would act on (Ctrl-C, Ctrl-Z, Ctrl-S) become plain input, for the other side's
    terminal to act on. Does nothing when ``fd`` is not a terminal.
    """
    if not os.isatty(fd):
        yield
        return
    before = termios.tcgetattr(fd)

    def terminate(number: int, _frame: object) -> None:
        termios.tcsetattr(fd, termios.TCSANOW, before)
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)

    previous_handler = signal.signal(signal.SIGTERM, terminate)
    try:
        # Use TCSADRAIN, not TCSAFLUSH, which discards what the user typed ahead: before the block that is input for the
        # program that starts now, after it for the user's shell.
        tty.setraw(fd, termios.TCSADRAIN)
        yield
    finally:
        termios.tcsetattr(fd, termios.TCSADRAIN, before)
        signal.signal(signal.SIGTERM, previous_handler)


def window_size(fd: int = 1) -> WindowSize | None:
    """The terminal's current size, or None when ``fd`` is not a terminal."""
    try:
        return WindowSize(*os.get_terminal_size(fd))
    except OSError:
        return None


async def window_sizes(fd: int = 1) -> AsyncIterator[WindowSize]:
    """Yield the terminal's size now and after each change, until canceled. Yields nothing if ``fd`` is not a terminal.

    If the size changes faster than it is consumed, only the latest is yielded. Installs the process's SIGWINCH handler,
    so only one iteration may run at a time, in the main thread.
    """
    changed = asyncio.Event()
    loop = asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGWINCH, changed.set)
    try:
        while (size := window_size(fd)) is not None:
            yield size
            await changed.wait()
            changed.clear()
    finally:
        loop.remove_signal_handler(signal.SIGWINCH)


async def read_input(fd: int = 0) -> AsyncIterator[bytes]:
    """Yield input chunks until EOF. Each read waits until the previous chunk is consumed, which gives backpressure.

    The descriptor stays in blocking mode, because it is shared with the user's shell. Regular files cannot be polled,
    and are read directly.
    """
    while True:
        await _readable(fd)
        try:
            chunk = os.read(fd, CHUNK_BYTES)
        except OSError as err:
            if err.errno not in (errno.EIO, errno.EBADF):  # a terminal that was hung up, or the input that nohup leaves
                raise
            return
        if not chunk:
            return
        yield chunk


async def _readable(fd: int) -> None:
    if not can_poll(fd):
        return
    loop = asyncio.get_running_loop()
    ready: asyncio.Future[None] = loop.create_future()
    try:
        loop.add_reader(fd, _set_ready, ready)
    except PermissionError:  # epoll refuses what never blocks: regular files, /dev/null
        return
    try:
        await ready
    finally:
        loop.remove_reader(fd)


def _set_ready(ready: asyncio.Future[None]) -> None:
    if not ready.done():
        ready.set_result(None)
