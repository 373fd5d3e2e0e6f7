"""Relays one forwarded connection between a client and a port inside a pod."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from contextlib import closing

from knarr.concurrency.tasks import TaskSet
from knarr.streams.forwarding import Receive, Send
from knarr.streams.transport import READ_BYTES, log_stream_error, send, send_eof

Dialer = Callable[[int], Awaitable[socket.socket]]
"""A function that connects to a port inside the pod. The message of any OSError is sent to the client."""


async def relay_connection(dial: Dialer, port: int, take: Receive, give: Send) -> None:
    """Connect to a pod's port and relay data in both directions, until the pod closes the connection.

    EOF from the client is passed on as a half-close. Raises OSError.
    """
    connection = await dial(port)
    connection.setblocking(False)
    reader, writer = await asyncio.open_connection(sock=connection)
    with closing(writer):
        async with TaskSet(log_stream_error) as tasks:  # the pod may still respond after it has stopped reading
            tasks.start(_copy_to_pod(writer, take), name="forward-inward")
            while chunk := await reader.read(READ_BYTES):
                await give(chunk)


async def _copy_to_pod(writer: asyncio.StreamWriter, take: Receive) -> None:
    while chunk := await take():
        await send(writer, chunk)
    send_eof(writer)
