"""Forward the user's ssh agent into a command for ``RUN --mount=type=ssh``.

The command connects to a socket of the builder, which relays the data to the agent. That socket can therefore have the
owner and mode that the mount requests, and only the builder connects to the agent.
"""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from knarr.concurrency.connections import accept_into
from knarr.concurrency.tasks import TaskSet
from knarr.linux.constants import O_PATH
from knarr.linux.layer_formats import layer_format
from knarr.streams.pump import join_unix

NAME = "agent"


@asynccontextmanager
async def forward_agent(agent: Path, directory: Path, mode: int, owner: tuple[int, int]) -> AsyncIterator[Path]:
    """Serve a socket in ``directory`` that relays to ``agent`` during the block. Raises OSError.

    Open connections are closed when the block exits.
    """
    connections = TaskSet()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):  # if one side disconnects, the command sees its connection close
            await join_unix(agent, reader, writer)

    accept = accept_into(connections, serve)
    fd = os.open(directory, O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        server = await asyncio.start_unix_server(accept, f"/proc/self/fd/{fd}/{NAME}")  # the real path may be too long
    finally:
        os.close(fd)
    try:
        layer_format().chown(directory / NAME, *owner)
        (directory / NAME).chmod(mode)
        yield directory / NAME
    finally:
        server.close()
        await connections.close()
