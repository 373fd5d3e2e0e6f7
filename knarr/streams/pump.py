"""Copies bytes between asyncio streams.

Three relays need more than this, and have their own loops: ``control/tunnel.py`` keeps reading after its peer has
disconnected, ctl's port forwarder passes resets on, and ``proxy/userspace/tcp.py`` moves the data inside the kernel.
"""

import asyncio
from pathlib import Path

from knarr.concurrency.tasks import gather
from knarr.streams.transport import READ_BYTES, send, send_eof


async def pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copy until EOF, waiting while the receiver is slow, and then half-close ``writer``. Raises OSError."""
    while data := await reader.read(READ_BYTES):
        await send(writer, data)
    send_eof(writer)


async def join_unix(path: Path, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copy between a connection and the Unix socket at ``path`` until both reach EOF. Raises OSError."""
    remote_reader, remote_writer = await asyncio.open_unix_connection(str(path))
    try:
        await gather([pump(reader, remote_writer), pump(remote_reader, writer)])
    finally:
        remote_writer.close()
