"""Relays one forwarded connection between a client and a port inside a pod."""

import asyncio
import socket
from collections.abc import Awaitable, Callable

from knarr.concurrency.tasks import cancel_and_wait
from knarr.streams.forwarding import Receive, Send
from knarr.streams.transport import READ_BYTES, send, send_eof

Dialer = Callable[[int], Awaitable[socket.socket]]
"""A function that connects to a port inside the pod. The message of any OSError is sent to the client."""


async def relay_connection(dial: Dialer, port: int, take: Receive, give: Send) -> None:
    """Connect to a pod's port and relay data in both directions, until the pod closes the connection.

    EOF from the client is passed on as a half-close. Raises OSError.
    """
    connection = await dial(port)
    connection.setblocking(False)
    reader, writer = await asyncio.open_connection(sock=connection)
    inward = asyncio.create_task(_copy_to_pod(writer, take), name="forward-inward")
    try:
        while chunk := await reader.read(READ_BYTES):
            await give(chunk)
    finally:
        await cancel_and_wait(inward)
        writer.close()


async def _copy_to_pod(writer: asyncio.StreamWriter, take: Receive) -> None:
    while chunk := await take():
        await send(writer, chunk)
    send_eof(writer)
