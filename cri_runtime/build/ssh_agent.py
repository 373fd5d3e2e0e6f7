"""Forward the user's ssh agent into a command for ``RUN --mount=type=ssh``.

The command connects to a socket of the builder, which relays the data to the agent. That socket can therefore have the
owner and mode that the mount requests, and only the builder connects to the agent.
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
async def forward_agent(agent: Path, directory: Path, mode: int, owner: tuple[int, int]) -> AsyncIterator[Path]:
    """Serve a socket in ``directory`` that relays to ``agent`` during the block. Raises OSError.

    Open connections are closed when the block exits.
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

    fd = os.open(directory, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        server = await asyncio.start_unix_server(serve, f"/proc/self/fd/{fd}/{NAME}")  # the real path may be too long
    finally:
        os.close(fd)
    try:
        os.chown(directory / NAME, *RIGHTS.owner(*owner))
        (directory / NAME).chmod(mode)
        yield directory / NAME
    finally:
        server.close()
        for task in [*tasks]:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def join(path: Path, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copy between a connection and the Unix socket at ``path`` until both reach EOF. Raises OSError."""
    to_reader, to_writer = await asyncio.open_unix_connection(str(path))
    try:
        await gather([_copy_stream(reader, to_writer), _copy_stream(to_reader, writer)])
    finally:
        to_writer.close()


async def _copy_stream(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(_CHUNK_BYTES):
        writer.write(data)
        await writer.drain()
    with suppress(OSError):
        writer.write_eof()
