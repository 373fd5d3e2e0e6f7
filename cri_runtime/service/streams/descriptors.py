"""Reads and writes non-blocking file descriptors (pipes, terminals) from the event loop, one chunk at a time.

Most programs read and write a few kilobytes per system call, and each of those calls would wake the event loop. During
a bulk transfer, the pipe is therefore enlarged, and the relay pauses briefly whenever it has caught up with the
process. Other pipes keep their size, because Linux limits the total size of a user's pipes.
"""

import asyncio
import errno
import fcntl
import os

from knarr.linux.constants import F_GETPIPE_SZ, F_SETPIPE_SZ
from knarr.processes.subprocesses import wait_readable

CHUNK_BYTES = 32 << 10
BULK_PIPE_BYTES = 1 << 20
BULK_PAUSE_S = 0.002


async def read_some(fd: int, is_bulk: bool = False) -> bytes:
    """Read the next chunk from a pipe or terminal. Return b"" at EOF, or when the terminal has been closed."""
    while True:
        try:
            return os.read(fd, CHUNK_BYTES)
        except BlockingIOError:
            if is_bulk:
                await _pause_bulk_transfer(fd)
            await wait_readable(fd)
        except OSError as err:
            if err.errno != errno.EIO:
                raise
            return b""


async def write_all(fd: int, data: bytes) -> None:
    """Write ``data``, waiting while the pipe is full. Raises BrokenPipeError if its other end is closed."""
    view = memoryview(data)
    while view:
        try:
            view = view[os.write(fd, view) :]
        except BlockingIOError:
            await _pause_bulk_transfer(fd)
            await _wait_writable(fd)


async def _pause_bulk_transfer(fd: int) -> None:
    """Give the process time to fill or empty a part of its pipe, provided that the pipe can be made large."""
    try:
        if fcntl.fcntl(fd, F_GETPIPE_SZ) < BULK_PIPE_BYTES:
            fcntl.fcntl(fd, F_SETPIPE_SZ, BULK_PIPE_BYTES)
    except OSError:  # it is a terminal, or the user's limit is reached; a pause would stall the process
        return
    await asyncio.sleep(BULK_PAUSE_S)


async def _wait_writable(fd: int) -> None:
    loop = asyncio.get_running_loop()
    ready: asyncio.Future[None] = loop.create_future()
    loop.add_writer(fd, _settle, ready)
    try:
        await ready
    finally:
        loop.remove_writer(fd)


def _settle(ready: asyncio.Future[None]) -> None:
    if not ready.done():
        ready.set_result(None)
