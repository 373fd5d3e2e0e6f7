"""Reads and writes non-blocking file descriptors (pipes, terminals) from the event loop, one chunk at a time."""

import asyncio
import errno
import os

from knarr.processes.subprocesses import wait_readable

CHUNK_BYTES = 32 << 10


async def read_some(fd: int) -> bytes:
    """Read the next chunk from a pipe or terminal. Return b"" at EOF, or when the terminal has been closed."""
    while True:
        try:
            return os.read(fd, CHUNK_BYTES)
        except BlockingIOError:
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
            await _wait_writable(fd)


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
