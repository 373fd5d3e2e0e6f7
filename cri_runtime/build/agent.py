"""Forward the user's ssh agent into a command for ``RUN --mount=type=ssh``.

The command gets a socket of the builder, which passes the data on to the agent. So the socket can have the owner and
mode that the mount asks for, and only the builder connects to the agent.
"""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from cri_runtime.images.gather import gather
from knarr.linux.rights import RIGHTS

NAME = "agent"
_CHUNK_BYTES = 64 << 10


@asynccontextmanager
async def forwarded(agent: Path, folder: Path, mode: int, owner: tuple[int, int]) -> AsyncIterator[Path]:
    """Serve a socket in ``folder`` that is connected to ``agent`` during the block. Raises OSError.

    The end of the block closes open connections.
    """
    tasks: set[asyncio.Task[None]] = set()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        tasks.add(task)
        try:
            await join(agent, reader, writer)
        except OSError:
            pass  # one side has disconnected: the command sees the end of its connection
        finally:
            tasks.discard(task)
            writer.close()

    fd = os.open(folder, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        server = await asyncio.start_unix_server(serve, f"/proc/self/fd/{fd}/{NAME}")  # the real path may be too long
    finally:
        os.close(fd)
    try:
        os.chown(folder / NAME, *RIGHTS.owner(*owner))
        (folder / NAME).chmod(mode)
        yield folder / NAME
    finally:
        server.close()
        for task in [*tasks]:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def join(path: Path, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copy between a connection and the Unix socket at ``path``, until both have ended. Raises OSError."""
    to_reader, to_writer = await asyncio.open_unix_connection(str(path))
    try:
        await gather([_pass_on(reader, to_writer), _pass_on(to_reader, writer)])
    finally:
        to_writer.close()


async def _pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(_CHUNK_BYTES):
        writer.write(data)
        await writer.drain()
    with suppress(OSError):
        writer.write_eof()
